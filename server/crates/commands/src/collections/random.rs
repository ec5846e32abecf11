//! Random sampling of rows (members or hash fields): SPOP, SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.

use hashbrown::HashMap;
use velodrome_collections::{Kind, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::resp::Encoder;

use super::{bulk_or_null, look_up_for_read, look_up_for_write, row_at};
use crate::limits::ELEMENT_OVERHEAD_BYTES;
use crate::{CommandEffects, ExecContext, Failure, OverBudget};

/// Longest score in a reply.
const SCORE_LEN_MAX: usize = 24;
/// With this many draws for each row, an index of all rows is smaller than the reply, and faster than the tree.
const DRAWS_PER_INDEXED_ROW: u64 = 8;

/// SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.
pub(super) fn run(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    (kind, count, with_values): (Kind, Option<i64>, bool),
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let found = look_up_for_read(engine, key, kind, ctx)?;
    let view = found.view();
    let (len, has_expired) = (view.len(), view.hidden() > 0);
    let ranks = if has_expired { unexpired_ranks(engine, key, ctx) } else { None };
    let len = ranks.as_ref().map_or(len, |ranks| ranks.len() as u64);
    let mut sample = Sample::draw(engine, len, count.unwrap_or(1), ctx)?;
    if let Some(ranks) = ranks {
        sample.positions.iter_mut().for_each(|position| *position = ranks[*position as usize]);
    }
    let found = look_up_for_write(engine, key, kind, ctx)?;
    let mut rows = sample.rows(found.view(), with_values, ctx)?;
    if count.is_none() {
        bulk_or_null(rows.next().map(|row| row.name), out);
        return Ok(());
    }
    out.pairs(rows.len(), with_values);
    for row in rows {
        out.pair(with_values);
        out.bulk(row.name);
        match kind {
            _ if !with_values => {}
            Kind::Sorted => out.double(row.score),
            _ => out.bulk(row.value),
        }
    }
    Ok(())
}

/// The ranks of a hash's live fields, if expired ones remain that cannot be removed right now;
/// otherwise `None`.
#[cold]
fn unexpired_ranks(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
) -> Option<Vec<u64>> {
    engine.expire_fields(key, ctx.now_ms);
    let found = look_up_for_write(engine, key, Kind::Hash, ctx).ok()?;
    let hash = found.view();
    (hash.hidden() > 0).then(|| hash.visible_ranks())
}

/// The positions of random rows.
pub(super) struct Sample {
    positions: Vec<u64>,
    may_repeat: bool,
}

impl Sample {
    /// Draws up to `count` distinct positions out of `len` rows, or exactly `-count`, which may
    /// repeat.
    pub(super) fn draw(
        engine: &mut Engine<impl CommandEffects>,
        len: u64,
        count: i64,
        ctx: &ExecContext,
    ) -> Result<Self, OverBudget> {
        let sample_len = count.unsigned_abs();
        let positions = match () {
            () if len == 0 => Vec::new(),
            () if count < 0 => {
                ctx.result_limit.budget().charge_each(sample_len, ELEMENT_OVERHEAD_BYTES)?;
                (0..sample_len).map(|_| engine.random_below(len)).collect()
            }
            () if sample_len >= len => (0..len).collect(),
            () => {
                // A Fisher-Yates shuffle that stores only the positions that it has swapped.
                let mut swapped = HashMap::with_capacity(sample_len as usize);
                let draw = |at: u64| {
                    let position = at + engine.random_below(len - at);
                    let found = swapped.get(&position).copied().unwrap_or(position);
                    let last = swapped.get(&at).copied().unwrap_or(at);
                    swapped.insert(position, last);
                    found
                };
                (0..sample_len).map(draw).collect()
            }
        };
        Ok(Self { positions, may_repeat: count < -1 })
    }

    /// The sampled rows, if their names and, `with_values`, their values or scores fit into the
    /// budget.
    pub(super) fn rows<'a>(
        self,
        view: View<'a>,
        with_values: bool,
        ctx: &ExecContext,
    ) -> Result<impl ExactSizeIterator<Item = Row<'a>> + use<'a>, OverBudget> {
        let is_dense = self.positions.len() as u64 / DRAWS_PER_INDEXED_ROW > view.len();
        let index: Vec<Row<'a>> =
            if is_dense && view.hidden() == 0 { view.rows().collect() } else { Vec::new() };
        let row = move |position: u64| match index.get(position as usize) {
            Some(row) => *row,
            None => row_at(&view, position),
        };
        if self.may_repeat {
            let lens = self.positions.iter().map(|position| row(*position)).flat_map(|row| {
                let value =
                    if view.kind() == Kind::Sorted { SCORE_LEN_MAX } else { row.value.len() };
                [row.name.len()].into_iter().chain(with_values.then_some(value))
            });
            ctx.result_limit.budget().charge_elements(lens)?;
        }
        Ok(self.positions.into_iter().map(row))
    }
}
