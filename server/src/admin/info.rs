//! INFO: its sections and their order.
//!
//! The order is fixed, regardless of the order of the arguments. Unknown names are ignored, as in
//! Redis.

use std::cell::OnceCell;

use velodrome_metrics::freshness::Need::{self, Calls, Clients, Nothing, Stores};
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{Args, Encoded, Encoder};
use velodrome_ring::NodeId;

use crate::admin::sections;
use crate::admin::sections::InfoContext;
use crate::mail::batch::{Caller, Scope};
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::key_counts::KeyCounts;
use crate::shard::node_state::AWAITS_CLUSTER;
use crate::transaction::job::concerns_keys;

/// A section of INFO.
#[derive(Clone, Copy)]
struct Section {
    heading: &'static str,
    /// INFO without arguments shows it.
    is_default: bool,
    need: Need,
    write: fn(&mut String, &InfoContext<'_>),
}

impl Section {
    const fn new(
        heading: &'static str,
        need: Need,
        write: fn(&mut String, &InfoContext<'_>),
    ) -> Self {
        Self { heading, is_default: true, need, write }
    }

    const fn on_request(self) -> Self {
        Self { is_default: false, ..self }
    }

    fn is_among(&self, requested: Args<'_>) -> bool {
        if requested.is_empty() {
            return self.is_default;
        }
        requested.iter().any(|word| {
            let is = |other: &str| word.eq_ignore_ascii_case(other.as_bytes());
            is(self.heading) || is("all") || is("everything") || (self.is_default && is("default"))
        })
    }
}

const SECTIONS: [Section; 17] = [
    Section::new("Server", Nothing, sections::server),
    Section::new("Clients", Clients, sections::clients),
    Section::new("Memory", Clients, sections::memory),
    Section::new("Persistence", Stores, sections::persistence),
    Section::new("Stats", Calls, sections::stats),
    Section::new("Compression", Stores, sections::compression),
    Section::new("Turns", Calls, sections::turns),
    Section::new("Replication", Stores, sections::replication),
    Section::new("CPU", Nothing, sections::cpu),
    Section::new("Modules", Nothing, sections::modules),
    Section::new("Errorstats", Calls, sections::errorstats),
    Section::new("Commandstats", Calls, sections::commandstats).on_request(),
    Section::new("Latencystats", Calls, sections::latencystats).on_request(),
    Section::new("Cluster", Nothing, sections::cluster),
    Section::new("Nodes", Nothing, sections::nodes),
    Section::new("Keyspace", Stores, sections::keyspace),
    Section::new("Shards", Calls, sections::shards),
];

/// With "Server", the only section on the Sentinel port. Ray and exporters take any port that has it
/// for a Sentinel.
const SENTINEL: Section = Section::new("Sentinel", Nothing, sections::sentinel);

/// Which published metrics the requested sections have.
pub(super) fn need_of(requested: Args<'_>) -> Need {
    let sections = SECTIONS.iter().filter(|section| section.is_among(requested));
    sections.map(|section| section.need).fold(Nothing, Need::max)
}

/// What a shard that has just published adds for other nodes: for `INFO keyspace`, a line with its keys.
pub(super) fn report_for_peers(shard: &Shard, question: &Command<'_>) -> String {
    let env = &shard.env;
    if !concerns_keys(question) || !env.config.is_clustered() {
        return String::new();
    }
    let own = std::slice::from_ref(&env.node_state.gauges[env.id.index()]);
    let counts = (env.node_state.node, KeyCounts::published(own, env.ctx.now_ms));
    serde_json::to_string(&counts).expect("numbers are JSON") + "\n"
}

/// INFO: writes the requested sections. `reports` are those of [`report_for_peers`].
pub(super) fn info(
    shard: &Shard,
    requested: Args<'_>,
    (caller, session): (&Caller, Option<&Session>),
    reports: &[Encoded<'_>],
    out: &mut Encoder<'_>,
) {
    let knows_keyspace = shard.env.routes.knows_keyspace();
    let asks_for = |word: &[u8]| requested.iter().any(|name| name.eq_ignore_ascii_case(word));
    if !knows_keyspace && asks_for(b"keyspace") {
        return out.error(AWAITS_CLUSTER);
    }
    let lines = reports.iter().filter_map(|report| report.text().split_once('\n'));
    let reported: Vec<(NodeId, KeyCounts)> =
        lines.filter_map(|(line, _)| serde_json::from_str(line).ok()).collect();
    // Exporters send `INFO all` to every node, and add up what they get.
    let is_for_exporter = (asks_for(b"all") || asks_for(b"everything")) && !asks_for(b"keyspace");
    let counts_peers = caller.scope == Scope::Cluster && !is_for_exporter;
    let context = InfoContext {
        shard,
        session,
        db: session.map_or(caller.db, Session::db),
        is_for_exporter,
        sum: shard.env.node_state.sums(),
        peer_keys: counts_peers.then_some(&reported),
        commands: OnceCell::new(),
    };
    let mut text = String::with_capacity(8192);
    let sections: &[Section] = match context.is_on_sentinel_port() {
        true => &[SECTIONS[0], SENTINEL],
        false => &SECTIONS,
    };
    for section in sections.iter().filter(|section| section.is_among(requested)) {
        if knows_keyspace || section.heading != "Keyspace" {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            text.extend(["# ", section.heading, "\r\n"]);
            (section.write)(&mut text, &context);
        }
    }
    out.verbatim(*b"txt", text.as_bytes());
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
