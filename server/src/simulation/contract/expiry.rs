//! Keys and hash fields with one expiry time, which passes while transactions read them.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::client::Operation;
use super::each_node;
use super::keys::{Placement, declare, pick};
use super::node::Node;
use super::request::{Request, Step};
use crate::simulation::actor::Reply;

const CLIENTS: usize = 3;
const REQUESTS_PER_CLIENT: usize = 2;
/// Long enough that nothing expires until the test advances the clock.
const TTL_MS: u64 = 2_000;
/// More commands than a shard runs for a transaction in one turn.
const LONG_EXEC_COMMANDS: usize = 300;

struct Fixture {
    placement: Placement,
    strings: Vec<String>,
    hashes: Vec<String>,
    /// One for each request, because a counter that is written after it expired has no TTL.
    counters: Vec<String>,
    expiry_ms: u64,
}

impl Fixture {
    fn new(node: &mut Node) -> Self {
        let placement = Placement::new(node);
        let strings = placement.keys("k", 4, &mut node.rng);
        let hashes = placement.keys("h", 2, &mut node.rng);
        let counters = placement.keys("c", CLIENTS * REQUESTS_PER_CLIENT, &mut node.rng);
        let expiry_ms = node.wall_ms() + TTL_MS;
        let set = |key| format!("SET {key} 1 PXAT {expiry_ms}");
        let mut commands: Vec<_> = strings.iter().chain(&counters).map(set).collect();
        // One hash expires with its field, and the other outlives it.
        commands.push(format!("HSET {} lasting 1", hashes[0]));
        for hash in &hashes {
            commands.push(format!("HSET {hash} f 1"));
            commands.push(format!("HPEXPIREAT {hash} {expiry_ms} FIELDS 1 f"));
        }
        node.query(&commands);
        Self { placement, strings, hashes, counters, expiry_ms }
    }

    fn request(&mut self, rng: &mut SmallRng) -> Request {
        let counter = self.counters.pop().expect("a counter for each request");
        let kind = rng.random_range(0..16);
        let count = if kind == 0 { LONG_EXEC_COMMANDS } else { rng.random_range(2..6) };
        let mut commands: Vec<_> = (0..count).map(|_| self.read_command(rng)).collect();
        // The second half of a rate limiter.
        commands.extend([format!("INCR {counter}"), format!("PTTL {counter}"), "TIME".into()]);
        match kind {
            0..4 => Request::Exec(commands.into_iter().map(Request::from).collect()),
            4..8 => format!("MGET {}", self.strings.join(" ")).into(),
            _ => {
                let declared = declare(&commands, rng);
                let mut steps: Vec<_> = commands.into_iter().map(Step::Call).collect();
                if kind < 11 {
                    steps.insert(rng.random_range(1..=count), Step::Spin);
                }
                Request::Script { declared, steps }
            }
        }
    }

    /// A request that needs no coordinator, and so is split if its stores cannot be borrowed.
    fn short_request(&mut self, rng: &mut SmallRng) -> Request {
        let counter = self.counters.pop().expect("a counter for each request");
        let reads = (0..rng.random_range(2..5)).map(|_| self.read_command(rng));
        let mut commands: Vec<_> =
            reads.filter(|it| it != "TIME" && !it.starts_with("MGET")).collect();
        commands.push(format!("GET {}", pick(&self.strings, rng)));
        match rng.random_range(0..4) {
            0 => return format!("MGET {}", self.strings.join(" ")).into(),
            1 => {}
            _ => commands.push(format!("INCR {counter}")),
        }
        Request::Exec(commands.into_iter().map(Request::from).collect())
    }

    fn read_command(&self, rng: &mut SmallRng) -> String {
        match rng.random_range(0..6) {
            0 => "TIME".into(),
            1 => format!("PTTL {}", pick(&self.strings, rng)),
            2 => format!("HGET {} f", pick(&self.hashes, rng)),
            3 => format!("MGET {}", self.strings.join(" ")),
            _ => format!("GET {}", pick(&self.strings, rng)),
        }
    }
}

/// What the replies to one request say about the clock.
#[derive(Debug, Default)]
struct Observations {
    /// For each key or field that was used, whether it existed.
    existed: Vec<bool>,
    times_us: Vec<u64>,
    ttls_ms: Vec<u64>,
}

