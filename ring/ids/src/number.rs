//! What all ids have in common: a number, and the conversions to and from it.

/// Declares an id.
macro_rules! id {
    ($(#[$attribute:meta])* $name:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        #[repr(transparent)]
        pub struct $name(u16);

        impl $name {
            /// The id with this number. No bound is checked.
            #[inline(always)]
            #[must_use]
            pub const fn new(number: u16) -> Self {
                Self(number)
            }

            /// The id at this index of a table that has an entry for each.
            #[inline(always)]
            #[must_use]
            pub const fn from_index(index: usize) -> Self {
                debug_assert!(index <= u16::MAX as usize);
                Self(index as u16)
            }

            /// Its number, for replies, messages and files.
            #[inline(always)]
            #[must_use]
            pub const fn number(self) -> u16 {
                self.0
            }

            /// Its index in a table that has an entry for each id.
            #[inline(always)]
            #[must_use]
            pub const fn index(self) -> usize {
                self.0 as usize
            }
        }

        impl core::fmt::Debug for $name {
            fn fmt(&self, out: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                core::fmt::Debug::fmt(&self.0, out)
            }
        }

        impl core::fmt::Display for $name {
            fn fmt(&self, out: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                core::fmt::Display::fmt(&self.0, out)
            }
        }
    };
}

pub(crate) use id;
