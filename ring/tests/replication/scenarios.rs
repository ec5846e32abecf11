//! Schedules that random seeds rarely find. Each passes normally, and fails with the fault that it
//! targets.

use std::cell::Cell;

use velodrome_ring::NodeId;

use crate::replication::{
    Action, BEAT_MS, Configuration, Fault, LEASE_MARGIN_MS, LEASE_MS, Learner, Leases, Level,
    Member, Message, Outcome, Proposal, Refusal, Replica, Weight, plant,
};

thread_local! {
    /// The size of every effect.
    static EFFECT_BYTES: Cell<usize> = const { Cell::new(0) };
}

impl Weight for () {
    fn bytes(&self) -> usize {
        EFFECT_BYTES.get()
    }
}

const ALL: [usize; 4] = [0, 1, 2, 3];

/// Four nodes whose message delivery the test controls. Nodes 0 to 2 start as replicas, with 0 as
/// the primary.
struct Stage {
    now_ms: u64,
    configuration: Configuration,
    replicas: Vec<Replica<()>>,
    mail: Vec<(usize, Member, Message<()>)>,
    proposed: Vec<Proposal>,
    confirmed: Vec<u64>,
}

fn member(node: usize) -> Member {
    Member { node: NodeId(node as u64), incarnation: 0 }
}

impl Stage {
    fn new() -> Stage {
        let mut stage = Stage {
            now_ms: 0,
            configuration: Configuration::default(),
            replicas: ALL.map(|node| Replica::new(member(node))).into(),
            mail: Vec::new(),
            proposed: Vec::new(),
            confirmed: Vec::new(),
        };
        stage.commit(Proposal::Appoint { revision: 0, copies: [0, 1, 2].map(member).into() }, &ALL);
        stage.talk(&ALL);
        stage
    }

    fn step(&mut self, node: usize, step: impl FnOnce(&mut Replica<()>, &mut Vec<Action<()>>)) {
        let mut actions = Vec::new();
        step(&mut self.replicas[node], &mut actions);
        for action in actions {
            match action {
                Action::Send(to, message) => self.mail.push((node, to, message)),
                Action::Propose(command) => self.proposed.push(command),
                Action::Answer(ticket, Outcome::Confirmed) => self.confirmed.push(ticket),
                _ => {}
            }
        }
    }

    fn end_turns(&mut self, nodes: &[usize]) {
        self.now_ms += BEAT_MS;
        let now_ms = self.now_ms;
        nodes
            .iter()
            .for_each(|&node| self.step(node, |replica, out| replica.end_turn(now_ms, out)));
    }

    /// Delivers all messages between these nodes. The others are lost.
    fn deliver(&mut self, nodes: &[usize]) {
        let now_ms = self.now_ms;
        for (from, to, message) in std::mem::take(&mut self.mail) {
            let to = to.node.0 as usize;
            if nodes.contains(&from) && nodes.contains(&to) {
                self.step(to, |replica, out| replica.receive(now_ms, member(from), message, out));
            }
        }
    }

    /// Exchanges messages among only these nodes until they are in sync.
    fn talk(&mut self, nodes: &[usize]) {
        for _ in 0..5 {
            self.end_turns(nodes);
            self.deliver(nodes);
            self.deliver(nodes);
        }
        self.end_turns(nodes);
        self.mail.clear();
    }

    fn commit(&mut self, command: Proposal, informed: &[usize]) {
        assert!(self.configuration.apply(command), "the proposal has an effect");
        let configuration = self.configuration.clone();
        for &node in informed {
            let leases = Leases::default();
            self.step(node, |replica, out| replica.configure(&configuration, &leases, out));
        }
    }

    /// Seals the group, and lets these nodes elect the next primary.
    fn elect(&mut self, nodes: &[usize]) {
        self.commit(Proposal::Seal { revision: self.configuration.revision }, nodes);
        self.proposed.clear();
        self.end_turns(nodes);
        let reports = std::mem::take(&mut self.proposed);
        let (last, others) = reports.split_last().expect("replicas report");
        others.iter().for_each(|report| assert!(!self.configuration.apply(report.clone())));
        self.commit(last.clone(), nodes);
    }

