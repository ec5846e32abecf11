//! SORT when it reads or writes keys of several shards.
//!
//! ```text
//! fetch the collection → read what BY names → read what GET names → answer, or store the list
//! ```
//!
//! Only the elements tell which keys these are, so all slots of the node are held.

use velodrome_data::{self as data, Lookup, SortState};
use velodrome_protocol::command::{Command, Keys, Sort};
use velodrome_protocol::resp::{Args, Encoded};

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::Caller;
use crate::request::rounds::Next;
use crate::shard::Shard;
use crate::transaction::combine::{Combine, Step, encoded};
use crate::transaction::gather::Gather;
use crate::transaction::planner::{Arranging, Place, Planner, Then};

const SPREAD: &str =
    "ERR SORT: BY and GET name keys of several nodes: give them the hash tag of the sorted key";

impl Shard {
    /// The shard that has all keys of a command, if there is one.
    pub(crate) fn only_shard_for(&self, command: &Command<'_>, keys: Keys<'_>) -> Option<u16> {
        let only = self.only_shard_of(keys)?;
        let is_whole = self.routes.all_shards().len() == 1 || !self.sorts_by_others(command);
        is_whole.then_some(only)
    }

    /// Whether a command reads keys that it does not name, and that other shards may have.
    pub(crate) fn sorts_by_others(&self, command: &Command<'_>) -> bool {
        let Command::Sort { keys, sort } = command else { return false };
        data::sort_reads_other_slots(sort, velodrome_ring::slot(keys.key(keys.len() - 1)))
    }

    pub(super) fn plan_sort(
        &self,
        caller: Caller,
        command: &Command<'_>,
        (args, keys): (Args<'_>, Keys<'_>),
        planner: &mut Planner,
    ) -> Option<Then> {
        if self.sorts_by_others(command) {
            if self.routes.all_shards().len() > self.routes.local_shards().len() {
                planner.step(Step::Known(encoded(caller.proto, |out| out.error(SPREAD))));
                return None;
            }
            self.routes.local_shards().iter().for_each(|shard| planner.touch_all(*shard));
        }
        let places: Vec<Place> =
            keys.iter().map(|(key, _)| self.place_of(caller, key.to_vec())).collect();
        planner.touch(places[0].shard, places[0].slot);
        planner.fetch(places.last()?);
        let request = ArgumentBuffer::of(args);
        Some(Then::Sort(Box::new(Arranging { request, places, sorting: None })))
    }

    pub(super) fn place_of(&self, caller: Caller, key: Vec<u8>) -> Place {
        let slot = velodrome_ring::slot(&key);
        Place { shard: self.routes.core(slot), slot, caller, key }
    }

    /// What follows a round of SORT.
    pub(super) fn next_sort(&self, arranging: Arranging, gather: &mut Gather) -> Next {
        self.advance_sort(arranging, gather)
            .unwrap_or_else(|text| Next::Answer(encoded(gather.proto, |out| out.error(&text))))
    }

    fn advance_sort(&self, mut arranging: Arranging, gather: &mut Gather) -> Result<Next, String> {
        let fetched = gather.fetched.pop().map(|(_, item)| item);
        let mut sorting = arranging.sorting.take();
        // One at a time, because a large value is copied here.
        for part in 0..gather.work.part_count {
            let parts = gather.parts(part, 1);
            let answer = Encoded(&parts[0]);
            // Keys of other types count as missing.
            if answer.is_error() && !answer.0.starts_with(b"-WRONGTYPE") {
                return Ok(Next::Answer(answer.0.to_vec()));
            }
            if let Some(sorting) = &mut sorting {
                let is_found = answer.0.starts_with(b"$") && !answer.0.starts_with(b"$-");
                sorting.receive(is_found.then(|| answer.bulk()))?;
            }
        }
        let mut sorting = match sorting {
            Some(sorting) => sorting,
            None => {
                let seed = self.engine.collection_seed();
                SortState::from_fetched(&sort_of(&arranging), fetched.as_ref(), seed, &self.ctx)?
            }
        };
        let (lookups, mut planner) = (sorting.advance()?, Planner::new(gather.id));
        if lookups.is_empty() {
            return Ok(self.end_sort(&sorting, &arranging, planner));
        }
        for Lookup { key, field } in lookups {
            let place = self.place_of(arranging.places[0].caller, key);
            match field {
                Some(field) => planner.run_with(&place, b"HGET", &[&field]),
                None => planner.run(&place, b"GET"),
            }
        }
        arranging.sorting = Some(sorting);
        Ok(Next::Round(planner, Some(Then::Sort(Box::new(arranging)))))
    }

    fn end_sort(&self, sorting: &SortState, arranging: &Arranging, mut planner: Planner) -> Next {
        let target = &arranging.places[0];
        if !sort_of(arranging).stores {
            return Next::Answer(encoded(target.caller.proto, |out| sorting.write(out)));
        }
        let (list, len) = sorting.to_list(&self.ctx);
        match len {
            0 => planner.run(target, b"DEL"),
            _ => planner.put(target, list, b"sort"),
        }
        planner.reply(Combine::Number(len));
        Next::Round(planner, None)
    }
}

fn sort_of(arranging: &Arranging) -> Sort<'_> {
    let Ok(Command::Sort { sort, .. }) = Command::decode(arranging.request.all()) else {
        unreachable!("decoded before")
    };
    sort
}
