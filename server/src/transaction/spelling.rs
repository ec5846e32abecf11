//! Operations for another node, which are spelt as commands.

use velodrome_commands::{Output, WireOperation, WireReply};
use velodrome_protocol::command::flags;
use velodrome_transactions::Reply;

use crate::mail::batch::{BatchOp, OpKind, TransactionBatch};
use crate::mail::step::{Op, OpResult, Task, TransactionStep};
use crate::transaction::exchange::ExchangeHandle;

/// The typed operations of a round that have gone to other nodes.
#[derive(Debug, Default)]
pub(super) struct Spelling {
    /// How to read their replies, by their index in the round.
    decoders: Vec<(usize, WireReply)>,
}

impl Spelling {
    /// Spells a step's operations as commands.
    pub(super) fn spell(
        &mut self,
        exchange: &ExchangeHandle,
        step: TransactionStep,
    ) -> TransactionBatch {
        let TransactionStep { mut args, ops, .. } = step;
        let mut batch_ops = Vec::with_capacity(ops.len());
        for Op { mut request, spec, counts_lookups, task, .. } in ops {
            let part = request.ticket.part().expect("operations are numbered");
            // The reads that prepare a write are not the client's.
            request.caller.tracks &= spec.is_some_and(|it| it.flags.contains(flags::READONLY));
            let kind = match task {
                Task::Run => OpKind::Run,
                Task::CheckPrimary(epochs) => {
                    request.args = args.push([&b""[..]].into_iter());
                    OpKind::CheckPrimary(epochs)
                }
                Task::Apply(operation) => {
                    let (key, name) = (operation.key.to_vec(), spec.map_or("", |it| it.name));
                    request.caller.no_touch |= !operation.touches();
                    let slot = operation.slot.map(|slot| slot.number().to_le_bytes().to_vec());
                    let (wire, decoder) = operation.into_wire();
                    self.decoders.push((exchange.get().index_of(part), decoder));
                    let named = || [key, name.into()].into_iter().chain(slot).collect();
                    let (kind, words) = match wire {
                        WireOperation::Fetch => (OpKind::Fetch, named()),
                        WireOperation::Put(item) => (OpKind::Put(item), named()),
                        WireOperation::Remove => (OpKind::Remove, named()),
                        WireOperation::Command(words) => (OpKind::Run, words),
                        WireOperation::Trial(words) => (OpKind::Trial, words),
                    };
                    request.args = args.push(words.iter().map(Vec::as_slice));
                    kind
                }
                Task::FindReady { .. } => unreachable!("other nodes serve their own waiters"),
            };
            let kind = match kind {
                OpKind::Run if !counts_lookups => OpKind::RunUncounted,
                OpKind::Fetch if !counts_lookups => OpKind::FetchToMove,
                kind => kind,
            };
            batch_ops.push(BatchOp { request, kind });
        }
        TransactionBatch { unused: 0, args, ops: batch_ops }
    }

    /// Turns the replies to typed operations on other nodes into their outputs.
    pub(super) fn decode_replies(&mut self, exchange: &ExchangeHandle) {
        let mut exchange = exchange.get();
        for (index, decoder) in self.decoders.drain(..) {
            let output: Result<Output, _> = match exchange.take_result(index) {
                OpResult::Reply { bytes, value, .. } => {
                    let mut reply = Reply::default();
                    reply.extend(&bytes, value);
                    decoder.decode(reply.flatten())
                }
                OpResult::Output(output) => output,
                other => unreachable!("no other node sends {other:?}"),
            };
            exchange.put_back(index, OpResult::Output(output));
        }
    }
}
