//! Tests quota transfers between shards: the node's limits hold after every turn, and no quota is
//! lost.
//!
//! Clients write to one shard at a time, so that it runs out of memory while the others have
//! plenty, and change the limits meanwhile. The shards' total may exceed the node's limit only
//! while they shrink towards a lowered one.

use std::collections::VecDeque;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::node::{Node, SimConfig, key_on};
use super::seeds::each_seed;
use crate::shard::Shard;

const SHARDS: usize = 4;

/// Sends the writes it was given, a few at a time, and expects no error.
#[derive(Default)]
struct Writer {
    requests: VecDeque<Argv>,
    outstanding: usize,
    /// The integer replies received.
    integer_replies: Vec<i64>,
}

impl Writer {
    /// Adds `count` writes of about `len` bytes each to keys on `shard`.
    fn flood(&mut self, shard: usize, count: usize, len: usize) {
        let tag = key_on(SHARDS, shard, "flood");
        for number in 0..count {
            let value = "v".repeat(len * 3 / 4 + number * 7919 % (len / 2 + 1));
            self.requests.push_back(argv(&format!("SET {{{tag}}}:{number} {value}")));
        }
    }

    fn enqueue(&mut self, request: &str) {
        self.requests.push_back(argv(request));
    }
}

impl Actor for Writer {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if self.outstanding > 0 {
            return Some(Vec::new());
        }
        if self.requests.is_empty() {
            return None;
        }
        let count = rng.random_range(1..=8).min(self.requests.len());
        self.outstanding = count;
        Some(self.requests.drain(..count).collect())
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        match reply {
            Reply::Integer(len) => self.integer_replies.push(len),
            Reply::Array(replies) => {
                self.integer_replies.extend(replies.iter().map(|reply| match reply {
                    Reply::Integer(len) => *len,
                    other => panic!("{other:?}"),
                }))
            }
            other => assert!(matches!(other, Reply::Simple(_)), "{other:?}"),
        }
        self.outstanding -= 1;
    }

    fn on_disconnect(&mut self, _: u64) {}

    fn has_all_replies(&self) -> bool {
        self.outstanding == 0
    }
}

/// The sum of all shards' quotas and the unassigned memory.
fn quotas(node: &Node<Writer>) -> u64 {
    let unassigned =
        node.shards().map(|shard| shard.store.consumers().memory.unassigned_bytes()).max();
    let quotas = node.shards().map(|shard| shard.store.engine().limits().memory_bytes_max);
    quotas.sum::<u64>() + unassigned.unwrap_or(0)
}

fn evicted(node: &Node<Writer>) -> u64 {
    node.shards().map(|shard| shard.store.engine().stats().evicted).sum()
}

fn item_quotas(node: &Node<Writer>) -> u64 {
    node.shards().filter_map(|shard| shard.store.engine().limits().items_max).sum()
}

fn used_bytes(node: &Node<Writer>) -> u64 {
    node.shards().map(|shard| shard.store.engine().accounted_bytes()).sum()
}

fn items(node: &Node<Writer>) -> u64 {
    node.shards().map(|shard| shard.store.engine().stats().items).sum()
}

/// Runs until the writer has all its replies, with a check after every step.
fn run_checked(node: &mut Node<Writer>, check: impl Fn(&Node<Writer>)) {
    while !(node.clients.iter().all(|client| client.done && client.actor.has_all_replies())) {
        node.step();
        check(node);
    }
    // Lets quota in transit arrive.
    for _ in 0..200 {
        node.round();
        check(node);
    }
}

fn enqueue_more(node: &mut Node<Writer>, script: impl Fn(&mut Writer)) {
    let client = &mut node.clients[0];
    script(&mut client.actor);
    client.done = false;
}

