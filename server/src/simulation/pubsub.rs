//! Tests that messages reach all subscribers once and in order, over shards and nodes.

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::cluster::World;
use super::node::{Node, Weather};
use super::seeds::each_seed;

const LISTENERS: usize = 4;
const PUBLISHERS: usize = 3;
const MESSAGES: usize = 12;

/// A subscriber, or a publisher of numbered messages.
enum Guest {
    Listener { to_say: Option<&'static str>, heard: Vec<String>, awaited: usize },
    Publisher { name: usize, sent: usize, awaited: usize, receivers: Vec<i64> },
}

impl Guest {
    fn listener(number: usize) -> Self {
        let to_say = ["SUBSCRIBE news", "PSUBSCRIBE n?ws other*"][number % 2];
        Self::Listener { to_say: Some(to_say), heard: Vec::new(), awaited: 1 + number % 2 }
    }

    fn publisher(name: usize) -> Self {
        Self::Publisher { name, sent: 0, awaited: 0, receivers: Vec::new() }
    }

    /// Expects everything that will be published.
    fn expect_all(&mut self) {
        if let Self::Listener { awaited, heard, .. } = self {
            heard.clear();
            *awaited = PUBLISHERS * MESSAGES;
        }
    }

    /// Checks the received messages or receiver counts. `subscribers` is the number on the same
    /// node.
    fn check(&self, listeners: usize) {
        match self {
            Self::Listener { heard, .. } => {
                assert_eq!(heard.len(), PUBLISHERS * MESSAGES, "{heard:?}");
                for name in 0..PUBLISHERS {
                    let start = format!("{name}:");
                    let own = heard.iter().filter_map(|text| text.strip_prefix(&start));
                    let all = (0..MESSAGES).map(|number| number.to_string());
                    assert!(own.eq(all), "lost, duplicated or out of order: {heard:?}");
                }
            }
            Self::Publisher { receivers, .. } => {
                assert_eq!(*receivers, vec![listeners as i64; MESSAGES]);
            }
        }
    }
}

impl Actor for Guest {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        match self {
            Self::Listener { to_say, .. } => to_say.take().map(|text| vec![words(text)]),
            Self::Publisher { sent: MESSAGES, .. } => None,
            Self::Publisher { name, sent, awaited, .. } => {
                let (mut said, within) = (Vec::new(), rng.random_ratio(1, 3));
                if within {
                    let key = rng.random_range(0..100);
                    said.extend([words("MULTI"), words(&format!("SET key:{key} {sent}"))]);
                }
                for _ in 0..rng.random_range(1..=3).min(MESSAGES - *sent) {
                    said.push(words(&format!("PUBLISH news {name}:{sent}")));
                    *sent += 1;
                }
                said.extend(within.then(|| words("EXEC")));
                *awaited += said.len();
                Some(said)
            }
        }
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        match self {
            Self::Listener { heard, .. } => match answer {
                Answer::Array(parts) => match parts.last() {
                    Some(Answer::Bulk(text)) => heard.push(text.clone()),
                    _ => heard.push("subscribed".into()),
                },
                other => panic!("expected a message: {other:?}"),
            },
            Self::Publisher { awaited, receivers, .. } => {
                *awaited -= 1;
                let counts = match answer {
                    Answer::Array(parts) => parts,
                    other => vec![other],
                };
                let number =
                    |answer| if let Answer::Integer(it) = answer { Some(it) } else { None };
                receivers.extend(counts.into_iter().filter_map(number));
            }
        }
    }

    fn cut_off(&mut self, _: u64) {}

    fn satisfied(&self) -> bool {
        match self {
            Self::Listener { heard, awaited, .. } => heard.len() >= *awaited,
            Self::Publisher { awaited, .. } => *awaited == 0,
        }
    }
}

#[test]
fn every_subscriber_receives_each_publisher_in_order() {
    each_seed("pubsub", 100, |seed| {
        let mut node = Node::new(seed, Weather::default());
        (0..LISTENERS).for_each(|number| node.connect(Guest::listener(number)));
        node.work();
        node.clients.iter_mut().for_each(|client| client.actor.expect_all());
        (0..PUBLISHERS).for_each(|name| node.connect(Guest::publisher(name)));
        node.work();
        node.clients.iter().for_each(|client| client.actor.check(LISTENERS));
        node.run();
    });
}

#[test]
fn messages_reach_the_subscribers_of_all_nodes() {
    each_seed("pubsub_cluster", 20, |seed| {
        let mut world = World::new(seed);
        world.run_until("cluster formation", World::is_whole);
        let all_heard = |world: &World<Guest>| {
            world.clients.iter().all(|(_, client)| client.done && client.actor.satisfied())
        };
        (0..LISTENERS).for_each(|number| world.connect(Guest::listener(number)));
        world.run_until("the subscriptions", all_heard);
        world.clients.iter_mut().for_each(|(_, client)| client.actor.expect_all());
        (0..PUBLISHERS).for_each(|name| world.connect(Guest::publisher(name)));
        world.run_until("the messages", all_heard);
        for (node, client) in &world.clients {
            let neighbours = world.clients[..LISTENERS].iter().filter(|(other, _)| other == node);
            client.actor.check(neighbours.count());
        }
    });
}
