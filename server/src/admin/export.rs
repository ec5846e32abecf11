//! EXPORT: a shard's part in a point-in-time export, which `durability/before_images.rs` describes.

use velodrome_protocol::command::ExportCommand;
use velodrome_protocol::resp::Encoder;

use crate::durability::before_images::{Chunk, Epochs};
use crate::shard::Shard;

/// A shard's reply to CHANGES is a list of its name, whether it has more, and the next bytes of its images.
pub(super) fn export(shard: &mut Shard, command: ExportCommand, out: &mut Encoder<'_>) {
    let Shard { env, store, .. } = shard;
    let epochs: Epochs = store.replication().primary_epochs().collect();
    let serves_keys = !store.is_replicated() || !epochs.is_empty();
    let exports = &mut store.consumers_mut().exports;
    let now_ms = env.ctx.now_ms;
    match command {
        ExportCommand::Begin { id, only_names } => {
            if serves_keys {
                let bytes_max = env.client_budget.export_bytes_max();
                exports.begin(id, only_names, epochs, bytes_max, now_ms);
            }
            out.ok();
        }
        ExportCommand::Changes { id, round } => {
            let fetched = match serves_keys {
                true => exports.fetch((id, round), &epochs, now_ms),
                // If it had keys at the beginning, their new primary reports that.
                false => Ok(Chunk { bytes: Vec::new(), has_more: false }),
            };
            match fetched {
                Ok(Chunk { bytes, has_more }) => {
                    out.array(3);
                    out.bulk_str(&format!("{}/{}", env.node_state.node, env.id));
                    out.integer(has_more.into());
                    out.bulk(&bytes);
                }
                Err(text) => out.error(text),
            }
        }
        ExportCommand::End { id } => {
            exports.end(id);
            out.ok();
        }
    }
}
