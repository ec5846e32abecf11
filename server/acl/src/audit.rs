//! Who was denied what: for ACL LOG, and as events in the node's log. Neither has values or passwords.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::LazyLock;

use velodrome_data::Moment;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{Args, Encoder};

use super::user::User;

/// Most entries that a shard keeps for ACL LOG.
const ENTRIES_MAX: usize = 128;
/// Longest key, channel or name in an entry, bytes.
pub const OBJECT_BYTES_MAX: usize = 256;
/// The same denial within this time is counted, not recorded again.
const SAME_MS: u64 = 60_000;
/// Most denials that a shard reports in a second. Nobody can fill the node's log.
const EVENTS_PER_S_MAX: u32 = 20;

/// Commands whose use operators want to know about later.
static AUDITED: LazyLock<User> = LazyLock::new(|| {
    let rules = "+@dangerous -keys -info -role -lastsave -gauges -hotkeys -bigkeys -keytree -memory \
                 -slowlog +slowlog|reset -latency +latency|reset -config|get -client|list \
                 -cluster|replicas -cluster|slaves -acl|getuser -acl|list -acl|users -acl|dryrun -acl|log";
    User::parse("audit", rules).expect("these commands exist")
});

/// What somebody tried to do.
pub struct Denial<'a> {
    /// `command`, `key`, `channel`, `database` or `auth`.
    pub reason: &'static str,
    /// `multi` within a transaction, else `toplevel`.
    pub context: &'static str,
    /// The command, key, channel or database that was denied.
    pub object: &'a [u8],
    /// Whoever was denied.
    pub user: &'a str,
    /// What that user wanted to run.
    pub command: &'static str,
}

/// The latest denials of one shard, newest first.
#[derive(Debug, Default)]
pub struct DenialLog {
    entries: VecDeque<Entry>,
    /// The current second, and how many events it has had.
    events: (u64, u32),
}

#[derive(Debug)]
struct Entry {
    id: u64,
    /// Its place among the entries of all shards: the latest denial has the highest.
    order: u64,
    count: u64,
    reason: &'static str,
    context: &'static str,
    object: Vec<u8>,
    user: String,
    client: String,
    created_ms: u64,
    updated_ms: u64,
}

impl DenialLog {
    /// Forgets all entries.
    pub fn reset(&mut self) {
        self.entries = VecDeque::new();
    }

    /// Writes the latest entries, each behind its place among those of all shards.
    pub fn write(&self, count_max: u64, moment: &Moment, out: &mut Encoder<'_>) {
        let count = self.entries.len().min(usize::try_from(count_max).unwrap_or(usize::MAX));
        out.array(count);
        for entry in self.entries.iter().take(count) {
            out.array(2);
            out.integer(entry.order as i64);
            out.map(10);
            out.bulk_str("count");
            out.integer(entry.count as i64);
            out.bulk_str("reason");
            out.bulk_str(entry.reason);
            out.bulk_str("context");
            out.bulk_str(entry.context);
            out.bulk_str("object");
            out.bulk(&entry.object);
            out.bulk_str("username");
            out.bulk_str(&entry.user);
            out.bulk_str("age-seconds");
            out.double(moment.now_ms.saturating_sub(entry.created_ms) as f64 / 1000.0);
            out.bulk_str("client-info");
            out.bulk_str(entry.client.trim_end());
            out.bulk_str("entry-id");
            out.integer(entry.id as i64);
            out.bulk_str("timestamp-created");
            out.integer(moment.wall_of(entry.created_ms) as i64);
            out.bulk_str("timestamp-last-updated");
            out.integer(moment.wall_of(entry.updated_ms) as i64);
        }
    }

    /// Adds a denial. `order` is its place among those of all shards, `client` describes who was denied.
    pub fn add(&mut self, denial: &Denial<'_>, order: u64, client: String, now_ms: u64) {
        let Denial { reason, context, object, user, .. } = *denial;
        let object = &object[..object.len().min(OBJECT_BYTES_MAX)];
        let user = &user[..user.floor_char_boundary(OBJECT_BYTES_MAX)];
        let same = self.entries.iter().position(|entry| {
            now_ms < entry.updated_ms + SAME_MS
                && (entry.reason, entry.context) == (reason, context)
                && entry.object == object
                && entry.user == user
        });
        if let Some(mut entry) = same.and_then(|at| self.entries.remove(at)) {
            (entry.order, entry.updated_ms, entry.client) = (order, now_ms, client);
            entry.count += 1;
            return self.entries.push_front(entry);
        }
        self.entries.truncate(ENTRIES_MAX - 1);
        self.entries.push_front(Entry {
            id: order,
            order,
            count: 1,
            reason,
            context,
            object: object.to_vec(),
            user: user.to_owned(),
            client,
            created_ms: now_ms,
            updated_ms: now_ms,
        });
    }

    /// Whether this second may have another event.
    pub fn may_report(&mut self, now_ms: u64) -> bool {
        let now_s = now_ms / 1000;
        if self.events.0 != now_s {
            self.events = (now_s, 0);
        }
        self.events.1 += 1;
        self.events.1 <= EVENTS_PER_S_MAX
    }
}

/// The position of the first argument that nobody else may see.
pub fn secret_from(spec: &Spec, args: Args<'_>) -> Option<usize> {
    match spec.full_name {
        "auth" | "mcauth" => Some(1),
        "config|set" => Some(2),
        "acl|setuser" => Some(3),
        "hello" => args.iter().position(|word| word.eq_ignore_ascii_case(b"auth")).map(|at| at + 1),
        _ => None,
    }
}

/// Whether operators want to know who has used this command.
pub fn is_audited(spec: &Spec) -> bool {
    AUDITED.may_call(spec)
}

/// Reports who runs a command of operators.
pub fn report(spec: &Spec, user: &str, address: &impl Display) {
    let command = spec.full_name;
    tracing::info!(target: "audit", user, %address, command, "administrative command");
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::find_full;

    use super::*;

    #[test]
    fn operators_deeds_are_reported_and_looks_are_not() {
        for (name, reported) in [
            ("flushall", true),
            ("config|set", true),
            ("acl|setuser", true),
            ("client|kill", true),
            ("shutdown", true),
            ("monitor", true),
            ("config|get", false),
            ("client|list", false),
            ("info", false),
            ("get", false),
            ("ping", false),
        ] {
            let spec = find_full(name.as_bytes()).unwrap();
            assert_eq!(is_audited(spec), reported, "{name}");
        }
    }

    #[test]
    fn nobody_fills_the_nodes_log() {
        let mut log = DenialLog::default();
        let reported = (0..1000).filter(|_| log.may_report(1999)).count();
        assert_eq!(reported, EVENTS_PER_S_MAX as usize);
        assert!(log.may_report(2000), "the next second");
    }
}