    fn learn(&mut self, node: usize, replaces: usize, informed: &[usize]) {
        let learner = Learner { member: member(node), replaces: Some(member(replaces)) };
        self.commit(Proposal::Learn { revision: self.configuration.revision, learner }, informed);
    }

    fn write(&mut self, node: usize, ticket: u64) {
        let (now_ms, level) = (self.now_ms, Level::Quorum);
        self.replicas[node].prepare(now_ms, level).expect("a primary with live replicas");
        self.step(node, |replica, out| {
            replica.follow(now_ms, (), out);
            replica.confirm(now_ms, ticket, level).expect("a primary");
        });
    }

    fn read(&mut self, node: usize, ticket: u64) {
        self.replicas[node].read(self.now_ms, ticket, Level::Quorum).expect("a primary");
    }
}

/// Returns whether the protocol did the right thing.
type Scenario = fn() -> bool;

/// A deposed primary does not confirm reads, even if an old acknowledgement arrives late.
fn a_replaced_primary_confirms_no_read() -> bool {
    let mut stage = Stage::new();
    stage.end_turns(&[0]);
    stage.deliver(&ALL);
    let late = std::mem::take(&mut stage.mail);
    stage.elect(&[1, 2]);
    stage.talk(&[1, 2]);
    stage.read(0, 7);
    stage.mail = late;
    stage.deliver(&ALL);
    stage.end_turns(&[0]);
    !stage.confirmed.contains(&7)
}

/// A write that only a learner has is not confirmed.
fn a_learner_does_not_count() -> bool {
    let mut stage = Stage::new();
    stage.learn(3, 2, &ALL);
    stage.talk(&ALL);
    stage.write(0, 7);
    stage.talk(&[0, 3]);
    !stage.confirmed.contains(&7)
}

/// While the primary does not know whether the learner was admitted, a majority of the old replica
/// set is not enough: the new set may elect another primary without it.
fn an_admission_needs_both_majorities() -> bool {
    let mut stage = Stage::new();
    stage.learn(3, 2, &ALL);
    stage.talk(&ALL);
    stage.commit(Proposal::Admit { revision: stage.configuration.revision }, &[1, 3]);
    stage.write(0, 7);
    stage.talk(&[0, 2]);
    !stage.confirmed.contains(&7)
}

/// A replica was removed and then made a learner, but has seen neither change. It will clear its
/// store when it sees the first, so its earlier acknowledgements must not admit it.
fn a_learner_that_may_still_clear_is_not_admitted() -> bool {
    let mut stage = Stage::new();
    stage.learn(3, 2, &[0, 1, 3]);
    stage.talk(&ALL);
    stage.commit(Proposal::Admit { revision: stage.configuration.revision }, &[0, 1, 3]);
    stage.learn(2, 1, &[0, 1, 3]);
    stage.proposed.clear();
    stage.talk(&ALL);
    stage.proposed.is_empty()
}

/// The same, but the primary sees both changes at once, after the replica has cleared its store.
fn a_learner_that_left_unnoticed_is_not_admitted() -> bool {
    let mut stage = Stage::new();
    stage.learn(3, 2, &ALL);
    stage.talk(&ALL);
    stage.commit(Proposal::Admit { revision: stage.configuration.revision }, &[1, 2, 3]);
    stage.learn(2, 1, &ALL);
    stage.proposed.clear();
    stage.end_turns(&[0]);
    stage.proposed.is_empty()
}

/// Write 1:1 reaches only node 0, then 2:1 only another. Node 0 returns as primary and a read confirms
/// 1:1. From then on 2:1 must lose, although its version is higher (Raft's figure 8).
fn a_confirmed_write_beats_a_later_epoch() -> bool {
    let mut stage = Stage::new();
    stage.write(0, 1);
    stage.elect(&[1, 2]);
    let second = if stage.configuration.primary == Some(member(1)) { 1 } else { 2 };
    let third = 3 - second;
    // `prepare` would reject this write, as no replica has joined the epoch. The order must hold
    // anyway.
    let now_ms = stage.now_ms;
    stage.step(second, |replica, out| {
        replica.follow(now_ms, (), out);
        out.push(Action::Answer(2, Outcome::Confirmed));
    });
    stage.elect(&[0, third]);
    stage.read(0, 7);
    stage.talk(&[0, third]);
    assert!(stage.confirmed.contains(&7));
    stage.elect(&[second, third]);
    stage.configuration.primary == Some(member(third))
}

