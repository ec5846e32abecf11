//! Ranges of adjacent ids. Stable Rust cannot iterate over a `Range` of them.

/// Declares a half-open range of an id.
macro_rules! id_range {
    ($(#[$attribute:meta])* $name:ident of $id:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub struct $name {
            /// The first id.
            pub start: $id,
            /// The id after the last one.
            pub end: $id,
        }

        impl $name {
            /// The ids from `start` up to, but not including, `end`.
            #[inline]
            #[must_use]
            pub const fn new(start: $id, end: $id) -> Self {
                Self { start, end }
            }

            /// The `count` ids from `start` on.
            #[inline]
            #[must_use]
            pub const fn with_len(start: $id, count: u16) -> Self {
                Self { start, end: $id::new(start.number() + count) }
            }

            /// Whether it has this id.
            #[inline]
            #[must_use]
            pub fn contains(self, id: $id) -> bool {
                self.start <= id && id < self.end
            }

            /// The number of ids.
            #[inline]
            #[must_use]
            pub const fn len(self) -> usize {
                self.end.index().saturating_sub(self.start.index())
            }

            /// Whether it has no id.
            #[inline]
            #[must_use]
            pub const fn is_empty(self) -> bool {
                self.len() == 0
            }

            /// The ids in ascending order.
            #[inline]
            pub fn iter(self) -> impl DoubleEndedIterator<Item = $id> + ExactSizeIterator + Clone {
                (self.start.number()..self.end.number()).map($id::new)
            }
        }

        impl core::fmt::Debug for $name {
            fn fmt(&self, out: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                write!(out, "{}..{}", self.start, self.end)
            }
        }
    };
}

pub(crate) use id_range;
