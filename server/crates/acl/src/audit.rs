//! Access denials and audit events, for ACL LOG and the server log. Neither contains values or
//! passwords.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::LazyLock;

use velodrome_commands::ExecContext;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::Encoder;

use crate::permission::Denial;
use crate::user::User;

/// Maximum length of a key, channel or name in an entry, in bytes.
pub const OBJECT_BYTES_MAX: usize = 256;
/// Identical denials within this window are coalesced into one entry.
const COALESCE_WINDOW_MS: u64 = 60_000;
/// Maximum denials that a shard reports per second, so that clients cannot flood the server log.
const EVENTS_PER_S_MAX: u32 = 20;

/// The commands that are audited.
static AUDITED: LazyLock<User> = LazyLock::new(|| {
    let rules = "+@dangerous -keys -info -role -lastsave -gauges -hotkeys -bigkeys -keytree -memory \
                 -slowlog +slowlog|reset -latency +latency|reset -config|get -client|list \
                 -cluster|replicas -cluster|slaves -acl|getuser -acl|list -acl|users -acl|dryrun -acl|log \
                 -sort -sort_ro -cluster|settings -export|changes -export|end";
    User::parse("audit", rules).expect("these commands exist")
});

/// The latest denials of one shard, newest first.
#[derive(Debug, Default)]
pub struct DenialLog {
    /// The denials since the start, by their reason.
    pub counts: BTreeMap<&'static str, u64>,
    entries: VecDeque<Entry>,
    /// The current second, and the number of events in it.
    events: (u64, u32),
}

#[derive(Debug)]
struct Entry {
    id: u64,
    /// Node-wide sequence number: the latest denial has the highest.
    sequence: u64,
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
    /// Removes all entries.
    pub fn reset(&mut self) {
        self.entries = VecDeque::new();
    }

    /// Encodes this shard's latest ACL LOG entries, each preceded by its node-wide sequence number.
    pub fn write(&self, count_max: u64, ctx: &ExecContext, out: &mut Encoder<'_>) {
        let count = self.entries.len().min(usize::try_from(count_max).unwrap_or(usize::MAX));
        out.array(count);
        for entry in self.entries.iter().take(count) {
            out.array(2);
            out.integer(entry.sequence as i64);
            out.map(10);
            out.field("count").integer(entry.count as i64);
            out.field("reason").bulk_str(entry.reason);
            out.field("context").bulk_str(entry.context);
            out.field("object").bulk(&entry.object);
            out.field("username").bulk_str(&entry.user);
            out.field("age-seconds")
                .double(ctx.now_ms.saturating_sub(entry.created_ms) as f64 / 1000.0);
            out.field("client-info").bulk_str(entry.client.trim_end());
            out.field("entry-id").integer(entry.id as i64);
            out.field("timestamp-created").integer(ctx.to_wall_ms(entry.created_ms) as i64);
            out.field("timestamp-last-updated").integer(ctx.to_wall_ms(entry.updated_ms) as i64);
        }
    }

    /// Records a denial of the client at `address` in the audit log, and for ACL LOG, where it is
    /// coalesced with a recent identical one. `sequence` is its node-wide sequence number; `client`
    /// describes the connection.
    pub fn add(
        &mut self,
        denial: &Denial,
        (sequence, entries_max): (u64, usize),
        (address, client): (&str, String),
        now_ms: u64,
    ) {
        let Denial { object, user, command, .. } = denial;
        let (reason, context) = (denial.reason.name(), denial.context.name());
        *self.counts.entry(reason).or_default() += 1;
        let object = &object[..object.len().min(OBJECT_BYTES_MAX)];
        let user = &user[..user.floor_char_boundary(OBJECT_BYTES_MAX)];
        if self.may_report(now_ms) {
            tracing::warn!(target: "audit", user, %address, command, reason, "denied");
        }
        let duplicate = self.entries.iter().position(|entry| {
            now_ms < entry.updated_ms + COALESCE_WINDOW_MS
                && (entry.reason, entry.context) == (reason, context)
                && entry.object == object
                && entry.user == user
        });
        if let Some(mut entry) = duplicate.and_then(|at| self.entries.remove(at)) {
            (entry.sequence, entry.updated_ms, entry.client) = (sequence, now_ms, client);
            entry.count += 1;
            return self.entries.push_front(entry);
        }
        self.entries.push_front(Entry {
            id: sequence,
            sequence,
            count: 1,
            reason,
            context,
            object: object.to_vec(),
            user: user.to_owned(),
            client,
            created_ms: now_ms,
            updated_ms: now_ms,
        });
        self.entries.truncate(entries_max);
    }

    /// Counts a denial, and returns whether the per-second limit allows writing it to the server
    /// log.
    fn may_report(&mut self, now_ms: u64) -> bool {
        let now_s = now_ms / 1000;
        if self.events.0 != now_s {
            self.events = (now_s, 0);
        }
        self.events.1 += 1;
        self.events.1 <= EVENTS_PER_S_MAX
    }
}

/// Whether use of this command is audited.
pub fn is_audited(spec: &Spec) -> bool {
    AUDITED.may_call(spec)
}

/// Writes an audit event for an administrative command.
pub fn report(spec: &Spec, user: &str, address: &impl Display) {
    let command = spec.full_name;
    tracing::info!(target: "audit", user, %address, command, "administrative command");
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::find_full;

    use super::*;

    #[test]
    fn administrative_commands_are_audited_except_read_only_ones() {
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
            ("sort", false),
            ("sort_ro", false),
            ("get", false),
            ("ping", false),
        ] {
            let spec = find_full(name.as_bytes()).unwrap();
            assert_eq!(is_audited(spec), reported, "{name}");
        }
    }

    /// The request path looks for no other audited commands among those with keys.
    #[test]
    fn restore_is_the_only_audited_command_with_a_key() {
        let keyed = crate::user::every_command().filter(|it| is_audited(it) && !it.keys.is_empty());
        let keyed: Vec<_> = keyed.map(|spec| (spec.full_name, spec.routes_by_key)).collect();
        assert_eq!(keyed, [("restore", false), ("restore-asking", false)]);
    }

    #[test]
    fn denial_events_are_rate_limited() {
        let mut log = DenialLog::default();
        let reported = (0..1000).filter(|_| log.may_report(1999)).count();
        assert_eq!(reported, EVENTS_PER_S_MAX as usize);
        assert!(log.may_report(2000), "the next second");
    }
}
