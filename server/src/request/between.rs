//! Commands on collections of several shards: SUNIONSTORE, LMOVE, LMPOP and their relatives.
//!
//! ```text
//! SINTER, ZUNIONSTORE …  fetch the sets → answer, or store the result
//! PFCOUNT, PFMERGE       fetch the values → answer, or store them as one
//! ZRANGESTORE, GEOSEARCHSTORE  fetch the sorted set → store the range
//! LMOVE, SMOVE           look at both → add it there → take it away here
//! LMPOP, ZMPOP           how long are they? → take from the first that has any
//! ```
//!
//! The slots are held until the last round. Nothing is taken away before it has found room.

use velodrome_data::{self as data, ItemTransfer, KeyCounts};
use velodrome_protocol::command::{Command, End, Keys};
use velodrome_protocol::resp::{Args, Encoded};

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::Caller;
use crate::request::rounds::Next;
use crate::shard::Shard;
use crate::transaction::combine::{Combine, encoded};
use crate::transaction::gather::Gather;
use crate::transaction::planner::{Between, Place, Planner, Then};

impl Shard {
    /// Plans the first round of such a command; `None` if it is another one.
    pub(super) fn plan_between(
        &self,
        caller: Caller,
        command: &Command<'_>,
        args: Args<'_>,
        keys: Keys<'_>,
        planner: &mut Planner,
    ) -> Option<Then> {
        let place = |key: &[u8]| {
            let slot = velodrome_ring::slot(key);
            Place { shard: self.routes.core(slot), slot, caller, key: key.to_vec() }
        };
        let places: Vec<Place> = keys.iter().map(|(key, _)| place(key)).collect();
        let fetch_once = |first: usize, planner: &mut Planner| {
            let sources = KeyCounts::of(keys.iter().skip(first).map(|(key, _)| key));
            sources.distinct().iter().for_each(|(key, _)| planner.fetch(&place(key)));
        };
        match command {
            Command::Merge(merge) => {
                let stores = usize::from(merge.stores);
                places[..stores].iter().for_each(|to| planner.touch(to.shard, to.slot));
                fetch_once(stores, planner);
            }
            Command::PfCountOrMerge { .. } => fetch_once(0, planner),
            Command::RangeStore { .. } | Command::GeoSearchStore { .. } => {
                planner.touch(places[0].shard, places[0].slot);
                planner.fetch(&places[1]);
            }
            Command::ListMove { from, .. } => {
                let index = if *from == End::First { b"0" } else { &b"-1"[..] };
                planner.run_with(&places[0], b"LINDEX", &[index]);
                planner.run(&places[1], b"LLEN");
            }
            Command::SetMove { member, .. } => {
                planner.run(&places[0], b"SCARD");
                planner.run_with(&places[0], b"SISMEMBER", &[member]);
                planner.run(&places[1], b"SCARD");
            }
            Command::MultiPop { sorted, .. } => {
                let len: &[u8] = if *sorted { b"ZCARD" } else { b"LLEN" };
                places.iter().for_each(|place| planner.run(place, len));
            }
            _ => return None,
        }
        let request = ArgumentBuffer::of(args);
        Some(Then::Between(Box::new(Between { request, places, taken: None })))
    }

