//! The order of a pipeline in a cluster, where groups replicate and fail independently.
//!
//! Full program order would take a round trip for each command, so plain reads and writes stay
//! parallel. A command's row in the table says which of three rules apply to it:
//!
//! - A *signal* runs after the connection's earlier writes are acknowledged. It is a command by
//!   which other clients learn that these are done: a push, `XADD`, `PUBLISH`, a delete, or any
//!   write to several keys.
//! - Whatever follows a conditional write, such as `SET NX`, runs after that is acknowledged. A follower
//!   forwards consecutive ones together (`request/bundle.rs`).
//! - A *fence* runs after all earlier commands, and before all later ones. It is `EXEC`, `WATCH`, a
//!   script, which may use keys that it does not declare, or a command on several slots.
//!
//! Commands on one slot do not wait for each other. They take the same path, on which retries keep
//! their order (`shard/worker/forwarding.rs`).
//!
//! Nor does a command wait for those that are already in this node's shared log, provided that it runs
//! at once and so follows them there. It then *runs ahead* of their replies.

use velodrome_ids::Slot;
use velodrome_protocol::command::{Spec, flags, traits};
use velodrome_protocol::resp::Args;

use crate::mail::groups::GroupSet;
use crate::planted::Bug;

/// A connection's commands that may be without a reply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteOrder {
    /// Some use keys or publish.
    delays_fences: bool,
    writes: Slots,
    /// Fences and conditional writes, which nothing may overtake.
    guards: Slots,
    /// The groups that the connection may ever have written, which `WAIT` asks.
    written_groups: GroupSet,
    /// How many may not have run in the shared log.
    outside_log: u64,
    runs_ahead: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Slots {
    #[default]
    None,
    One(Slot),
    Several,
}

impl WriteOrder {
    /// All earlier commands have their replies.
    pub(crate) fn reset(&mut self) {
        (self.delays_fences, self.writes, self.guards) = (false, Slots::None, Slots::None);
        self.outside_log = 0;
    }

    /// Counts a command whose reply comes later.
    #[inline]
    pub(super) fn add_unanswered(&mut self) {
        self.outside_log += 1;
    }

    /// Notes that the last such command has run, and only waits for the shared log.
    pub(crate) fn mark_in_log(&mut self) {
        self.outside_log -= 1;
    }

    /// Admits a command that [`WriteOrder::admit`] has not, if it could run ahead. A function cannot,
    /// because it may keep state from a first try.
    pub(crate) fn admit_ahead(&mut self, spec: &Spec) -> bool {
        let is_on_keys = spec.touches_keys()
            && !spec.keys.is_empty()
            && !spec.flags.contains(flags::BLOCKING)
            && !spec.flags.contains(flags::RUNS_SCRIPT);
        self.runs_ahead = self.outside_log == 0 && (is_on_keys || spec.has(traits::REPEATABLE));
        if self.runs_ahead {
            (self.writes, self.guards) = (Slots::Several, Slots::Several);
            (self.delays_fences, self.written_groups) = (true, GroupSet::ALL);
        }
        self.runs_ahead
    }

    /// Whether the current command runs ahead.
    #[inline]
    pub(super) fn runs_ahead(&self) -> bool {
        self.runs_ahead && !Bug::RetriedAhead.is_planted()
    }

    pub(crate) fn written_groups(&self) -> GroupSet {
        self.written_groups
    }