#[test]
fn memory_moves_to_where_it_is_needed_and_none_is_lost() {
    each_seed("quotas", 6, |seed| {
        let quota = 8 << 20;
        let sim_config = SimConfig { shards: SHARDS, quota_bytes: quota, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        let limit = quota * SHARDS as u64;
        node.connect(Writer::default());
        let within_limit = |node: &Node<Writer>| {
            assert!(quotas(node) <= limit, "{} bytes of quota", quotas(node));
            assert!(used_bytes(node) <= limit, "{} bytes are used", used_bytes(node));
        };
        enqueue_more(&mut node, |writer| writer.flood(0, 1900, 10_000));
        run_checked(&mut node, within_limit);
        assert_eq!(quotas(&node), limit, "quota was lost");
        assert_eq!(evicted(&node), 0, "the others had free memory");
        let grown = node.turns[0].shard.store.engine().limits().memory_bytes_max;
        assert!(grown >= 2 * quota, "the flooded shard has {grown} bytes");
        // Quota that a shard no longer needs moves to one that is short of memory.
        enqueue_more(&mut node, |writer| {
            writer.enqueue("FLUSHALL");
            writer.flood(2, 2400, 10_000);
        });
        run_checked(&mut node, within_limit);
        assert_eq!(quotas(&node), limit);
        let other = node.turns[2].shard.store.engine().limits().memory_bytes_max;
        assert!(other >= 2 * quota, "the second flooded shard has {other} bytes");
    });
}

#[test]
fn write_is_not_rejected_while_other_shards_have_free_memory() {
    each_seed("unevicted quotas", 6, |seed| {
        let quota_bytes = 16 << 20;
        let step_ms_max = 2;
        let sim_config =
            SimConfig { shards: SHARDS, quota_bytes, step_ms_max, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        node.connect(Writer::default());
        enqueue_more(&mut node, |writer| {
            writer.enqueue("CONFIG SET maxmemory-policy noeviction");
            (0..SHARDS).for_each(|shard| writer.flood(shard, 700, 10_000));
            writer.flood(1, 3500, 10_000);
        });
        run_checked(&mut node, |node| assert!(quotas(node) <= 64 << 20));
        assert!(used_bytes(&node) > 52 << 20, "{} bytes are used", used_bytes(&node));
    });
}

#[test]
fn value_may_exceed_the_quota_of_a_shard() {
    each_seed("large values", 2, |seed| {
        let sim_config = SimConfig { shards: SHARDS, quota_bytes: 4 << 20, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        node.connect(Writer::default());
        enqueue_more(&mut node, |writer| {
            writer.enqueue(&format!("SET {} {}", key_on(SHARDS, 2, "long"), "v".repeat(6 << 20)));
        });
        run_checked(&mut node, |node| assert!(quotas(node) <= 16 << 20));
        assert_eq!((items(&node), evicted(&node)), (1, 0));
    });
}

#[test]
fn full_node_evicts_for_a_value_larger_than_the_quota_of_a_shard() {
    each_seed("large values in a full node", 4, |seed| {
        let quota_bytes = 6 << 20;
        let step_ms_max = 5;
        let sim_config =
            SimConfig { shards: SHARDS, quota_bytes, step_ms_max, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        node.connect(Writer::default());
        enqueue_more(&mut node, |writer| {
            (0..SHARDS).for_each(|shard| writer.flood(shard, 700, 10_000));
        });
        run_checked(&mut node, |node| assert!(used_bytes(node) <= 24 << 20));
        let before = items(&node);
        enqueue_more(&mut node, |writer| {
            for shard in [2, 3] {
                let key = key_on(SHARDS, shard, "long");
                writer.enqueue(&format!("SET {key} {}", "v".repeat(9 << 20)));
            }
        });
        run_checked(&mut node, |node| {
            assert!(quotas(node) <= 24 << 20 && used_bytes(node) <= 24 << 20)
        });
        assert!(items(&node) > before / 8, "{} of {before} items are left", items(&node));
        // With noeviction no memory can be freed, so a write must not wait for it.
        enqueue_more(&mut node, |writer| writer.enqueue("CONFIG SET maxmemory-policy noeviction"));
        run_checked(&mut node, |_| {});
        let shard = &mut node.turns[0].shard;
        assert!(
            shard.store.engine().shortfall_for(20 << 20) > 0
                && !shard.store.awaits_room(&mut shard.env, 20 << 20)
        );
    });
}

#[test]
fn cold_items_are_evicted_for_fresh_items_of_other_shards() {
    let policies = ["allkeys-lru", "allkeys-lfu", "fifo", "allkeys-random", "s3fifo", "ttl"];
    each_seed("starved shards", 6, |seed| {
        let quota_bytes = 4 << 20;
        let policy = policies[seed as usize % policies.len()];
        let sim_config = SimConfig { shards: SHARDS, quota_bytes, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        node.connect(Writer::default());
        let within_limit = |node: &Node<Writer>| {
            assert!(quotas(node) <= 16 << 20 && used_bytes(node) <= 16 << 20);
        };
        enqueue_more(&mut node, |writer| {
            writer.enqueue(&format!("CONFIG SET maxmemory-policy {policy}"));
            writer.flood(0, 1900, 10_000);
        });
        run_checked(&mut node, within_limit);
        assert!(evicted(&node) > 0, "the first shard has filled the node");
        node.advance_time(300_000);
        enqueue_more(&mut node, |writer| writer.flood(2, 900, 10_000));
        run_checked(&mut node, within_limit);
        assert_eq!(quotas(&node), 16 << 20, "quota was lost");
        let kept = node.turns[2].shard.store.engine().stats().items;
        assert!(kept > 700, "{policy}: {kept} of 900 fresh items are left");
    });
}

#[test]
fn a_busy_list_grows_at_the_cost_of_the_keys_of_all_shards() {
    let policies = ["allkeys-lru", "allkeys-lfu", "fifo", "allkeys-random", "s3fifo", "ttl"];
    each_seed("busy lists", 6, |seed| {
        let quota_bytes = 6 << 20;
        let policy = policies[seed as usize % policies.len()];
        let sim_config =
            SimConfig { shards: SHARDS, quota_bytes, step_ms_max: 2, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        node.connect(Writer::default());
        let push = format!("RPUSH queue {}", "v".repeat(8_000));
        enqueue_more(&mut node, |writer| {
            writer.enqueue(&format!("CONFIG SET maxmemory-policy {policy}"));
            (0..SHARDS).for_each(|shard| writer.flood(shard, 650, 10_000));
            (0..900).for_each(|_| writer.enqueue(&push));
            for _ in 0..200 {
                ["MULTI", &push, &push, &push, "EXEC"].iter().for_each(|it| writer.enqueue(it));
            }
        });
        run_checked(&mut node, |node| {
            assert!(quotas(node) <= 24 << 20 && used_bytes(node) <= 24 << 20)
        });
        assert!(node.clients[0].actor.integer_replies.iter().copied().eq(1..=1500), "{policy}");
        assert_eq!(quotas(&node), 24 << 20, "quota was lost");
        if !matches!(policy, "allkeys-lru" | "allkeys-lfu" | "s3fifo") {
            return;
        }
        // Policies that track accesses keep the list even if it exceeds its shard's share of a
        // lowered limit.
        enqueue_more(&mut node, |writer| {
            writer.enqueue(&push);
            writer.enqueue("CONFIG SET maxmemory 19mb");
        });
        run_checked(&mut node, |_| {});
        enqueue_more(&mut node, |writer| writer.enqueue("LLEN queue"));
        run_checked(&mut node, |_| {});
        assert_eq!(node.clients[0].actor.integer_replies.last(), Some(&1501), "{policy}");
        assert!(used_bytes(&node) <= 19 << 20, "{} bytes are used", used_bytes(&node));
    });
}

#[test]
fn equally_loaded_shards_keep_equal_quotas() {
    each_seed("equal loads", 2, |seed| {
        let quota_bytes = 4 << 20;
        let step_ms_max = 300;
        let sim_config =
            SimConfig { shards: SHARDS, quota_bytes, step_ms_max, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        node.connect(Writer::default());
        enqueue_more(&mut node, |writer| {
            let tags = [0, 1, 2, 3].map(|shard| key_on(SHARDS, shard, "even"));
            for number in 0..900 {
                for tag in &tags {
                    writer.enqueue(&format!("SET {{{tag}}}:{number} {}", "v".repeat(10_000)));
                }
            }
        });
        run_checked(&mut node, |node| {
            assert!(quotas(node) <= 16 << 20 && used_bytes(node) <= 16 << 20)
        });
        for shard in node.shards() {
            let bytes = shard.store.engine().limits().memory_bytes_max;
            assert!((3 << 20..5 << 20).contains(&bytes), "shard {} has {bytes}", shard.env.id);
        }
        // Their earlier memory requests failed, which must not prevent later ones.
        enqueue_more(&mut node, |writer| writer.flood(1, 1400, 10_000));
        run_checked(&mut node, |node| {
            assert!(quotas(node) <= 16 << 20 && used_bytes(node) <= 16 << 20)
        });
        let bytes = node.turns[1].shard.store.engine().limits().memory_bytes_max;
        assert!(bytes > 8 << 20, "the shard that needs more has {bytes}");
    });
}

#[test]
fn a_lowered_limit_is_reached_while_quota_moves() {
    each_seed("lowered quotas", 6, |seed| {
        let sim_config = SimConfig { shards: SHARDS, quota_bytes: 8 << 20, ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        let high = 32 << 20;
        let low = 16 << 20;
        node.connect(Writer::default());
        enqueue_more(&mut node, |writer| {
            writer.flood(1, 1600, 10_000);
            writer.flood(3, 900, 10_000);
            writer.enqueue("CONFIG SET maxmemory 16mb");
        });
        run_checked(&mut node, |node| {
            assert!(quotas(node) <= high && used_bytes(node) <= high);
        });
        // Each turn frees a bounded part of the excess, regardless of concurrent writes.
        enqueue_more(&mut node, |writer| writer.flood(2, 400, 10_000));
        run_checked(&mut node, |node| assert!(quotas(node) <= low && used_bytes(node) <= high));
        assert!(quotas(&node) + 16 > low, "{} bytes of quota", quotas(&node));
        assert!(used_bytes(&node) <= low, "{} bytes are used", used_bytes(&node));
        enqueue_more(&mut node, |writer| writer.flood(1, 400, 10_000));
        run_checked(&mut node, |node| assert!(quotas(node) <= low && used_bytes(node) <= low));
        enqueue_more(&mut node, |writer| {
            writer.enqueue("CONFIG SET maxmemory 32mb");
            writer.flood(1, 1600, 10_000);
        });
        run_checked(&mut node, |node| assert!(quotas(node) <= high && used_bytes(node) <= high));
        assert!(quotas(&node) + 32 > high, "{} bytes of quota", quotas(&node));
    });
}

#[test]
fn item_quota_moves_to_where_it_is_needed() {
    each_seed("item quotas", 10, |seed| {
        let limit = 403;
        let sim_config =
            SimConfig { shards: SHARDS, items_max: Some(limit), ..SimConfig::default() };
        let mut node = Node::new(seed, sim_config);
        node.connect(Writer::default());
        let within_limit = |node: &Node<Writer>| {
            assert!(item_quotas(node) <= limit && items(node) <= limit, "{}", items(node));
        };
        enqueue_more(&mut node, |writer| writer.flood(0, 900, 20));
        run_checked(&mut node, within_limit);
        assert_eq!(item_quotas(&node), limit, "quota was lost");
        let items_max = |shard: &Shard| shard.store.engine().limits().items_max.unwrap_or(0);
        assert!(items_max(&node.turns[0].shard) > 250, "{}", items_max(&node.turns[0].shard));
        enqueue_more(&mut node, |writer| {
            writer.flood(3, 900, 20);
            writer.enqueue("CONFIG SET max-items 200");
        });
        run_checked(&mut node, within_limit);
        assert!(item_quotas(&node) > 196, "{} items", item_quotas(&node));
        assert!(items(&node) <= 200, "{}", items(&node));
    });
}
