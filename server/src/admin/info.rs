//! INFO: its sections and their order.
//!
//! The order is fixed, regardless of the order of the arguments. Unknown names are ignored, as in
//! Redis.

use std::cell::{LazyCell, OnceCell};
use std::collections::BTreeMap;

use velodrome_metrics::calls::merge_errors;
use velodrome_metrics::gauges::Snapshot;
use velodrome_process::usage::Process;
use velodrome_protocol::resp::Encoder;
use velodrome_ring::NodeId;

use crate::admin::cluster::reported_cluster;
use crate::admin::sections;
use crate::admin::sections::InfoContext;
use crate::admin::sentinel::SentinelView;
use crate::mail::batch::Scope;
use crate::pubsub::count_names;
use crate::shard::Shard;
use crate::shard::key_counts::KeyCounts;
use crate::shard::node_state::AWAITS_CLUSTER;

/// A section of INFO.
#[derive(Clone, Copy)]
struct Section {
    heading: &'static str,
    /// INFO without arguments shows it.
    is_default: bool,
    write: fn(&mut String, &InfoContext<'_>),
}

const SECTIONS: [Section; 17] = [
    Section { heading: "Server", is_default: true, write: sections::server },
    Section { heading: "Clients", is_default: true, write: sections::clients },
    Section { heading: "Memory", is_default: true, write: sections::memory },
    Section { heading: "Persistence", is_default: true, write: sections::persistence },
    Section { heading: "Stats", is_default: true, write: sections::stats },
    Section { heading: "Compression", is_default: true, write: sections::compression },
    Section { heading: "Turns", is_default: true, write: sections::turns },
    Section { heading: "Replication", is_default: true, write: sections::replication },
    Section { heading: "CPU", is_default: true, write: sections::cpu },
    Section { heading: "Modules", is_default: true, write: sections::modules },
    Section { heading: "Errorstats", is_default: true, write: sections::errorstats },
    Section { heading: "Commandstats", is_default: false, write: sections::commandstats },
    Section { heading: "Latencystats", is_default: false, write: sections::latencystats },
    Section { heading: "Cluster", is_default: true, write: sections::cluster },
    Section { heading: "Nodes", is_default: true, write: sections::nodes },
    Section { heading: "Keyspace", is_default: true, write: sections::keyspace },
    Section { heading: "Shards", is_default: true, write: sections::shards },
];

/// With "Server", the only section on the Sentinel port. Ray and exporters take any port that has it
/// for a Sentinel.
const SENTINEL: Section =
    Section { heading: "Sentinel", is_default: true, write: sections::sentinel };

/// What INFO must know of the client that asks.
pub(crate) struct InfoClient {
    /// The database that it has selected.
    pub(crate) db: u8,
    /// Whether it is told that the server is a Redis Cluster.
    pub(crate) is_cluster_enabled: bool,
    pub(crate) scope: Scope,
}

/// INFO: writes the requested sections. `reports` has each
/// shard's keys, subscriptions and errors (`Shard::info_report`), for `INFO keyspace` also from other
/// nodes; the rest comes from the published metrics.
pub(crate) fn info<'a>(
    shard: &Shard,
    requested: &[Vec<u8>],
    InfoClient { db, is_cluster_enabled, scope }: InfoClient,
    sentinel: Option<&SentinelView<'_>>,
    reports: impl Iterator<Item = &'a str>,
    out: &mut Encoder<'_>,
) {
    let knows_keyspace = shard.env.routes.knows_keyspace();
    let asks_for = |word: &[u8]| requested.iter().any(|name| name.eq_ignore_ascii_case(word));
    if !knows_keyspace && asks_for(b"keyspace") {
        return out.error(AWAITS_CLUSTER);
    }
    let shards: Vec<Snapshot> =
        shard.env.node_state.gauges.iter().map(|gauges| gauges.snapshot()).collect();
    let sum = Snapshot::sum(shards.iter().copied());
    let mut errors = BTreeMap::new();
    let mut names = Vec::new();
    let mut of_peers = Vec::new();
    for (counts, text) in reports.filter_map(|text| text.split_once('\n')) {
        let Ok((node, counts)) = serde_json::from_str::<(NodeId, KeyCounts)>(counts) else {
            continue;
        };
        if node != shard.env.node_state.node {
            of_peers.push((node, counts));
            continue;
        }
        let (own_names, own_errors) = text.split_once('\n').unwrap_or((text, ""));
        names.push(own_names);
        merge_errors(&mut errors, own_errors);
    }
    // Exporters send `INFO all` to every node, and add up what they get.
    let is_for_exporter = (asks_for(b"all") || asks_for(b"everything")) && !asks_for(b"keyspace");
    let mut key_counts = KeyCounts::of(&sum);
    if scope == Scope::Cluster && is_requested(requested, "Keyspace", true) && !is_for_exporter {
        let cluster = reported_cluster(shard);
        key_counts = key_counts.with_peers(&shard.env.node_state, &cluster, &of_peers);
    }
    let context = InfoContext {
        key_counts,
        shard,
        db,
        is_cluster_enabled,
        is_for_exporter,
        sentinel,
        process: LazyCell::new(Process::read),
        shards: &shards,
        sum: &sum,
        errors: &errors,
        commands: OnceCell::new(),
        subscribed: count_names(names.into_iter()),
    };
    let mut text = String::with_capacity(8192);
    let sections: &[Section] = match sentinel.is_some_and(SentinelView::is_on_sentinel_port) {
        true => &[SECTIONS[0], SENTINEL],
        false => &SECTIONS,
    };
    for &Section { heading: name, is_default, write } in sections {
        if is_requested(requested, name, is_default) && (knows_keyspace || name != "Keyspace") {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            text.extend(["# ", name, "\r\n"]);
            write(&mut text, &context);
        }
    }
    out.verbatim(*b"txt", text.as_bytes());
}