    /// What follows a round of such a command.
    pub(super) fn next_between(&self, mut between: Between, gather: &mut Gather) -> Next {
        let (proto, mut planner) = (gather.proto, Planner::new(gather.id));
        let fetched = std::mem::take(&mut gather.fetched);
        let parts = gather.parts(0, gather.work.part_count);
        let answers: Vec<Encoded<'_>> = parts.iter().map(|part| Encoded(part)).collect();
        if let Some(taken) = between.taken.take() {
            // The element has found room at its new place.
            if let Some(error) = answers.iter().find(|answer| answer.is_error()) {
                return Next::Answer(error.0.to_vec());
            }
            let rest: Vec<&[u8]> = taken.iter().skip(1).map(Vec::as_slice).collect();
            planner.run_with(&between.places[0], &taken[0], &rest);
            planner.reply(Combine::Same);
            return Next::Round(planner, None);
        }
        let Between { request, places, .. } = &between;
        let Ok(command) = Command::decode(request.all()) else { unreachable!("decoded before") };
        let name = request.all().get(0).to_ascii_lowercase();
        let seed = self.engine.collection_seed();
        let failed = answers.iter().find(|answer| answer.is_error());
        match command {
            Command::Merge(_)
            | Command::RangeStore { .. }
            | Command::GeoSearchStore { .. }
            | Command::PfCountOrMerge { .. } => {
                if let Some(error) = failed {
                    return Next::Answer(error.0.to_vec());
                }
                let mut sources: Vec<Option<ItemTransfer>> = answers.iter().map(|_| None).collect();
                for (part, item) in fetched {
                    sources[part as usize] = Some(item);
                }
                if let Command::PfCountOrMerge { stores, .. } = command {
                    let mut made = None;
                    let answer = encoded(proto, |out| {
                        made = data::hyperloglog_fetched(sources, stores, &self.ctx, out);
                    });
                    let Some(item) = made else { return Next::Answer(answer) };
                    planner.put(&places[0], item, &name);
                    planner.reply(Combine::Ok);
                    return Next::Round(planner, None);
                }
                let mut made = None;
                let answer = encoded(proto, |out| {
                    made = match &command {
                        Command::RangeStore { range, .. } => data::range_store_fetched(
                            range,
                            sources[0].as_ref(),
                            seed,
                            &self.ctx,
                            out,
                        ),
                        Command::GeoSearchStore { search, distances, .. } => {
                            data::geo_search_store_fetched(
                                (search, *distances),
                                sources[0].as_ref(),
                                seed,
                                &self.ctx,
                                out,
                            )
                        }
                        Command::Merge(merge) => {
                            data::merge_fetched(merge, &sources, seed, &self.ctx, out)
                        }
                        _ => None,
                    };
                });
                let Some((item, count)) = made else { return Next::Answer(answer) };
                match count {
                    0 => planner.run(&places[0], b"DEL"),
                    _ => planner.put(&places[0], item, &name),
                }
                planner.reply(Combine::Number(count));
                Next::Round(planner, None)
            }
            Command::ListMove { from, to, .. } => {
                let element = match answers[0] {
                    error if error.is_error() => return Next::Answer(error.0.to_vec()),
                    found if found.0.starts_with(b"$-") || found.0.starts_with(b"_") => {
                        return Next::Answer(found.0.to_vec());
                    }
                    found => found.bulk().to_vec(),
                };
                if let Some(error) = failed {
                    return Next::Answer(error.0.to_vec());
                }
                let push: &[u8] = if to == End::First { b"LPUSH" } else { b"RPUSH" };
                planner.run_with(&places[1], push, &[&element]);
                let pop: &[u8] = if from == End::First { b"LPOP" } else { b"RPOP" };
                between.taken = Some(vec![pop.to_vec()]);
                Next::Round(planner, Some(Then::Between(Box::new(between))))
            }
            Command::SetMove { member, .. } => {
                // What the target is matters only if there is a source.
                let is_missing = !answers[0].is_error() && answers[0].integer() == 0;
                if let Some(error) = failed.filter(|_| !is_missing) {
                    return Next::Answer(error.0.to_vec());
                }
                if is_missing || answers[1].integer() == 0 {
                    return Next::Answer(encoded(proto, |out| out.integer(0)));
                }
                planner.run_with(&places[1], b"SADD", &[member]);
                between.taken = Some(vec![b"SREM".to_vec(), member.to_vec()]);
                Next::Round(planner, Some(Then::Between(Box::new(between))))
            }
            Command::MultiPop { end, count, sorted, block_ms: wait_ms, .. } => {
                let first = answers.iter().position(|it| it.is_error() || it.integer() > 0);
                let Some(first) = first else {
                    return Next::Answer(encoded(proto, |out| out.null_array()));
                };
                if answers[first].is_error() {
                    return Next::Answer(answers[first].0.to_vec());
                }
                let end: &[u8] = match (sorted, end) {
                    (false, End::First) => b"LEFT",
                    (false, End::Last) => b"RIGHT",
                    (true, End::First) => b"MIN",
                    (true, End::Last) => b"MAX",
                };
                let place = &places[first];
                let number = count.map(|count| count.to_string());
                let mut words: Vec<&[u8]> = vec![&name];
                match &number {
                    // BLPOP and its relatives, which do not wait here.
                    None => words.extend([&place.key, &b"0"[..]]),
                    Some(count) => {
                        words.extend(wait_ms.map(|_| &b"0"[..]));
                        words.extend([b"1", &place.key[..], end, b"COUNT", count.as_bytes()]);
                    }
                }
                planner.piece(place.shard, place.slot, place.caller, words.into_iter());
                planner.reply(Combine::Same);
                Next::Round(planner, None)
            }
            _ => unreachable!("no other command is planned here"),
        }
    }
}
