//! `SCAN` and `RM`: one page of the keys, from as many shards as it takes.

use std::ops::Range;

use velodrome_acl::permission::Context;
use velodrome_commands::{EachKey, Failure, SCAN_UNITS};
use velodrome_engine::{Cursor, SLOT_COUNT};
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{Command, Scan};
use velodrome_protocol::resp::{ArgumentBuffer, Elements, Encoded};
use velodrome_ring::colocation::Slots;
use velodrome_transactions::{Call, LockSet, Mode, Reply, Source, Transaction};

use crate::mail::batch::{NO_SLOT, Scope};
use crate::mail::step::Abort;
use crate::transaction::attempt::{Attempt, failure_of};
use crate::transaction::bulk;
use crate::transaction::exchange::View;
use crate::transaction::sweep::{CURSOR_MASK, slots_matching};

const KEY_DENIED: &str = "NOPERM this user may not delete all keys that match, so none was deleted";

/// The keys that a call has found.
#[derive(Debug, Default)]
struct Page {
    /// As bulk strings.
    keys: Vec<u8>,
    count: usize,
    /// What the shards have spent on it.
    units: usize,
    next: u64,
}

/// Adjacent slots of one shard.
#[derive(Clone, Copy, Debug)]
struct Run {
    from: Cursor,
    shard: ShardId,
    /// The slot after the last one.
    end: usize,
}

pub(super) async fn scan(
    attempt: &mut Attempt,
    call: &Call<'_>,
    options: &Scan<'_>,
    reply: &mut Reply,
) -> Result<(), Failure> {
    attempt.rounds.require(&LockSet::whole(Mode::Shared));
    let page = read_page(attempt, call, options).await?;
    let mut out = reply.encoder(attempt.proto());
    out.array(2);
    out.bulk_str(&page.next.to_string());
    out.array(page.count);
    out.encoded(&page.keys);
    Ok(())
}

/// `RM`: unlinks the page that `SCAN` would return.
pub(super) async fn remove(
    attempt: &mut Attempt,
    call: &Call<'_>,
    options: &Scan<'_>,
    reply: &mut Reply,
) -> Result<(), Failure> {
    attempt.rounds.require(&LockSet::whole(Mode::Exclusive));
    let page = read_page(attempt, call, options).await?;
    let keys = Elements { count: page.count, rest: &page.keys }.map(Encoded::bulk);
    let mut args = ArgumentBuffer::default();
    args.push([&b"UNLINK"[..]].into_iter().chain(keys));
    let mut deleted = 0;
    // Without keys it is no command.
    if let Ok(unlink) = Call::decode(args.all(), call.source)
        && let Command::Del { keys } = unlink.command
    {
        let db = attempt.origin.caller.db;
        let context = match call.source {
            Source::Client | Source::Blocked => Context::TopLevel,
            Source::Multi => Context::Exec,
            Source::Script => Context::Script,
        };
        // Key by key: different selectors of the user may allow them.
        let denial = attempt.user().and_then(|user| {
            let mut singles = ArgumentBuffer::default();
            keys.iter().find_map(|(key, _)| {
                let single = singles.push([&b"UNLINK"[..], key].into_iter());
                user.authorize(unlink.spec, singles.get(single), db, context).err()
            })
        });
        if let Some(mut denial) = denial {
            denial.command = call.spec.full_name;
            attempt.side_effects.record_denial(*denial);
            return Err(KEY_DENIED.into());
        }
        deleted = bulk::for_each(attempt, EachKey::Delete, keys).await?;
    }
    let mut out = reply.encoder(attempt.proto());
    out.array(2);
    out.bulk_str(&page.next.to_string());
    out.integer(deleted);
    Ok(())
}

