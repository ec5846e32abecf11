//! MGET, MSET, DEL and their relatives, if their keys are on several shards or too many for one step.
//!
//! Each shard gets its keys in pieces, and a piece is the same command with fewer keys. In a cluster every key is a
//! piece of its own, because one may be refused while others are served.

use velodrome_data as data;
use velodrome_data::limits::LCS_LEN_BYTES_MAX;
use velodrome_engine::Stats;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, Keys};
use velodrome_protocol::resp::Encoder;

use crate::limits::{KEYS_PER_OP_MAX, VALUE_BYTES_PER_OP_MAX};
use crate::mail::batch::Caller;
use crate::shard::Shard;
use crate::transaction::combine::{Combine, Step};
use crate::transaction::planner::Planner;

/// A plan reserves one command name for this many words. Few pieces are shorter than that.
const NAMED_EVERY: usize = 16;

impl Shard {
    /// Whether a command that one shard could run would decompress so much that it must be spread
    /// over turns. A command that is refused because of its length is not spread.
    pub(crate) fn unpacks_much(
        &mut self,
        db: u8,
        command: &Command<'_>,
        keys: Keys<'_>,
        core: u16,
    ) -> bool {
        let (packed_items, packed_raw_bytes) = self.engine.compressed();
        if packed_items == 0 || !matches!(command, Command::MGet { .. }) {
            return false;
        }
        let (unpacked, all) = if core == self.id {
            data::value_lengths(&mut self.engine, &keys, db, self.ctx.now_ms)
        } else {
            // Assumes that the values on other shards are like this shard's.
            let len = keys.len() * (packed_raw_bytes / packed_items) as usize;
            (len, len)
        };
        unpacked > VALUE_BYTES_PER_OP_MAX && self.ctx.result_limit.budget().check(all).is_ok()
    }

    /// Whether the values of these own keys are too long for one piece. Read one by one, a large value is not copied.
    pub(super) fn are_long(&mut self, db: u8, keys: &Keys<'_>) -> bool {
        let Stats { live_bytes, items, .. } = self.engine.stats();
        let usual_bytes = (live_bytes / items.max(1)) as usize * keys.len();
        (data::has_long_values(&self.engine) || usual_bytes > VALUE_BYTES_PER_OP_MAX)
            && data::value_lengths(&mut self.engine, keys, db, self.ctx.now_ms).1
                > VALUE_BYTES_PER_OP_MAX
    }

    /// Adds the pieces for these keys and the step that combines them.
    pub(crate) fn plan_keys(
        &self,
        caller: Caller,
        command: &Command<'_>,
        keys: Keys<'_>,
        planner: &mut Planner,
    ) {
        let mut refusal = Vec::new();
        let mut out = Encoder::new(&mut refusal, caller.proto);
        if data::reject_oversized_pairs(&self.engine, command, &mut out) {
            return planner.step(Step::Known(refusal));
        }
        let has_options = matches!(command, Command::MSetEx { .. } | Command::Lcs { .. });
        if has_options || self.replication.is_enabled() {
            return self.plan_each(caller, command, keys, planner);
        }
        let Some(shares) = self.deal(keys, planner) else {
            return self.plan_each(caller, command, keys, planner);
        };
        let (name, how): (&[u8], Combine) = match command {
            Command::MGet { .. } => return plan_values(caller, keys, &shares, planner),
            Command::MSet { .. } => (b"MSET", Combine::Ok),
            _ => (name_of_count(command), Combine::Sum),
        };
        let mut count = 0;
        for (shard, indices) in pieces(keys, &shares) {
            let words = |index: &u32| {
                let index = *index as usize;
                // MSETNX first asks which of its keys exist. That piece must not get the values.
                let value = keys.value(index).filter(|_| name == b"MSET");
                [keys.key(index)].into_iter().chain(value)
            };
            let args = [name].into_iter().chain(indices.iter().flat_map(words));
            planner.piece(shard, velodrome_ring::slot(keys.key(indices[0] as usize)), caller, args);
            count += 1;
        }
        planner.step_of_last(count, how);
    }