    /// Whether a command may run before the earlier ones have their replies; if so, it is recorded.
    /// `slot` is that of its keys, if they share one.
    pub(crate) fn admit(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        slot: impl Fn() -> Option<Slot>,
    ) -> bool {
        self.runs_ahead = false;
        let writes = spec.flags.contains(flags::WRITE);
        let is_on_keys = writes || spec.flags.contains(flags::READONLY);
        let is_always_fence = spec.order().is_fence()
            && !(Bug::OvertakingScript.is_planted() && spec.flags.contains(flags::RUNS_SCRIPT));
        let slot = if is_on_keys && !is_always_fence { slot() } else { None };
        let is_fence = is_always_fence || is_on_keys && slot.is_none();
        let slots = slot.map_or(Slots::Several, Slots::One);
        let overtakes = |earlier| earlier != Slots::None && (earlier != slots || slot.is_none());
        if is_fence && self.delays_fences
            || overtakes(self.guards)
            || overtakes(self.writes) && is_signal(spec, args)
        {
            return false;
        }
        self.delays_fences |= is_on_keys || is_fence || is_signal(spec, args);
        match slot {
            Some(slot) if writes => self.written_groups.add(slot.group()),
            None if writes || spec.has(traits::RUNS_QUEUE) => self.written_groups = GroupSet::ALL,
            _ => {}
        }
        if writes {
            self.writes = if overtakes(self.writes) { Slots::Several } else { slots };
        }
        if is_fence || writes && spec.order().is_conditional(args) {
            self.guards = slots;
        }
        true
    }
}

fn is_signal(spec: &Spec, args: Args<'_>) -> bool {
    spec.order().is_signal() || spec.flags.contains(flags::WRITE) && spec.only_key(args).is_none()
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::ArgumentBuffer;

    use super::*;

    /// Whether the last command of a pipeline runs at once. Each has the length of its key as slot.
    fn runs_at_once(pipeline: &[&str]) -> bool {
        let mut order = WriteOrder::default();
        pipeline.iter().all(|command| {
            let mut args = ArgumentBuffer::default();
            args.push(command.split(' ').map(str::as_bytes));
            let spec = Spec::of(args.all()).unwrap();
            let args = args.all();
            order.admit(spec, args, || {
                spec.keys_in(args).next().map(|(key, _)| Slot::from_index(key.len()))
            })
        })
    }

    #[test]
    fn signals_wait_for_writes_to_other_slots() {
        for signal in
            ["LPUSH bb 1", "XADD bb * a 1", "DEL bb", "MOVE bb 1", "PUBLISH a 1", "SPUBLISH a 1"]
        {
            assert!(!runs_at_once(&["SET a 1", signal]), "{signal}");
            assert!(runs_at_once(&["GET a", signal]), "{signal}");
        }
        assert!(runs_at_once(&["SET a 1", "LPUSH b 1", "LPUSH b 2", "SET cc 1", "GET ddd"]));
        assert!(!runs_at_once(&["SET a 1", "SET bb 1", "LPUSH bb 1"]));
    }

    #[test]
    fn fences_wait_for_earlier_commands_and_delay_later_ones() {
        let scripts = ["EVAL 1 0", "EVAL_RO 1 0", "EVAL 1 1 a", "EVALSHA 1 2 a a", "FCALL f 1 a"];
        let others = ["EXEC", "WATCH a", "DBSIZE", "KEYS *", "FLUSHALL"];
        for fence in scripts.into_iter().chain(others) {
            for other in ["SET a 1", "GET a", "GET bb", "PUBLISH a 1"] {
                assert!(!runs_at_once(&[other, fence]), "{other}, {fence}");
                assert!(!runs_at_once(&[fence, other]), "{fence}, {other}");
            }
            assert!(runs_at_once(&["PING", fence]), "{fence}");
        }
        assert!(runs_at_once(&["SET a 1", "PING"]));
    }

    #[test]
    fn everything_waits_for_a_conditional_write_to_another_slot() {
        for write in [
            "SET a 1 px 5 nx",
            "SET a 1 IFVERSION 7",
            "DELEX a IFEQ 1",
            "ZADD a CH NX 1 m",
            "HSETEX a EX 5 FNX FIELDS 1 f v",
            "PEXPIRE a 5 XX",
            "INCREX a UBOUND 5",
            "LPUSHX a 1",
        ] {
            assert!(!runs_at_once(&[write, "GET bb"]), "{write}");
        }
        assert!(runs_at_once(&["ZADD a 1 m", "EXPIRE a 5", "SET bb 1", "GET ccc"]));
        assert!(!runs_at_once(&["SETNX a 1", "GET a", "SET bb 1"]));
        assert!(runs_at_once(&["SET a nx", "GET bb"]) && runs_at_once(&["SET a 1 NX", "GET b"]));
    }
}
