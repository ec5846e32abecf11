//! Maps the labels in older records to the current terms.
//!
//! A record is the evidence of a run and is never edited, so `report` relabels it when rendering.
//! An entry can be removed once no record in `bench/records` contains it.

/// Titles, column headings, text cells and axis labels that are replaced as a whole.
const LABELS: &[(&str, &str)] = &[
    // `compare`
    ("requests at once on each connection", "pipeline depth"),
    ("thousand answers a second", "thousand requests/s"),
    // `commands`
    ("others wait µs", "max stall µs"),
    // `collections`
    (
        "Bytes of used_memory for an element beside its own, with a million of 16 bytes",
        "Overhead per element in bytes of used_memory, one million 16-byte elements",
    ),
    // `cluster`
    ("A cluster of three nodes", "Three-node cluster"),
    ("beside", "baseline"),
    ("node alone", "standalone"),
    ("on a node alone", "standalone"),
    ("item on a copy", "item on a replica"),
    ("GET at a node without the key", "GET, forwarded"),
    ("at the node with it", "GET on the primary"),
    ("GET at a node of three", "GET on the primary"),
    ("SET at ONE, two more copies", "SET at ONE, two replicas"),
    ("SET at QUORUM, two more copies", "SET at QUORUM, two replicas"),
    ("SET at QUORUM, one at a time", "SET at QUORUM, no pipelining"),
    ("GET, two shards with own ports", "GET, two shards, port per core"),
    ("memory limit by items kept", "memory limit per retained item"),
    ("no write of a key, join", "write stall during a join"),
    ("no write of a key, leave", "write stall during a leave"),
    ("nothing moves", "steady state"),
    // `durability`
    ("SET with a log", "SET with the append-only log"),
    ("log", "AOF"),
    ("no log", "off"),
    ("of no log", "vs AOF off"),
    ("Clients and memory while a snapshot is written", "Impact of a snapshot"),
    ("figure", "metric"),
    ("meanwhile", "snapshot"),
    ("otherwise", "baseline"),
    // `density`
    ("deadlines", "TTL"),
    ("turned over", "after churn"),
    (
        "Resident memory by live bytes, 2000000 items whose lengths rise to 0..600 bytes and fall again",
        "RSS divided by live bytes, 2000000 items whose values grow to 0..600 bytes and shrink again",
    ),
    // `suite`
    ("One node in many situations", "Single-node scenarios"),
    ("what", "description"),
    ("missing %", "miss %"),
    ("the floor: requests come back as they are", "echo baseline"),
    ("the floor at pipeline 16", "echo baseline, pipeline 16"),
    ("the floor at pipeline 64", "echo baseline, pipeline 64"),
    ("two shards, half of the requests cross", "reads, two shards, 50 % cross-shard"),
    ("fast readers beside one that does not read", "reads while one client stalls"),
    ("a node nobody asks", "idle node"),
    ("half writes that live 1 to 3 s", "50 % writes with a TTL of 1 to 3 s"),
    (
        "a dataset ten times the memory, half writes",
        "50 % writes, dataset ten times the memory limit",
    ),
    ("1 MiB values, more than fit, half writes", "50 % writes of 1 MiB, with eviction"),
    (
        "overwrites of 50-150 bytes in just the memory they need",
        "overwrites of 50-150 bytes at the memory limit",
    ),
    (
        "p99 of turns while most expired, of that before, in the middle of the rounds",
        "turn p99 during peak expiry vs before, median of the rounds",
    ),
    (
        "processor time of an overwrite at the limit, of one with room",
        "CPU time of an overwrite at the memory limit vs with free memory",
    ),
    // `trace`
    ("missed, %", "miss ratio, %"),
];

/// Phrases that are replaced inside labels with a variable part, such as a server name or a count.
const PHRASES: &[(&str, &str)] = &[
    ("Bytes an item beside key and value", "Overhead per item in bytes"),
    (" beside ", " vs "),
    ("16 at once", "pipeline 16"),
    ("keys from the log", "keys from the append-only log"),
    ("processor time", "CPU time"),
    ("objects missed by", "object miss ratio of"),
    ("objects missed", "object miss ratio"),
    ("bytes missed", "byte miss ratio"),
];

/// Rewrites `label` in the current terms. A current label is left unchanged.
pub(super) fn update(label: &mut String) {
    if let Some((_, new)) = LABELS.iter().find(|(old, _)| *old == label.as_str()) {
        (*new).clone_into(label);
        return;
    }
    for (old, new) in PHRASES {
        *label = label.replace(*old, new);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn updated(label: &str) -> String {
        let mut label = label.to_owned();
        update(&mut label);
        label
    }

    #[test]
    fn replaces_whole_labels_and_phrases() {
        assert_eq!(updated("log"), "AOF");
        assert_eq!(updated("backlog"), "backlog");
        assert_eq!(updated("velodrome beside valkey"), "velodrome vs valkey");
        assert_eq!(updated("Bytes an item beside key and value"), "Overhead per item in bytes");
    }

    #[test]
    fn current_labels_are_unchanged() {
        for (_, new) in LABELS.iter().chain(PHRASES) {
            assert_eq!(updated(new), *new);
        }
    }
}
