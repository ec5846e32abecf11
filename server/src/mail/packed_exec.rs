//! An `EXEC` together with its commands, as one forwarded request.
//!
//! ```text
//!   EXEC  slot:u16 (core:u16 watched_slot:u16)…  (count:u32  argument × count)…
//! ```
//!
//! Numbers are little-endian, and all slots form one argument. A client's `EXEC` has no arguments, so it
//! cannot be mistaken for one.

use smallvec::SmallVec;
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{Args, ArgumentBuffer};

/// Packs a transaction for the shard of `slot`. `name` is `EXEC` as its client has spelt it.
pub(crate) fn pack<'a>(
    name: [u8; 4],
    slot: Slot,
    watched: impl Iterator<Item = (ShardId, Slot)>,
    commands: impl Iterator<Item = (&'static Spec, Args<'a>)>,
) -> ArgumentBuffer {
    let mut packed = ArgumentBuffer::default();
    let mut slots = SmallVec::<u8, 16>::inline(slot.number().to_le_bytes());
    watched.for_each(|(core, slot)| {
        slots.extend([core.number(), slot.number()].into_iter().flat_map(u16::to_le_bytes))
    });
    packed.push([&name[..], &slots].into_iter());
    for (_, args) in commands {
        packed.push([&(args.len() as u32).to_le_bytes()[..]].into_iter().chain(args.iter()));
    }
    packed
}

/// The row of `EXEC` and the slot, if this request is a packed transaction.
pub(crate) fn recognise(args: Args<'_>) -> Option<(&'static Spec, Slot)> {
    let slot = Slot::new(u16::from_le_bytes(*args.try_get(1)?.first_chunk()?));
    let spec = Spec::lookup(args).filter(|spec| spec.name == "exec")?;
    let mut slots = watched(args).map(|(_, slot)| slot).chain([slot]);
    slots.all(Slot::is_valid).then_some((spec, slot))
}

/// The slots of the watched keys, each with the receiver's shard that watches it.
pub(crate) fn watched(args: Args<'_>) -> impl Iterator<Item = (ShardId, Slot)> {
    let pairs = args.try_get(1).and_then(|it| it.get(2..)).unwrap_or_default().as_chunks().0;
    pairs.iter().map(|&[a, b, c, d]| {
        (ShardId::new(u16::from_le_bytes([a, b])), Slot::new(u16::from_le_bytes([c, d])))
    })
}

/// Visits the commands. `None` if they are malformed, or this release lacks one.
pub(crate) fn unpack(args: Args<'_>, mut visit: impl FnMut(&'static Spec, Args<'_>)) -> Option<()> {
    let mut at = 2;
    while let Some(count) = args.try_get(at) {
        let end = at + 1 + u32::from_le_bytes(count.try_into().ok()?) as usize;
        let command = (at + 1 < end && end <= args.len()).then(|| args.range(at + 1..end))?;
        visit(Spec::lookup_valid(command)?, command);
        at = end;
    }
    Some(())
}

/// The arguments that a forwarded request is decoded from: all, but for a packed `EXEC`.
#[inline]
pub(crate) fn command_of<'a>(spec: &Spec, args: Args<'a>) -> Args<'a> {
    if spec.routes_by_key || spec.name != "exec" { args } else { args.range(0..1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> ArgumentBuffer {
        let mut buffer = ArgumentBuffer::default();
        buffer.push(text.split(' ').map(str::as_bytes));
        buffer
    }

    #[test]
    fn commands_round_trip_and_a_part_of_one_is_refused() {
        let sent = ["SET a 1", "INCR b"].map(words);
        let packed = pack(
            *b"exec",
            Slot::new(7),
            [(ShardId::new(1), Slot::new(300))].into_iter(),
            sent.iter().map(|it| (Spec::of(it.all()).unwrap(), it.all())),
        );
        assert_eq!(
            recognise(packed.all()).map(|(spec, slot)| (spec.name, slot)),
            Some(("exec", Slot::new(7)))
        );
        assert!(watched(packed.all()).eq([(ShardId::new(1), Slot::new(300))]));
        let mut found = Vec::new();
        unpack(packed.all(), |spec, args| found.push((spec.name, args.len(), args.get(1)[0])))
            .unwrap();
        assert_eq!(found, [("set", 3, b'a'), ("incr", 2, b'b')]);
        for len in [3, 4, 5, 7, 8] {
            assert_eq!(unpack(packed.all().range(0..len), |_, _| {}), None, "{len}");
        }
        for other in ["EXEC", "EXEC x", "EXEC zz", "EXEC 0000zz", "GET ab"] {
            assert!(recognise(words(other).all()).is_none(), "{other}");
        }
    }
}
