//! Queue and execution time on this shard, for clients that have sent CLIENT COST ON.

use std::collections::VecDeque;

/// Maximum clients tracked. Few enable it at the same time.
const CLIENTS_MAX: usize = 64;

/// The cost of one client's commands since it last read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    client: u64,
    /// Queue time of the first command or fragment.
    pub queued_ns: u64,
    /// Total execution time.
    pub executed_ns: u64,
}

/// The costs of the most recent such clients.
#[derive(Debug, Default)]
pub struct Costs(VecDeque<Cost>);

impl Costs {
    /// Adds a command, or the part of it that ran here.
    pub fn add(&mut self, client: u64, queued_ns: u64, executed_ns: u64) {
        if let Some(cost) = self.0.iter_mut().find(|cost| cost.client == client) {
            cost.executed_ns += executed_ns;
            return;
        }
        self.0.truncate(CLIENTS_MAX - 1);
        self.0.push_front(Cost { client, queued_ns, executed_ns });
    }

    /// Takes what the client's commands have cost since the last call.
    pub fn take(&mut self, client: u64) -> Option<Cost> {
        let at = self.0.iter().position(|cost| cost.client == client)?;
        self.0.remove(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_accumulate_until_the_client_reads_them() {
        let mut costs = Costs::default();
        costs.add(7, 100, 20);
        costs.add(7, 300, 30);
        assert_eq!(costs.take(7), Some(Cost { client: 7, queued_ns: 100, executed_ns: 50 }));
        assert_eq!(costs.take(7), None);
        (0..2 * CLIENTS_MAX as u64).for_each(|client| costs.add(client, 0, 1));
        assert_eq!((costs.0.len(), costs.take(0)), (CLIENTS_MAX, None));
    }
}