/// Reads the keys in the order of their slots, so a cursor means the same on every node, and slots may move
/// between two pages. While a page is short, up to twice as many runs of slots are asked: as many as the rest of
/// the call's budget is likely to cover.
///
/// ```text
///   slots    │ run of shard 2 │ run of shard 0 │ run of shard 5 │ …
///   round 1  ├──── page ──────┤
///   round 2                   ├──── page ──────┼──── page ──┤   the next cursor
/// ```
async fn read_page(
    attempt: &mut Attempt,
    call: &Call<'_>,
    options: &Scan<'_>,
) -> Result<Page, Failure> {
    // It promises no snapshot, so even in a script it covers other nodes.
    let seen = (attempt.origin.caller.scope, &slots_matching(options.pattern, attempt.slots()));
    let is_filtered = options.pattern.is_some() || options.type_name.is_some();
    let units_max = if is_filtered { SCAN_UNITS } else { usize::MAX };
    let (mut page, mut asked) = (Page::default(), 0);
    let mut runs = runs_from(attempt.rounds.view(), Cursor(options.cursor & CURSOR_MASK), seen, 1);
    while let Some(last) = runs.last().copied() {
        let lacking = options.count.saturating_sub(page.count as u64).max(1);
        let parts = ask_runs(attempt, call, &runs, lacking).await?;
        let mut next = last.from;
        for (part, run) in parts.iter().zip(&runs) {
            next = page.add(Encoded(part), run, attempt.slots());
            if next != Cursor::at(run.end) {
                break;
            }
        }
        asked += runs.len();
        let affordable = units_max.saturating_sub(page.units) / (page.units / asked).max(1);
        runs = runs_from(attempt.rounds.view(), next, seen, affordable.clamp(1, 2 * runs.len()));
        if page.count as u64 >= options.count || next.slot() < last.end || page.units >= units_max {
            break;
        }
    }
    Ok(Page { next: runs.first().map_or(0, |run| run.from.0), ..page })
}

/// The next `width` runs of slots among those that a client sees, and that may have its keys.
fn runs_from(
    view: &View,
    from: Cursor,
    (scope, slots): (Scope, &Range<usize>),
    width: usize,
) -> Vec<Run> {
    let (mut runs, mut from) = (Vec::new(), from.max(Cursor::at(slots.start)));
    while runs.len() < width && from.slot() < slots.end {
        let (shard, end) = (
            view.routes.shard_of(Slot::from_index(from.slot())),
            view.routes.end_of_run(from.slot()),
        );
        if scope == Scope::Cluster || view.routes.within(scope, &view.shard).contains(&shard) {
            runs.push(Run { from, shard, end });
        }
        from = Cursor::at(end);
    }
    runs
}

/// Asks each run's shard for a page of up to `count` keys.
async fn ask_runs(
    attempt: &mut Attempt,
    call: &Call<'_>,
    runs: &[Run],
    count: u64,
) -> Result<Vec<Vec<u8>>, Failure> {
    if runs.iter().any(|run| !attempt.rounds.view().reaches(run.shard)) {
        return attempt.exchange.abort(Abort::Unserved).await;
    }
    for run in runs {
        let [from, count, slot] =
            [run.from.0, count, run.from.slot() as u64].map(|it| it.to_string());
        // If an option is given twice, the last one counts.
        let options = [b"COUNT", count.as_bytes(), b"SLOT", slot.as_bytes()];
        let words = [b"SCAN", from.as_bytes()].into_iter().chain(call.args.slice(2).iter());
        attempt.rounds.add_command((run.shard, NO_SLOT), attempt.origin, words.chain(options));
    }
    let pages = attempt.collect_replies().await;
    attempt.retry_if_unserved(&pages).await;
    let failure = pages.iter().find_map(|page| failure_of(page));
    failure.map_or(Ok(pages), Err)
}

impl Page {
    /// Appends the keys that a shard has found in its run, and returns where to go on.
    fn add(&mut self, part: Encoded<'_>, run: &Run, slots: Slots) -> Cursor {
        let mut part = part.elements();
        let cursor = part.next().and_then(|cursor| cursor.text().parse::<u64>().ok()).unwrap_or(0);
        let (cursor, end) = (Cursor(cursor & CURSOR_MASK), Cursor::at(run.end));
        let next = if cursor == Cursor(0) { end } else { cursor.min(end) };
        let keys = part.next().unwrap_or(Encoded(b"")).elements();
        if run.end == SLOT_COUNT || next < end {
            self.keys.extend_from_slice(keys.rest);
            self.count += keys.count;
        } else {
            // A shard with other routes may end its run at a later slot.
            for key in keys.filter(|key| slots.of(key.bulk()).index() < run.end) {
                self.keys.extend_from_slice(key.0);
                self.count += 1;
            }
        }
        // A malformed page must not make the scan endless.
        self.units += part.next().map_or(SCAN_UNITS, |units| units.integer() as usize);
        next
    }
}
