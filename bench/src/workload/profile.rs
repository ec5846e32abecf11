//! The requests of typical applications.
//!
//! Key skews, value sizes and the shares of reads are those of four of Twitter's production caches, from Yang, Yue and
//! Rashmi, "A large scale analysis of hundreds of in-memory cache clusters at Twitter" (OSDI 2020; data under CC BY 4.0).
//! That study does not say what each cache stores, so the commands are ours.

use clap::ValueEnum;
use clap::builder::{ArgPredicate, OsStr};

use super::template::Template;

/// An application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// Reads and writes sessions with a TTL
    Sessions,
    /// Reads counters, and increments them in a transaction
    RateLimits,
    /// Reads ranks and the top ten of one sorted set, and changes scores
    Leaderboard,
    /// Enqueues jobs in a transaction, and dequeues them
    JobQueue,
}

/// What a profile sends, and the flags that it implies.
pub(super) struct Traffic {
    name: &'static str,
    pub(super) keys: &'static str,
    pub(super) draw: &'static str,
    pub(super) size: &'static str,
    /// Sent once for each key by `--preload`.
    preload: &'static str,
    requests: &'static [&'static str],
}

/// By [`Profile`].
const TRAFFIC: [Traffic; 4] = [
    // Twitter's cluster 29.
    Traffic {
        name: "sessions",
        keys: "100k",
        draw: "zipf:1.23",
        size: "799",
        preload: "SET session:__key__ __data__ EX 3600",
        requests: &["86*GET session:__key__", "13*SET session:__key__ __data__ EX 3600"],
    },
    // Cluster 22.
    Traffic {
        name: "rate-limits",
        keys: "100k",
        draw: "zipf:0.76",
        size: "4",
        preload: "SET limit:__key__ 0 EX 86400",
        requests: &[
            "72*GET limit:__key__",
            "28*MULTI ; INCR limit:__key__ ; EXPIRE limit:__key__ 86400 NX ; EXEC",
        ],
    },
    // Cluster 25.
    Traffic {
        name: "leaderboard",
        keys: "100k",
        draw: "zipf:0.99",
        size: "28",
        preload: "ZADD board __rand__ __key__",
        requests: &[
            "50*ZREVRANK board __key__",
            "45*ZREVRANGE board 0 9 WITHSCORES",
            "5*ZINCRBY board 1 __key__",
        ],
    },
    // Cluster 12, except that every job is read once.
    Traffic {
        name: "job-queue",
        keys: "10k",
        draw: "zipf:0.3",
        size: "1030",
        preload: "LPUSH {jobs}:waiting __data__",
        requests: &[
            "MULTI ; SADD {jobs}:owners __key__ ; LPUSH {jobs}:waiting __data__ ; EXEC",
            "RPOP {jobs}:waiting",
        ],
    },
];

impl Profile {
    /// The default of a flag under each profile, for clap.
    pub(super) fn defaults(
        flag: fn(&Traffic) -> &'static str,
    ) -> Vec<(&'static str, ArgPredicate, OsStr)> {
        TRAFFIC.iter().map(|it| ("profile", it.name.into(), flag(it).into())).collect()
    }

    pub(super) fn requests(self) -> Vec<Template> {
        TRAFFIC[self as usize].requests.iter().map(|text| template_of(text)).collect()
    }

    pub(super) fn preload(self) -> Template {
        template_of(TRAFFIC[self as usize].preload)
    }
}

fn template_of(text: &str) -> Template {
    Template::parse(text).expect("the profiles' templates are valid")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Plan;
    use crate::workload::KeyDistribution;

    #[test]
    fn a_profile_sets_the_flags_that_are_not_given() {
        for (profile, traffic) in Profile::value_variants().iter().zip(&TRAFFIC) {
            assert_eq!(Profile::from_str(traffic.name, false), Ok(*profile));
        }
        let workload = Plan::of("--profile sessions --keys 50").workload;
        assert_eq!(
            (workload.keys, workload.draw, workload.size),
            (50, KeyDistribution::Zipf(1.23), 799..=799)
        );
    }
}
