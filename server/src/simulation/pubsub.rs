//! Tests that messages reach all subscribers once and in order, over shards and nodes.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::cluster::SimCluster;
use super::node::{Node, SimConfig};
use super::seeds::each_seed;

const SUBSCRIBERS: usize = 4;
const PUBLISHERS: usize = 3;
const MESSAGES: usize = 12;
const PUBLISHING_SCRIPT: &str = "return(redis.call('PUBLISH','news',ARGV[1]))";

/// A subscriber, or a publisher of numbered messages.
enum PubSubClient {
    Subscriber { to_send: Option<&'static str>, received: Vec<String>, pending: usize },
    Publisher { name: usize, sent: usize, pending: usize, receivers: Vec<i64> },
}

impl PubSubClient {
    fn subscriber(number: usize) -> Self {
        let to_send = ["SUBSCRIBE news", "PSUBSCRIBE n?ws other*"][number % 2];
        Self::Subscriber { to_send: Some(to_send), received: Vec::new(), pending: 1 + number % 2 }
    }

    fn publisher(name: usize) -> Self {
        Self::Publisher { name, sent: 0, pending: 0, receivers: Vec::new() }
    }

    /// Expects everything that will be published.
    fn expect_all(&mut self) {
        if let Self::Subscriber { pending, received, .. } = self {
            received.clear();
            *pending = PUBLISHERS * MESSAGES;
        }
    }

    /// Checks the received messages or receiver counts.
    fn check(&self) {
        match self {
            Self::Subscriber { received, .. } => {
                assert_eq!(received.len(), PUBLISHERS * MESSAGES, "{received:?}");
                for name in 0..PUBLISHERS {
                    let start = format!("{name}:");
                    let own = received.iter().filter_map(|text| text.strip_prefix(&start));
                    let all = (0..MESSAGES).map(|number| number.to_string());
                    assert!(own.eq(all), "lost, duplicated or out of order: {received:?}");
                }
            }
            Self::Publisher { receivers, .. } => {
                assert_eq!(*receivers, vec![SUBSCRIBERS as i64; MESSAGES]);
            }
        }
    }
}

impl Actor for PubSubClient {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        match self {
            Self::Subscriber { to_send, .. } => to_send.take().map(|text| vec![argv(text)]),
            Self::Publisher { sent: MESSAGES, .. } => None,
            Self::Publisher { name, sent, pending, .. } => {
                let mut requests = Vec::new();
                let in_multi = rng.random_ratio(1, 3);
                if in_multi {
                    let key = rng.random_range(0..100);
                    requests.extend([argv("MULTI"), argv(&format!("SET key:{key} {sent}"))]);
                }
                for _ in 0..rng.random_range(1..=3).min(MESSAGES - *sent) {
                    let command = match rng.random_ratio(1, 3) {
                        true => {
                            format!("EVAL {PUBLISHING_SCRIPT} 1 key:{}", rng.random_range(0..100))
                        }
                        false => "PUBLISH news".to_owned(),
                    };
                    requests.push(argv(&format!("{command} {name}:{sent}")));
                    *sent += 1;
                }
                requests.extend(in_multi.then(|| argv("EXEC")));
                *pending += requests.len();
                Some(requests)
            }
        }
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        match self {
            Self::Subscriber { received, .. } => match reply {
                Reply::Array(parts) => match parts.last() {
                    Some(Reply::Bulk(text)) => received.push(text.clone()),
                    _ => received.push("subscribed".into()),
                },
                other => panic!("expected a message: {other:?}"),
            },
            Self::Publisher { pending, receivers, .. } => {
                *pending -= 1;
                let counts = match reply {
                    Reply::Array(parts) => parts,
                    other => vec![other],
                };
                let number = |reply| if let Reply::Integer(it) = reply { Some(it) } else { None };
                receivers.extend(counts.into_iter().filter_map(number));
            }
        }
    }

    fn on_disconnect(&mut self, _: u64) {}

    fn has_all_replies(&self) -> bool {
        match self {
            Self::Subscriber { received, pending, .. } => received.len() >= *pending,
            Self::Publisher { pending, .. } => *pending == 0,
        }
    }
}

#[test]
fn every_subscriber_receives_each_publisher_in_order() {
    each_seed("pubsub", 100, |seed| {
        let mut node = Node::new(seed, SimConfig::default());
        (0..SUBSCRIBERS).for_each(|number| node.connect(PubSubClient::subscriber(number)));
        node.run_clients();
        node.clients.iter_mut().for_each(|client| client.actor.expect_all());
        (0..PUBLISHERS).for_each(|name| node.connect(PubSubClient::publisher(name)));
        node.run_clients();
        node.clients.iter().for_each(|client| client.actor.check());
        node.run();
    });
}

#[test]
fn messages_reach_the_subscribers_of_all_nodes() {
    each_seed("pubsub_cluster", 200, |seed| {
        let mut sim = SimCluster::new(seed);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        let all_received = |sim: &SimCluster<PubSubClient>| {
            sim.clients.iter().all(|(_, client)| client.done && client.actor.has_all_replies())
        };
        (0..SUBSCRIBERS).for_each(|number| sim.connect(PubSubClient::subscriber(number)));
        sim.run_until("the subscriptions", all_received);
        sim.clients.iter_mut().for_each(|(_, client)| client.actor.expect_all());
        (0..PUBLISHERS).for_each(|name| sim.connect(PubSubClient::publisher(name)));
        sim.run_until("the messages", all_received);
        sim.clients.iter().for_each(|(_, client)| client.actor.check());
    });
}
