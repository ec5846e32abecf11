//! `SWAPDB` in a cluster.
//!
//! A standalone node only swaps two entries of each engine's database map. In a cluster, an engine
//! also has replicas, whose groups commit at other times. So each primary exchanges its keys one by
//! one, as ordinary changes of a transaction.

use velodrome_commands::{Action, ExecContext, NO_DATABASE, Operation, Output};
use velodrome_engine::{Cursor, Item};
use velodrome_ids::{Slot, SlotRange};

use crate::cluster::replication::Unavailable;
use crate::limits::SCAN_STEP_ITEMS_MAX;
use crate::mail::batch::Request;
use crate::mail::step::{Op, Task};
use crate::request::step;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::shard::store::operations::Stop;
use crate::transaction::participant::Participant;
use crate::transaction::sweep::Swap;

const NO_MEMORY: &str =
    "OOM SWAPDB was rolled back: in a cluster, it needs free memory for the largest value";

impl Store {
    /// Continues to exchange the keys of two databases, for one time slice.
    pub(crate) fn swap_keys(
        &mut self,
        env: &mut Env,
        participant: &mut Participant,
        (op, dbs): (&Op, [i64; 2]),
        (ctx, progress): (&ExecContext, &mut Option<Box<Swap>>),
        wire: &impl Wire,
    ) -> Result<(), Stop> {
        let [Some(one), Some(other)] = dbs.map(|db| ctx.database(db)) else {
            return Err(Stop::Failed(NO_DATABASE.into()));
        };
        if one != other && progress.is_none() {
            self.consumers_mut().invalidate_for_swap(participant.journal_mut());
        }
        let mut swap = progress.take().unwrap_or_default();
        while one != other
            && let Some(key) = self.next_key(env, &mut swap, [one, other], ctx.now_ms)
        {
            self.swap_key(env, participant, op, (&key, [one, other]), ctx)?;
            if self.excess_of(participant).is_some() {
                // The caller rolls it back.
                break;
            }
            env.budget.check_time(wire.now_ns());
            if env.budget.slice_expired() {
                *progress = Some(swap);
                return Err(Stop::Paused);
            }
        }
        Ok(())
    }

    fn next_key(
        &mut self,
        env: &Env,
        swap: &mut Swap,
        dbs: [u8; 2],
        now_ms: u64,
    ) -> Option<Box<[u8]>> {
        while swap.keys.is_empty() {
            let has_keys = |slot| dbs.iter().any(|db| self.engine().slot_len(*db, slot) > 0);
            let next = SlotRange::new(swap.next_slot, Slot::END)
                .iter()
                .find(|slot| self.owns(env, *slot) && has_keys(*slot))?;
            swap.next_slot = next.next();
            for db in dbs {
                let mut cursor = Some(Cursor::at(next.index()));
                while let Some(from) = cursor.filter(|it| it.slot() == next.index()) {
                    let mut visit = |key: &[u8], _: &Item<'_>, _| {
                        swap.keys
                            .extend((env.routes.slots(db).of(key) == next).then(|| key.into()));
                    };
                    cursor =
                        self.engine_mut().scan(db, from, SCAN_STEP_ITEMS_MAX, now_ms, &mut visit);
                }
            }
        }
        swap.keys.pop_first()
    }

    fn swap_key(
        &mut self,
        env: &mut Env,
        participant: &mut Participant,
        op: &Op,
        (key, [one, other]): (&[u8], [u8; 2]),
        ctx: &ExecContext,
    ) -> Result<(), Stop> {
        let request = Request { slot: env.routes.slots(one).of(key), ..op.request };
        let op = Op { request, spec: None, task: Task::Run, ..*op };

        let mut apply = |db, action| {
            let operation = Operation::new(db, key, action);
            // Half a swap must not commit, so any failure aborts the transaction.
            match step::apply(env, (self, participant), (&op, &operation), (ctx, false)) {
                Ok(Ok(output)) => Ok(output),
                Err(Stop::Unavailable(unavailable)) => Err(Stop::Unavailable(unavailable)),
                Ok(Err(_)) | Err(_) => Err(Stop::Unavailable(Unavailable::Error(NO_MEMORY))),
            }
        };
        for (item, to) in
            [(apply(one, Action::FetchToMove)?, other), (apply(other, Action::FetchToMove)?, one)]
        {
            match item {
                Output::Item(Some(item)) => apply(to, Action::Put(item))?,
                _ => apply(to, Action::Remove)?,
            };
        }
        Ok(())
    }
}
