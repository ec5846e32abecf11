//! Tests that slots can move while clients work: every request still gets exactly one reply.

use super::model_client::{ModelClient, Workload};
use super::node::{Node, SimConfig};
use super::seeds::each_seed;

#[test]
fn slot_table_swap_under_load_loses_no_reply() {
    each_seed("tables", 60, |seed| {
        let kills = [0, 30][seed as usize % 2];
        let weight = [1, 8192][seed as usize / 2 % 2];
        let sim_config =
            SimConfig { route_swaps: 150, kills, unread_weight: weight, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        let workload = Workload { requests: 60, pipeline_max: 12, shared: true, padding: 0 };
        for name in 0..5 {
            node.connect(ModelClient::new(name, sim_config.shards, workload));
        }
        node.run();
    });
}
