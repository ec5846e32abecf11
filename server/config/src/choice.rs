//! Settings that accept one of a few names. `parse` must accept the name that `name` returns.

use velodrome_engine::Policy;
use velodrome_ring::replication::Level;

/// Reads the name of an eviction policy, Velodrome's or Redis's, in any case.
pub(super) fn policy(text: &str) -> Result<Policy, String> {
    Policy::from_name(text.trim()).ok_or_else(|| {
        let names = Policy::ALL.map(Policy::name).join(", ");
        format!("'{text}' is not a policy: expected one of {names}, or Redis's name of one")
    })
}

/// Declares an enum with a lower-case name for each variant.
macro_rules! choice {
    (
        $(#[$doc:meta])*
        $name:ident { $($(#[$vdoc:meta])* $variant:ident = $text:literal),+ $(,)? }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum $name { $($(#[$vdoc])* $variant),+ }

        impl $name {
            /// Reads one of the names, in any case.
            pub fn parse(text: &str) -> Result<$name, String> {
                match text.trim().to_ascii_lowercase().as_str() {
                    $($text => Ok($name::$variant),)+
                    _ => Err(format!(
                        "'{text}' is not understood: expected one of {}",
                        [$($text),+].join(", ")
                    )),
                }
            }

            /// The name that `parse` reads back.
            pub fn name(self) -> &'static str {
                match self { $($name::$variant => $text),+ }
            }
        }
    };
}

choice! {
    /// The kernel interface for network I/O.
    DriverChoice {
        /// io_uring if the host allows it, otherwise epoll. The log says which.
        Auto = "auto",
        /// io_uring; the node does not start without it.
        IoUring = "io_uring",
        /// epoll.
        Epoll = "epoll",
    }
}

choice! {
    /// How values are compressed.
    CompressionChoice {
        /// Not at all.
        None = "none",
        /// The fastest codec, with the lowest ratio.
        Lz4 = "lz4",
        /// A better ratio, but slower.
        Zstd = "zstd",
        /// A ratio like Zstandard's, but slower still.
        Gzip = "gzip",
    }
}

choice! {
    /// Whether clients over TLS show a certificate.
    ClientCertificates {
        /// Nobody asks for one.
        No = "no",
        /// A client need not have one, but a wrong one is refused.
        Optional = "optional",
        /// Who has none is refused.
        Yes = "yes",
    }
}

choice! {
    /// Whether cluster clients are served, too.
    ClusterMode {
        /// CLUSTER commands are refused.
        Off = "off",
        /// Any node answers any key. Only clients that have asked for the slots are sent to the node
        /// that has the key.
        Forward = "forward",
    }
}

choice! {
    /// How many copies have a write before the client gets its answer.
    Consistency {
        /// The primary alone.
        One = "one",
        /// A majority.
        Quorum = "quorum",
        /// Every copy.
        All = "all",
    }
}

choice! {
    /// Who answers reads that may be old.
    ReadPreference {
        /// The primary, or another copy if it is gone.
        Primary = "primary",
        /// This node, if it has a copy.
        Nearest = "nearest",
    }
}

impl From<Consistency> for Level {
    fn from(consistency: Consistency) -> Level {
        match consistency {
            Consistency::One => Level::One,
            Consistency::Quorum => Level::Quorum,
            Consistency::All => Level::All,
        }
    }
}

choice! {
    /// When the log of changes is brought to the disk.
    SyncChoice {
        /// Before a write is answered.
        Always = "always",
        /// Once a second.
        EverySec = "everysec",
        /// When the system wants to.
        No = "no",
    }
}

choice! {
    /// What to do if the disk has lost a part of the log.
    DamageChoice {
        /// The node does not start.
        Refuse = "refuse",
        /// The log ends where the damage begins.
        Truncate = "truncate",
    }
}

choice! {
    /// How log lines look.
    LogFormat {
        /// Pretty on a terminal, JSON otherwise.
        Auto = "auto",
        /// For people.
        Pretty = "pretty",
        /// One JSON object per line.
        Json = "json",
    }
}

choice! {
    /// The least severe message that is logged.
    LogLevel {
        /// Nothing.
        Off = "off",
        /// Failures.
        Error = "error",
        /// Things an operator should look at.
        Warn = "warn",
        /// Things an operator may want to know.
        Info = "info",
        /// Details for developers.
        Debug = "debug",
        /// Everything.
        Trace = "trace",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies() {
        for text in ["lru", "LRU", "allkeys-lru", " lru "] {
            assert_eq!(policy(text), Ok(Policy::Lru));
        }
        assert_eq!(policy("volatile-ttl"), Ok(Policy::VolatileTtl));
        let refusal = policy("best").unwrap_err();
        assert!(refusal.contains("lru, lfu, fifo, random, ttl, s3fifo, noeviction"), "{refusal}");
    }

    #[test]
    fn names_read_back_and_refusals_list_them() {
        assert_eq!(DriverChoice::parse("IO_URING"), Ok(DriverChoice::IoUring));
        assert_eq!(DriverChoice::parse(DriverChoice::Epoll.name()), Ok(DriverChoice::Epoll));
        let refusal = LogLevel::parse("loud").unwrap_err();
        assert!(refusal.contains("off, error, warn, info, debug, trace"), "{refusal}");
    }
}