/// The primary's clock is as slow, and the replica's as fast, as the drift bound allows.
fn a_lease_ends_before_the_promise() -> bool {
    let (mut primary, mut copy) = (Leases::default(), Leases::default());
    let promise = copy.promise(5000, member(0), 700);
    // The grant arrives after a long delay.
    primary.take(900, 1, promise);
    let kept_ms = copy.kept_until_ms(member(0)) - 5000;
    let counted_ms = primary.lasts_until_ms(1) - 700;
    // One millisecond on the primary lasts 1.1 milliseconds on the replica.
    counted_ms * 11 / 10 <= kept_ms
}

/// The replica may have reported its position before it granted the lease.
fn an_outdated_primary_gets_no_lease() -> bool {
    let (mut primary, mut copy) = (Leases::default(), Leases::default());
    copy.configure(2);
    let promise = copy.promise(50, member(0), 10);
    primary.take(20, 1, promise);
    primary.configure(1);
    let counted = primary.lasts_until_ms(1) > 0;
    primary.configure(2);
    !counted && primary.lasts_until_ms(1) == 10 + LEASE_MS - LEASE_MARGIN_MS
}

/// Replicas do not wait for the lease to expire when a primary hands over.
fn a_primary_that_hands_over_has_no_lease() -> bool {
    let mut stage = Stage::new();
    let leased = |stage: &Stage| stage.replicas[0].leased_until_ms(|_| u64::MAX) > 0;
    assert!(leased(&stage));
    let revision = stage.configuration.revision;
    stage.commit(Proposal::Move { revision, to: member(1) }, &ALL);
    stage.talk(&ALL);
    assert!(stage.proposed.contains(&Proposal::Seal { revision: revision + 1 }));
    !leased(&stage)
}

#[test]
fn rare_schedules_pass_and_detect_their_faults() {
    let scenarios: [(Scenario, &[Fault]); 9] = [
        (a_lease_ends_before_the_promise, &[Fault::NoMargin, Fault::LateCount]),
        (an_outdated_primary_gets_no_lease, &[Fault::OutdatedPromise]),
        (a_primary_that_hands_over_has_no_lease, &[Fault::KeptLease]),
        (a_replaced_primary_confirms_no_read, &[Fault::NoBarrier, Fault::JoinedBarrier]),
        (a_learner_does_not_count, &[Fault::CountedLearner]),
        (an_admission_needs_both_majorities, &[Fault::SingleMajority]),
        (a_learner_that_may_still_clear_is_not_admitted, &[Fault::StaleLearner]),
        (a_learner_that_left_unnoticed_is_not_admitted, &[Fault::SkippedRevision]),
        (a_confirmed_write_beats_a_later_epoch, &[Fault::StalePosition]),
    ];
    for (index, (holds, faults)) in scenarios.into_iter().enumerate() {
        plant(None);
        assert!(holds(), "scenario {index}");
        for &fault in faults {
            plant(Some(fault));
            assert!(!holds(), "scenario {index} does not detect {fault:?}");
        }
    }
    plant(None);
}

/// Counts the messages sent in `turns` turns of 50 ms while all connections are alive. Only `nodes`
/// run turns.
fn messages_of(stage: &mut Stage, turns: usize, nodes: &[usize]) -> usize {
    let mut sent = 0;
    for _ in 0..turns {
        let now_ms = stage.now_ms;
        for (node, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            stage.replicas[node].heard(now_ms, member(from));
        }
        stage.end_turns(nodes);
        sent += stage.mail.len();
        stage.deliver(&ALL);
        stage.deliver(&ALL);
    }
    sent
}