impl Observations {
    fn add_request(&mut self, request: &Request, reply: &Reply) {
        match (request, reply) {
            (Request::Command(command), _) => self.add(command, reply),
            (Request::Exec(requests), Reply::Array(replies)) => {
                requests.iter().zip(replies).for_each(|(it, reply)| self.add_request(it, reply));
            }
            (Request::Script { steps, .. }, Reply::Array(replies)) => {
                steps.iter().filter_map(Step::command).zip(replies).for_each(|(command, reply)| {
                    self.add(command, reply);
                });
            }
            _ => panic!("{request} -> {reply}"),
        }
    }

    fn add(&mut self, command: &str, reply: &Reply) {
        match (command.split(' ').next(), reply) {
            (Some("TIME"), Reply::Array(parts)) => {
                let number = |part: &Reply| part.to_string().parse::<u64>().expect("a number");
                self.times_us.push(number(&parts[0]) * 1_000_000 + number(&parts[1]));
            }
            (Some("MGET"), Reply::Array(values)) => {
                self.existed.extend(values.iter().map(|value| *value != Reply::Null));
            }
            (Some("PTTL"), Reply::Integer(ttl_ms)) => {
                self.existed.push(*ttl_ms >= 0);
                self.ttls_ms.extend(u64::try_from(*ttl_ms));
            }
            (Some("INCR"), Reply::Integer(count)) => self.existed.push(*count > 1),
            (Some("GET" | "HGET"), Reply::Bulk(_)) => self.existed.push(true),
            (Some("GET" | "HGET"), Reply::Null) => self.existed.push(false),
            _ => panic!("{command} -> {reply}"),
        }
    }

    /// Describes how the observations contradict a single reading of the clock.
    fn contradiction(&self, expiry_ms: u64) -> Option<&'static str> {
        if self.existed.contains(&true) && self.existed.contains(&false) {
            return Some("only some keys had expired");
        }
        if self.ttls_ms.iter().any(|ttl_ms| *ttl_ms != self.ttls_ms[0]) {
            return Some("TTLs differ");
        }
        let time_us = *self.times_us.first()?;
        if self.times_us.iter().any(|other_us| *other_us != time_us) {
            return Some("TIME advanced");
        }
        let time_ms = time_us / 1000;
        let has_expired_early = !self.existed[0] && time_ms < expiry_ms;
        let has_wrong_ttl = self.ttls_ms.iter().any(|ttl_ms| time_ms + ttl_ms != expiry_ms);
        (has_expired_early || has_wrong_ttl).then_some("TTLs disagree with TIME")
    }
}

fn check(node: &Node, operation: &Operation, expiry_ms: u64) {
    let mut observations = Observations::default();
    observations.add_request(&operation.request, operation.reply().expect("the client finished"));
    if let Some(contradiction) = observations.contradiction(expiry_ms) {
        let shards = node.shard_count();
        panic!("{contradiction} on {shards} shards, with expiry at {expiry_ms}:\n{operation}");
    }
}

#[test]
pub(super) fn transaction_reads_the_clock_once() {
    pass_expiry_time("expiry", 200, Fixture::request);
}

#[test]
pub(super) fn the_parts_of_a_command_share_one_clock() {
    pass_expiry_time("expiry between parts", 400, Fixture::short_request);
}

fn pass_expiry_time(name: &str, seeds: u64, request: fn(&mut Fixture, &mut SmallRng) -> Request) {
    each_node(name, seeds, |node| {
        let mut fixture = Fixture::new(node);
        let connect = |_| {
            let requests = (0..REQUESTS_PER_CLIENT).map(|_| request(&mut fixture, &mut node.rng));
            let requests = requests.collect();
            let shard = fixture.placement.client_shard(&mut node.rng);
            node.connect(shard, requests, 1)
        };
        let clients: Vec<usize> = (0..CLIENTS).map(connect).collect();
        // Skip to about the expiry time at a random point of a random request.
        let client = *pick(&clients, &mut node.rng);
        let answered = node.rng.random_range(0..2);
        while node.client(client).answered() < answered && node.step() {}
        (0..node.rng.random_range(0..40)).for_each(|_| _ = node.step());
        let target_ms = fixture.expiry_ms + node.rng.random_range(0..4) - 1;
        node.advance_time(target_ms.saturating_sub(node.wall_ms()));
        node.run();
        for operation in node.histories(&clients).into_iter().flatten() {
            check(node, operation, fixture.expiry_ms);
        }
    });
}