fn is_requested(requested: &[Vec<u8>], name: &str, is_default: bool) -> bool {
    if requested.is_empty() {
        return is_default;
    }
    requested.iter().any(|word| {
        let is = |other: &str| word.eq_ignore_ascii_case(other.as_bytes());
        is(name) || is("all") || is("everything") || (is_default && is("default"))
    })
}

#[cfg(test)]
mod tests {
    use super::SECTIONS;
    use crate::simulation::test_client::TestClient;

    fn info_of(sections: &[&str]) -> String {
        TestClient::with_clients(2).send_raw(&format!("INFO {}", sections.join(" ")))
    }

    #[test]
    fn every_line_is_a_section_a_field_or_blank() {
        let text = info_of(&[]);
        let body = text.split_once("\r\n").unwrap().1.strip_suffix("\r\n").unwrap();
        let mut fields = std::collections::BTreeSet::new();
        for line in body.split("\r\n").filter(|line| !line.is_empty() && !line.starts_with("# ")) {
            let (name, _) = line.split_once(':').unwrap_or_else(|| panic!("{line}"));
            // As in Redis, each module has a line with this name.
            let name = if name == "module" { line } else { name };
            assert!(fields.insert(name), "{name} appears twice");
        }
        for name in [
            "redis_version",
            "velodrome_version",
            "redis_mode",
            "uptime_in_seconds",
            "connected_clients",
            "used_memory",
            "used_memory_rss",
            "maxmemory",
            "loading",
            "total_commands_processed",
            "keyspace_hits",
            "role",
            "used_cpu_user",
            "cluster_enabled",
            "shard0",
        ] {
            assert!(fields.contains(name), "{name} is missing");
        }
    }

    #[test]
    fn sections_are_chosen() {
        let headings = |sections: &[&str]| -> Vec<String> {
            let text = info_of(sections);
            text.lines().filter_map(|line| line.strip_prefix("# ")).map(str::to_owned).collect()
        };
        assert_eq!(headings(&[]).len(), SECTIONS.len() - 2);
        assert_eq!(headings(&["ALL"]).len(), SECTIONS.len());
        assert_eq!(headings(&[]), headings(&["default", "server"]));
        assert_eq!(headings(&["Replication", "server", "server"]), ["Server", "Replication"]);
        assert!(headings(&["nope"]).is_empty());
        assert!(info_of(&["clients"]).contains("connected_clients:2\r\n"));
    }
}
