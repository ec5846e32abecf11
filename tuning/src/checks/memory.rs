//! Checks of huge pages, swap and memory mappings.

use super::{Check, Context};
use crate::finding::{Assessment, Verdict};

pub(super) const MEMORY: &[Check] = &[
    Check {
        name: "huge pages",
        recommended: "madvise",
        why: "transparent huge pages make lookups in a large dataset about 10 % faster. The node \
              requests them for its data only, and does not use them if the mode is always",
        assess: |context| choice(context, ENABLED_PATH, |mode| mode == "madvise"),
    },
    Check {
        name: "huge page defrag",
        recommended: "madvise, or any but always",
        why: "with always, a page fault can stall for milliseconds on direct compaction, which \
              blocks the shard's event loop",
        assess: |context| choice(context, DEFRAG_PATH, |mode| mode != "always"),
    },
    Check {
        name: "reserved huge pages",
        recommended: "0",
        why: "the node does not use the hugetlb pool, so that memory is wasted unless another \
              program on this host needs it",
        assess: |context| context.number("proc/sys/vm/nr_hugepages", |pages| pages == 0, 0),
    },
    Check {
        name: "swap",
        recommended: "none for the node",
        why: "a request for a swapped-out value waits for the disk, and so does every other \
              request on that shard",
        assess: swap,
    },
    Check {
        name: "swappiness",
        recommended: "10 or less",
        why: "a high value makes the kernel swap out data instead of dropping the page cache of \
              the append-only log and snapshots",
        assess: swappiness,
    },
    Check {
        name: "overcommit",
        recommended: "0 or 1",
        why: "with 2 the kernel accounts memory when it is mapped, not when it is touched, so \
              allocations can fail below --max-memory. It affects every process, so tune apply \
              does not change it",
        assess: overcommit,
    },
    Check {
        name: "mappings",
        recommended: "1048576 or more",
        why: "each value above 128 KiB needs its own memory mapping. The node uses at most 75 % of \
              vm.max_map_count and evicts further large values, however much memory is free",
        assess: mappings,
    },
    Check {
        name: "zone reclaim",
        recommended: "0",
        why: "with zone reclaim, a full NUMA node drops its page cache and stalls instead of \
              allocating from another NUMA node",
        assess: |context| context.off_with_numa("proc/sys/vm/zone_reclaim_mode"),
    },
];

const ENABLED_PATH: &str = "sys/kernel/mm/transparent_hugepage/enabled";
const DEFRAG_PATH: &str = "sys/kernel/mm/transparent_hugepage/defrag";

/// Checks a mode of transparent huge pages with `is_good`, and recommends `madvise` otherwise.
fn choice(context: &Context, path: &'static str, is_good: impl FnOnce(&str) -> bool) -> Assessment {
    let setting = context.setting(path, "madvise");
    match setting.found.clone() {
        None => Assessment::unknown().setting(setting),
        Some(found) if !is_good(&found) => Assessment::advice(found).setting(setting),
        Some(found) => Assessment::good(found).settings(context.unchanged(path)),
    }
}

const SWAPPINESS_PATH: &str = "proc/sys/vm/swappiness";
const SWAPPINESS_RECOMMENDED: u64 = 1;
/// The lowest value that still spares anonymous memory while there is page cache to drop.
const SWAPPINESS_MAX: u64 = 10;

/// The number of active swap areas and their total size in KiB; `None` if unknown.
fn swap_areas(context: &Context) -> Option<(usize, u64)> {
    let text = context.tree.read("proc/swaps")?;
    let sizes = text.lines().skip(1).filter_map(|line| {
        line.split_ascii_whitespace().nth(2).and_then(|size| size.parse::<u64>().ok())
    });
    Some(sizes.fold((0, 0), |(count, sum), size| (count + 1, sum.saturating_add(size))))
}

fn swap(context: &Context) -> Assessment {
    let assessment = match swap_areas(context) {
        None => Assessment::unknown(),
        Some((0, _)) => Assessment::good("none"),
        Some((_, kib)) => Assessment::advice(format!("{} MiB", kib >> 10)),
    };
    assessment
        .unit("MemorySwapMax=0")
        .fix("swapoff -a   # or for this service only, in a unit: MemorySwapMax=0")
}

fn swappiness(context: &Context) -> Assessment {
    let is_ok = |value| value <= SWAPPINESS_MAX;
    let assessment = context.number(SWAPPINESS_PATH, is_ok, SWAPPINESS_RECOMMENDED);
    match swap_areas(context) {
        // Without swap the value has no effect, but it stays in the generated files.
        Some((0, _)) if assessment.verdict != Verdict::Unknown => {
            Assessment::good(format!("{}, without swap", assessment.found))
                .settings(assessment.settings)
        }
        _ => assessment,
    }
}

/// Higher than the Linux default.
const MAPPINGS_MIN: u64 = 1 << 20;

/// Checks that `vm.max_map_count` is high enough for large values, which each need a mapping.
fn mappings(context: &Context) -> Assessment {
    let setting = context.setting("proc/sys/vm/max_map_count", &MAPPINGS_MIN.to_string());
    match context.host.kernel.max_map_count {
        None => Assessment::unknown(),
        Some(count) if count >= MAPPINGS_MIN => Assessment::good(count.to_string()),
        Some(count) => Assessment::advice(count.to_string()).setting(setting),
    }
}

fn overcommit(context: &Context) -> Assessment {
    let setting = context.setting("proc/sys/vm/overcommit_memory", "0");
    match context.host.kernel.overcommit_memory {
        None => Assessment::unknown(),
        Some(2) => Assessment::important("2: never").setting(setting),
        Some(0) => Assessment::good("0: heuristic"),
        Some(mode) => Assessment::good(format!("{mode}: always")),
    }
}