    /// Adds the slots of the keys, and returns the indices of each shard's keys. `None` if another node has one.
    fn deal(&self, keys: Keys<'_>, planner: &mut Planner) -> Option<Vec<Vec<u32>>> {
        let shard_count = self.node_state.shard_count();
        let (mut shares, mut sizes) = (vec![Vec::new(); shard_count], vec![(0, 0); shard_count]);
        for (index, (key, value)) in (0..).zip(keys.iter()) {
            let slot = velodrome_ring::slot(key);
            let shard = self.routes.core(slot);
            shares.get_mut(usize::from(shard))?.push(index);
            planner.touch(shard, slot);
            let (words, bytes) = &mut sizes[usize::from(shard)];
            *words += 1 + usize::from(value.is_some());
            *bytes += key.len() + value.map_or(0, <[u8]>::len);
        }
        for (shard, (words, bytes)) in (0..).zip(sizes).filter(|(_, (words, _))| *words > 0) {
            // Each piece begins with the command's name.
            let names = 1 + words / NAMED_EVERY;
            planner.reserve(shard, words + names, bytes + names * "EXISTS".len());
        }
        Some(shares)
    }

    /// Adds one piece for each key.
    fn plan_each(
        &self,
        caller: Caller,
        command: &Command<'_>,
        keys: Keys<'_>,
        planner: &mut Planner,
    ) {
        // Words behind the key and its value.
        let (mut options, mut number): ([&[u8]; 2], _) = ([b"", b""], String::new());
        let (name, how): (&[u8], Combine) = match command {
            Command::MGet { .. } => (b"MGET", Combine::Values((0..keys.len() as u32).collect())),
            Command::MSet { .. } => (b"SET", Combine::Ok),
            Command::MSetEx { expiry, .. } => {
                let (word, time) = expiry.to_set_option();
                number = time.map_or(number, |time| time.to_string());
                options = [word.as_bytes(), number.as_bytes()];
                (b"SET", Combine::Number(1))
            }
            // One byte more than the limit shows that the value is too long.
            Command::Lcs { lcs, .. } => {
                number = LCS_LEN_BYTES_MAX.to_string();
                options = [b"0", number.as_bytes()];
                (b"GETRANGE", Combine::Lcs(*lcs))
            }
            _ => (name_of_count(command), Combine::Sum),
        };
        for (key, value) in keys.iter() {
            let slot = velodrome_ring::slot(key);
            let core = self.routes.core(slot);
            let value = value.filter(|_| name == b"SET");
            let options = options.into_iter().filter(|word| !word.is_empty());
            let args = [name, key].into_iter().chain(value).chain(options);
            planner.piece(core, slot, caller, args);
        }
        planner.step_of_last(keys.len() as u32, how);
    }
}

fn name_of_count(command: &Command<'_>) -> &'static [u8] {
    match command {
        Command::Del { .. } => b"DEL",
        Command::Exists { .. } => b"EXISTS",
        Command::Touch { .. } => b"TOUCH",
        _ => unreachable!("no other command has keys on several shards"),
    }
}

/// Adds the pieces of an MGET. Each key is a part, so that the values can be put back into the order of the request.
fn plan_values(caller: Caller, keys: Keys<'_>, shares: &[Vec<u32>], planner: &mut Planner) {
    for (shard, indices) in pieces(keys, shares) {
        let slot = velodrome_ring::slot(keys.key(indices[0] as usize));
        planner.values(shard, slot, caller, indices.iter().map(|index| keys.key(*index as usize)));
    }
    let mut order = vec![0; keys.len()];
    for (part, index) in (0..).zip(shares.iter().flatten()) {
        order[*index as usize] = part;
    }
    planner.step_of_last(keys.len() as u32, Combine::Values(order));
}

/// Cuts each shard's keys into pieces that take about as long as one another. A long value is the first of its piece,
/// where the shard looks for what it must make room for.
fn pieces<'s>(keys: Keys<'s>, shares: &'s [Vec<u32>]) -> impl Iterator<Item = (u16, &'s [u32])> {
    (0..).zip(shares).flat_map(move |(shard, indices)| {
        let mut rest = &indices[..];
        std::iter::from_fn(move || {
            let mut bytes = 0;
            let fit = rest.iter().take(KEYS_PER_OP_MAX).take_while(|index| {
                bytes += keys.value(**index as usize).map_or(0, <[u8]>::len);
                bytes <= HEAVY_VALUE_BYTES
            });
            let count = fit.count().max(1);
            Some((shard, rest.split_off(..count)?))
        })
    })
}
