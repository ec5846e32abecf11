//! Random sampling of rows (members or hash fields): SPOP, SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.

use hashbrown::HashMap;
use velodrome_collections::{Kind, Row, View};
use velodrome_engine::Engine;

use super::row_at;
use crate::limits::ELEMENT_OVERHEAD_BYTES;
use crate::{CommandEffects, ExecContext, OverBudget};

/// Longest score in a reply.
const SCORE_LEN_MAX: usize = 24;
/// With this many draws for each row, an index of all rows is smaller than the reply, and faster than the tree.
const DRAWS_PER_INDEXED_ROW: u64 = 8;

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

    /// Maps a sample drawn from a subset of the rows to their actual positions.
    pub(super) fn map_positions(mut self, positions: &[u64]) -> Self {
        self.positions.iter_mut().for_each(|position| *position = positions[*position as usize]);
        self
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
