//! Settings that accept one of a few names. `parse` must accept the name that `name` returns.

use velodrome_engine::Policy;
use velodrome_ring::cluster::Primaries;
use velodrome_ring::replication::Level;

/// Parses the name of an eviction policy, Velodrome's or Redis's, in any case.
pub(super) fn policy(text: &str) -> Result<Policy, String> {
    Policy::from_name(text.trim()).ok_or_else(|| {
        let names = Policy::ALL.map(Policy::name).join(", ");
        format!("'{text}' is not a policy: expected one of {names}, or a Redis maxmemory-policy")
    })
}

/// Declares an enum with a name for each variant.
macro_rules! choice {
    (
        $(#[$doc:meta])*
        $name:ident { $($(#[$vdoc:meta])* $variant:ident = $text:literal),+ $(,)? }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum $name { $($(#[$vdoc])* $variant),+ }

        impl $name {
            /// Parses one of the names, in any case.
            pub fn parse(text: &str) -> Result<$name, String> {
                let mut all = [$($name::$variant),+].into_iter();
                all.find(|it| it.name().eq_ignore_ascii_case(text.trim())).ok_or_else(|| {
                    format!("'{text}' is invalid: expected one of {}", [$($text),+].join(", "))
                })
            }

            /// The name that `parse` accepts.
            pub fn name(self) -> &'static str {
                match self { $($name::$variant => $text),+ }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

choice! {
    /// The network I/O backend.
    DriverChoice {
        /// io_uring if the host allows it, otherwise epoll. The choice is logged at start-up.
        Auto = "auto",
        /// io_uring; the node does not start without it.
        IoUring = "io_uring",
        /// epoll.
        Epoll = "epoll",
    }
}

choice! {
    /// The compression codec for values.
    CompressionChoice {
        /// No compression.
        None = "none",
        /// The fastest codec, with the lowest ratio.
        Lz4 = "lz4",
        /// A better ratio, but slower.
        Zstd = "zstd",
        /// A ratio like Zstandard's, but slower still.
        Gzip = "gzip",
        /// Zstandard, with a trained dictionary for short values that would be evicted.
        Dictionary = "dictionary",
    }
}

choice! {
    /// Whether TLS clients must present a certificate (mutual TLS).
    ClientCertificates {
        /// No certificate is requested.
        No = "no",
        /// A certificate is optional, but an invalid one is rejected.
        Optional = "optional",
        /// A valid certificate is required.
        Yes = "yes",
    }
}

choice! {
    /// The part of a client's certificate that names its ACL user.
    #[derive(Default)]
    CertificateUser {
        /// A certificate logs no client in.
        #[default]
        Off = "off",
        /// The subject's common name.
        CommonName = "CN",
        /// A URI among the subject's alternative names.
        Uri = "URI",
    }
}

choice! {
    /// Whether Redis Cluster clients are supported.
    ClusterMode {
        /// CLUSTER commands are rejected.
        Off = "off",
        /// Any node accepts any key and forwards the request. Only connections to the cluster
        /// port or a per-shard port are redirected with `MOVED`.
        Forward = "forward",
    }
}

choice! {
    /// How many replicas must acknowledge a write before the client gets its reply.
    Consistency {
        /// Only the primary.
        One = "one",
        /// A majority.
        Quorum = "quorum",
        /// Every replica.
        All = "all",
    }
}

choice! {
    /// Where a new cluster places its primaries.
    PrimariesChoice {
        /// On one node, while there are no more nodes than replicas.
        Together = "together",
        /// On all nodes.
        Spread = "spread",
    }
}

choice! {
    /// Whether the cluster takes over from nodes that stay down, even if that loses writes.
    UncleanFailover {
        /// With one replica and no persistence.
        Auto = "auto",
        /// Always.
        Yes = "yes",
        /// Never.
        No = "no",
    }
}

impl From<PrimariesChoice> for Primaries {
    fn from(choice: PrimariesChoice) -> Primaries {
        match choice {
            PrimariesChoice::Together => Primaries::Together,
            PrimariesChoice::Spread => Primaries::Spread,
        }
    }
}

choice! {
    /// Where reads that may be stale are served.
    ReadPreference {
        /// The primary, or a replica if the primary is unreachable.
        Primary = "primary",
        /// This node, if it has a replica.
        Nearest = "nearest",
    }
}

choice! {
    /// What a plain client gets when the outcome of its request is unknown.
    OnUncertain {
        /// Its connection is closed.
        Close = "close",
        /// The error `UNCERTAIN`.
        Error = "error",
    }
}

choice! {
    /// The channels that a new ACL user or selector may use.
    ChannelDefault {
        /// None, as since Redis 7.
        None = "resetchannels",
        /// All, as in Redis 6.
        All = "allchannels",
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
    /// The fsync policy of the append-only log.
    FsyncPolicy {
        /// Before replying to a write.
        Always = "always",
        /// Once a second.
        EverySec = "everysec",
        /// Left to the operating system.
        No = "no",
    }
}

choice! {
    /// What to do at start-up if the append-only log is corrupt.
    RecoveryMode {
        /// The node does not start.
        Refuse = "refuse",
        /// Truncate the append-only log at the first corrupt frame.
        Truncate = "truncate",
    }
}

choice! {
    /// The server log's format.
    LogFormat {
        /// Pretty on a terminal, JSON otherwise.
        Auto = "auto",
        /// Human-readable.
        Pretty = "pretty",
        /// One JSON object per line.
        Json = "json",
    }
}

choice! {
    /// The server log's minimum severity.
    LogLevel {
        /// Nothing.
        Off = "off",
        /// Failures.
        Error = "error",
        /// Conditions that need an operator's attention.
        Warn = "warn",
        /// Normal operational events.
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
    fn eviction_policies_parse_by_our_name_or_the_redis_name() {
        for text in ["lru", "LRU", "allkeys-lru", " lru "] {
            assert_eq!(policy(text), Ok(Policy::Lru));
        }
        assert_eq!(policy("volatile-ttl"), Ok(Policy::VolatileTtl));
        let error = policy("best").unwrap_err();
        assert!(error.contains("lru, lfu, fifo, random, ttl, s3fifo, noeviction"), "{error}");
    }

    #[test]
    fn names_round_trip_and_errors_list_them() {
        assert_eq!(DriverChoice::parse("IO_URING"), Ok(DriverChoice::IoUring));
        assert_eq!(DriverChoice::parse(DriverChoice::Epoll.name()), Ok(DriverChoice::Epoll));
        assert_eq!(CertificateUser::parse(" cn"), Ok(CertificateUser::CommonName));
        let error = LogLevel::parse("loud").unwrap_err();
        assert!(error.contains("off, error, warn, info, debug, trace"), "{error}");
    }
}
