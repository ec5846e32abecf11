//! The order of a pipeline in a cluster, where groups replicate and fail independently.
//!
//! Full program order would take a round trip for each command, so plain reads and writes stay
//! parallel. Three rules keep what clients rely on:
//!
//! - A *signal* runs after the connection's earlier writes are acknowledged. It is a command by
//!   which other clients learn that these are done: a push, `XADD`, `PUBLISH`, a delete, or any
//!   write to several keys.
//! - Whatever follows a conditional write, such as `SET NX`, runs after that is acknowledged.
//! - `EXEC`, a script or a command on several slots runs after all earlier commands, because its
//!   locks may take another way to a shard than they do.
//!
//! Commands on one slot are in order anyway, and do not wait for each other.

use velodrome_protocol::command::{Spec, flags};
use velodrome_protocol::resp::Args;

/// A connection's commands that may be without a reply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteOrder {
    uses_keys: bool,
    writes: Slots,
    conditional_writes: Slots,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Slots {
    #[default]
    None,
    One(u16),
    Several,
}

impl WriteOrder {
    /// Whether a command may run before the earlier ones have their replies; if so, it is recorded.
    /// `slot` is that of its keys, if they share one.
    pub(crate) fn admit(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        slot: impl Fn() -> Option<u16>,
    ) -> bool {
        let writes = spec.flags.contains(flags::WRITE);
        let uses_keys = writes || spec.flags.contains(flags::READONLY) || spec.name == "exec";
        let slots = slot().map_or(Slots::Several, Slots::One);
        if uses_keys && std::mem::replace(&mut self.uses_keys, true) && slots == Slots::Several {
            return false;
        }
        let overtakes =
            |earlier| earlier != Slots::None && (earlier != slots || slots == Slots::Several);
        if overtakes(self.conditional_writes) || overtakes(self.writes) && is_signal(spec, args) {
            return false;
        }
        if writes {
            self.writes = if overtakes(self.writes) { Slots::Several } else { slots };
            if is_conditional(spec, args) {
                self.conditional_writes = slots;
            }
        }
        true
    }
}

fn is_signal(spec: &Spec, args: Args<'_>) -> bool {
    match spec.name {
        "lpush" | "rpush" | "lpushx" | "rpushx" | "linsert" | "xadd" => true,
        "del" | "unlink" | "getdel" | "delex" | "delifeq" | "mcdelete" => true,
        "publish" | "spublish" => true,
        "set" | "mcset" => false,
        _ => spec.flags.contains(flags::WRITE) && spec.only_key(args).is_none(),
    }
}

fn is_conditional(spec: &Spec, args: Args<'_>) -> bool {
    let is_condition = |option: &[u8]| {
        [&b"NX"[..], b"XX", b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"]
            .iter()
            .any(|it| option.eq_ignore_ascii_case(it))
    };
    match spec.name {
        "set" => args.iter().skip(3).any(is_condition),
        name => matches!(name, "setnx" | "msetnx" | "hsetnx" | "renamenx"),
    }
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
            let (spec, args) = (Spec::of(args.all()).unwrap(), args.all());
            order.admit(spec, args, || spec.keys_in(args).next().map(|(key, _)| key.len() as u16))
        })
    }

    #[test]
    fn signals_wait_for_writes_to_other_slots() {
        for signal in ["LPUSH bb 1", "XADD bb * a 1", "DEL bb", "PUBLISH a 1"] {
            assert!(!runs_at_once(&["SET a 1", signal]), "{signal}");
            assert!(runs_at_once(&["GET a", signal]), "{signal}");
        }
        assert!(runs_at_once(&["SET a 1", "LPUSH b 1", "LPUSH b 2", "SET cc 1", "GET ddd"]));
        assert!(!runs_at_once(&["SET a 1", "SET bb 1", "LPUSH bb 1"]));
    }

    #[test]
    fn commands_on_several_slots_wait_for_reads_and_writes() {
        for command in ["EXEC", "EVAL 1 0", "EVAL_RO 1 0", "DBSIZE", "KEYS *", "FLUSHALL"] {
            assert!(!runs_at_once(&["SET a 1", command]), "{command}");
            assert!(!runs_at_once(&["GET a", command]), "{command}");
            assert!(runs_at_once(&["PING", command]), "{command}");
        }
        assert!(runs_at_once(&["SET a 1", "PING"]));
    }

    #[test]
    fn everything_waits_for_a_conditional_write_to_another_slot() {
        assert!(!runs_at_once(&["SET a 1 px 5 nx", "GET bb"]));
        assert!(!runs_at_once(&["SETNX a 1", "GET a", "SET bb 1"]));
        assert!(runs_at_once(&["SET a nx", "GET bb"]) && runs_at_once(&["SET a 1 NX", "GET b"]));
    }
}