#[test]
fn idle_primary_sends_few_heartbeats_and_accepts_writes() {
    let mut stage = Stage::new();
    assert!(stage.replicas.iter().all(Replica::is_quiet));
    assert!(messages_of(&mut stage, 100, &ALL) <= 12, "two messages a second");
    stage.write(0, 1);
    assert!(!stage.replicas[0].is_quiet());
    stage.talk(&ALL);
    assert!(stage.confirmed.contains(&1) && stage.replicas[0].is_quiet());
}

/// The old primary's connections stay alive, but the replicas follow a new primary that it never
/// learns of.
#[test]
fn deposed_primary_soon_rejects_writes() {
    let mut stage = Stage::new();
    stage.elect(&[1, 2]);
    messages_of(&mut stage, 40, &[0]);
    assert!(stage.replicas[0].is_primary());
    assert_eq!(stage.replicas[0].prepare(stage.now_ms, Level::Quorum), Err(Refusal::NoQuorum));
    messages_of(&mut stage, 40, &[0]);
    assert_eq!(stage.replicas[0].prepare(stage.now_ms, Level::One), Err(Refusal::Isolated));
}

#[test]
fn primary_tracks_replica_lag() {
    let mut stage = Stage::new();
    stage.write(0, 1);
    stage.replicas[0].follow(stage.now_ms, (), &mut Vec::new());
    let lags = |stage: &Stage| stage.replicas[0].lags().map(|(_, lag)| lag).collect::<Vec<_>>();
    assert_eq!((lags(&stage), stage.replicas[0].position().seq()), (vec![Some(2), Some(2)], 2));
    stage.replicas[0].wait_for_copies(2, 2, stage.now_ms + 900).expect("a primary");
    stage.talk(&[0, 1]);
    assert_eq!((lags(&stage), stage.replicas[0].copies_in_step()), (vec![Some(0), Some(2)], 1));
    assert!(stage.confirmed.contains(&1) && !stage.confirmed.contains(&2));
    stage.replicas[0].reconnected(member(2));
    stage.talk(&ALL);
    assert!(stage.confirmed.contains(&2));
}

fn effects(mail: &[(usize, Member, Message<()>)]) -> usize {
    let effects_in = |message: &Message<()>| match message {
        Message::Append { effects, .. } => effects.len(),
        _ => 0,
    };
    mail.iter().map(|(.., message)| effects_in(message)).sum()
}

#[test]
fn acknowledgement_completes_a_write_without_another_turn() {
    let mut stage = Stage::new();
    stage.write(0, 1);
    assert!(stage.replicas[0].has_to_send());
    stage.end_turns(&[0]);
    stage.write(0, 2);
    (0..2).for_each(|_| stage.deliver(&[0, 1]));
    assert_eq!(stage.confirmed, [1]);
    assert!(stage.replicas[0].has_to_send(), "the second write is unsent");
    stage.end_turns(&[0]);
    (0..2).for_each(|_| stage.deliver(&[0, 1]));
    assert_eq!(stage.confirmed, [1, 2]);
    assert!(stage.replicas.iter().all(|replica| !replica.has_to_send()));
}

#[test]
fn queued_messages_are_not_retransmitted() {
    let mut stage = Stage::new();
    stage.write(0, 1);
    stage.end_turns(&[0]);
    stage.mail.clear();
    for is_sending in [true, false] {
        for _ in 0..6 {
            let now_ms = stage.now_ms;
            let to = [1, 2].into_iter().filter(|_| is_sending);
            to.for_each(|to| stage.replicas[0].is_sending(now_ms, member(to)));
            stage.end_turns(&[0]);
        }
        assert_eq!(effects(&stage.mail) == 0, is_sending);
    }
}

/// Retransmitting a large effect would only delay the original.
#[test]
fn large_effect_is_sent_once_and_awaited() {
    let mut stage = Stage::new();
    EFFECT_BYTES.set(5000);
    stage.write(0, 1);
    let under_way = std::mem::take(&mut stage.mail);
    (0..60).for_each(|_| stage.end_turns(&[0]));
    assert_eq!((effects(&under_way), effects(&stage.mail)), (2, 0));
    stage.mail = under_way;
    (0..2).for_each(|_| stage.deliver(&ALL));
    stage.end_turns(&[0]);
    assert!(stage.confirmed.contains(&1));
}
