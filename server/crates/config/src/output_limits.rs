//! Limits on a client's unread output (`client-output-buffer-limit`), in Redis's notation.

use super::size;

/// When a client is disconnected for its unread output. A size of 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    /// At this size, at once.
    pub hard_bytes: u64,
    /// At this size, once it has lasted for `soft_s`.
    pub soft_bytes: u64,
    /// See `soft_bytes`.
    pub soft_s: u32,
}

/// The limit for each class of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits {
    /// Clients without subscriptions.
    pub normal: OutputLimit,
    /// Only reported, because no client is a replica.
    replica: OutputLimit,
    /// Subscribers.
    pub pubsub: OutputLimit,
}

impl Default for OutputLimits {
    fn default() -> Self {
        Self {
            normal: OutputLimit::default(),
            replica: OutputLimit { hard_bytes: 256 << 20, soft_bytes: 64 << 20, soft_s: 60 },
            pubsub: OutputLimit { hard_bytes: 32 << 20, soft_bytes: 8 << 20, soft_s: 60 },
        }
    }
}

impl OutputLimits {
    /// These limits, with the classes replaced that `text` names, as in `pubsub 32mb 8mb 60`.
    pub fn with(mut self, text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "'{text}' is invalid: expected normal, pubsub or replica, a hard limit, a soft \
                 limit and seconds, such as 'pubsub 32mb 8mb 60'"
            )
        };
        let words: Vec<&str> = text.split_whitespace().collect();
        let (classes @ [_, ..], []) = words.as_chunks::<4>() else { return Err(invalid()) };
        for [class, hard, soft, seconds] in classes {
            let limit = match &*class.to_ascii_lowercase() {
                "normal" => &mut self.normal,
                "replica" | "slave" => &mut self.replica,
                "pubsub" => &mut self.pubsub,
                _ => return Err(invalid()),
            };
            *limit = OutputLimit {
                hard_bytes: size::parse(hard)?,
                soft_bytes: size::parse(soft)?,
                soft_s: seconds.parse().map_err(|_| invalid())?,
            };
        }
        Ok(self)
    }

    /// Formats the limits as Redis's `CONFIG GET` does.
    pub fn show(&self) -> String {
        let classes = [("normal", self.normal), ("slave", self.replica), ("pubsub", self.pubsub)];
        let show = |(class, OutputLimit { hard_bytes, soft_bytes, soft_s })| {
            format!("{class} {hard_bytes} {soft_bytes} {soft_s}")
        };
        classes.map(show).join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_classes_change() {
        let limits = OutputLimits::default().with("Normal 1mb 1kb 5  replica 0 0 0").unwrap();
        assert_eq!(limits.show(), "normal 1048576 1024 5 slave 0 0 0 pubsub 33554432 8388608 60");
        assert_eq!(OutputLimits::default().with(&limits.show()), Ok(limits));
    }

    #[test]
    fn malformed_limits_are_rejected() {
        for text in ["", "pubsub 1 2", "master 0 0 0", "normal x 0 0", "normal 0 0 -1"] {
            assert!(OutputLimits::default().with(text).is_err(), "{text}");
        }
    }
}
