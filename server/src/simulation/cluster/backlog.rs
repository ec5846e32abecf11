//! Replicas that catch up from the primary's backlog.

use super::separate_logs::with_separate_logs;
use super::shared_log::{changes, cluster};
use crate::limits::LINK_SILENCE_MS_MAX;

/// The stall outlasts its links, so what they had buffered is lost.
#[test]
fn a_replica_that_stalls_under_load_needs_no_resynchronisation() {
    for (seed, shards) in (0..).zip([1, 3, 1, 3]) {
        let (mut sim, primary) = if seed < 2 { with_separate_logs } else { cluster }(seed, shards);
        let client = sim.connect_to(primary);
        let stalled = (primary + 1) % 3;
        let resumes_ms = sim.now_ms + LINK_SILENCE_MS_MAX + 500;
        sim.nodes[stalled].as_mut().expect("the node is running").paused_until_ms = resumes_ms;
        while sim.now_ms < resumes_ms + 500 {
            let write = format!("SET a {:0>1000}\n", sim.now_ms);
            assert!(!sim.request(client, &write.repeat(10)).contains('-'));
        }
        sim.recover_and_check_replicas();
        // A resynchronisation would bring only the key's last value.
        assert_eq!(changes(&mut sim, stalled), changes(&mut sim, primary), "seed {seed}");
    }
}
