//! Checks of huge pages, swap and memory mappings.

use super::{Check, Sight};
use crate::finding::{Look, Verdict};

pub(super) const MEMORY: &[Check] = &[
    Check {
        name: "huge pages",
        wanted: "madvise",
        why: "transparent huge pages make lookups in a large dataset about 10 % faster. The node \
              requests them for its data only, and does not use them if the mode is always",
        look: enabled,
    },
    Check {
        name: "huge page defrag",
        wanted: "madvise, or any but always",
        why: "with always, a page fault can stall for milliseconds on direct compaction, which \
              blocks the shard's event loop",
        look: defrag,
    },
    Check {
        name: "reserved huge pages",
        wanted: "0",
        why: "the node does not use the hugetlb pool, so that memory is wasted unless another \
              program on this host needs it",
        look: pool,
    },
    Check {
        name: "swap",
        wanted: "none for the node",
        why: "a request for a swapped-out value waits for the disk, and so does every other \
              request on that shard",
        look: swap,
    },
    Check {
        name: "swappiness",
        wanted: "10 or less",
        why: "a high value makes the kernel swap out data instead of dropping the page cache of \
              the append-only log and snapshots",
        look: swappiness,
    },
    Check {
        name: "overcommit",
        wanted: "0 or 1",
        why: "with 2 the kernel accounts memory when it is mapped, not when it is touched, so \
              allocations can fail below --max-memory. It affects every process, so tune apply \
              does not change it",
        look: overcommit,
    },
    Check {
        name: "mappings",
        wanted: "1048576 or more",
        why: "each value above 128 KiB needs its own memory mapping. The node uses at most 75 % of \
              vm.max_map_count and evicts further large values, however much memory is free",
        look: mappings,
    },
    Check {
        name: "zone reclaim",
        wanted: "0",
        why: "with zone reclaim, a full NUMA node drops its page cache and stalls instead of \
              allocating from another NUMA node",
        look: reclaim,
    },
];

const ENABLED_PATH: &str = "sys/kernel/mm/transparent_hugepage/enabled";
const DEFRAG_PATH: &str = "sys/kernel/mm/transparent_hugepage/defrag";
const POOL_PATH: &str = "proc/sys/vm/nr_hugepages";

fn enabled(sight: &Sight) -> Look {
    choice(sight, ENABLED_PATH, |found| found == "madvise")
}

fn defrag(sight: &Sight) -> Look {
    choice(sight, DEFRAG_PATH, |found| found != "always")
}

fn choice(sight: &Sight, path: &'static str, is_good: impl FnOnce(&str) -> bool) -> Look {
    let setting = sight.setting(path, "madvise");
    match setting.found.clone() {
        None => Look::unknown().setting(setting),
        Some(found) if !is_good(&found) => Look::advice(found).setting(setting),
        Some(found) => match sight.kept(path) {
            Some(kept) => Look::good(found).setting(kept),
            None => Look::unknown(),
        },
    }
}

fn pool(sight: &Sight) -> Look {
    sight.number(POOL_PATH, |pages| pages == 0, 0, Look::advice)
}

const SWAPPINESS_PATH: &str = "proc/sys/vm/swappiness";
const SWAPPINESS_WANTED: u64 = 1;
/// The lowest value that still spares anonymous memory while there is page cache to drop.
const SWAPPINESS_MAX: u64 = 10;

/// The number of active swap areas and their total size in KiB; `None` if unknown.
fn areas(sight: &Sight) -> Option<(usize, u64)> {
    let text = sight.tree.read("proc/swaps")?;
    let sizes = text.lines().skip(1).filter_map(|line| {
        line.split_ascii_whitespace().nth(2).and_then(|size| size.parse::<u64>().ok())
    });
    Some(sizes.fold((0, 0), |(count, sum), size| (count + 1, sum.saturating_add(size))))
}

fn swap(sight: &Sight) -> Look {
    let look = match areas(sight) {
        None => Look::unknown(),
        Some((0, _)) => Look::good("none"),
        Some((_, kib)) => Look::advice(format!("{} MiB", kib >> 10)),
    };
    look.unit("MemorySwapMax=0")
        .fix("swapoff -a   # or for this service only, in a unit: MemorySwapMax=0")
}

fn swappiness(sight: &Sight) -> Look {
    let right = |value| value <= SWAPPINESS_MAX;
    let look = sight.number(SWAPPINESS_PATH, right, SWAPPINESS_WANTED, Look::advice);
    match areas(sight) {
        // Without swap the value has no effect, but it stays in the generated files.
        Some((0, _)) if look.verdict != Verdict::Unknown => {
            let good = Look::good(format!("{}, without swap", look.found));
            look.settings.into_iter().fold(good, Look::setting)
        }
        _ => look,
    }
}

/// Higher than the Linux default.
const MAPPINGS_MIN: u64 = 1 << 20;

fn mappings(sight: &Sight) -> Look {
    let setting = sight.setting("proc/sys/vm/max_map_count", &MAPPINGS_MIN.to_string());
    match sight.host.kernel.max_map_count {
        None => Look::unknown(),
        Some(count) if count >= MAPPINGS_MIN => Look::good(count.to_string()),
        Some(count) => Look::advice(count.to_string()).setting(setting),
    }
}

fn overcommit(sight: &Sight) -> Look {
    let setting = sight.setting("proc/sys/vm/overcommit_memory", "0");
    match sight.host.kernel.overcommit_memory {
        None => Look::unknown(),
        Some(2) => Look::important("2: never").setting(setting),
        Some(0) => Look::good("0: heuristic"),
        Some(mode) => Look::good(format!("{mode}: always")),
    }
}

const RECLAIM_PATH: &str = "proc/sys/vm/zone_reclaim_mode";

fn reclaim(sight: &Sight) -> Look {
    if sight.host.topology.node_count() == 1 {
        return Look::good("single NUMA node");
    }
    sight.number(RECLAIM_PATH, |mode| mode == 0, 0, Look::advice)
}
