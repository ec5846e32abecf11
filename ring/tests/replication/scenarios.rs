//! Schedules that random seeds rarely find. Each passes normally, and fails with the fault that it
//! targets.

use velodrome_ids::ShardId;
use velodrome_ring::NodeId;

use crate::replication::{
    Action, BACKLOG_EFFECTS_MAX, BEAT_MS, BacklogPool, Configuration, Fault, LEASE_MARGIN_MS,
    LEASE_MS, Learner, Leases, Level, Member, Message, Outcome, Proposal, Refusal, Replica,
    SEAL_MS_MAX, UNLISTED_MS_MAX, Weight, plant,
};

/// An effect of this many bytes.
#[derive(Clone, Debug)]
struct Effect(usize);

impl Weight for Effect {
    fn bytes(&self) -> usize {
        self.0
    }
}

const ALL: [usize; 4] = [0, 1, 2, 3];

/// Four nodes whose message delivery the test controls. Nodes 0 to 2 start as replicas, with 0 as
/// the primary.
struct Harness {
    now_ms: u64,
    configuration: Configuration,
    replicas: Vec<Replica<Effect>>,
    messages: Vec<(usize, Member, Message<Effect>)>,
    proposed: Vec<Proposal>,
    confirmed: Vec<u64>,
    /// The size of the next writes.
    effect_bytes: usize,
    /// Stores have two ranges. Whether the second is lost, so that resynchronisations stop halfway.
    loses_last_range: bool,
}

fn member(node: usize) -> Member {
    Member { node: NodeId(node as u64), incarnation: 0 }
}

impl Harness {
    fn new() -> Harness {
        Harness::with_pool(&BacklogPool::default())
    }

    fn with_pool(pool: &BacklogPool) -> Harness {
        Harness::with(|replica| replica.with_pool(pool))
    }

    fn with(option: impl Fn(Replica<Effect>) -> Replica<Effect>) -> Harness {
        let mut harness = Harness {
            now_ms: 0,
            configuration: Configuration::default(),
            replicas: ALL.map(|node| option(Replica::new(member(node)))).into(),
            messages: Vec::new(),
            proposed: Vec::new(),
            confirmed: Vec::new(),
            effect_bytes: 0,
            loses_last_range: false,
        };
        harness
            .commit(Proposal::Appoint { revision: 0, copies: [0, 1, 2].map(member).into() }, &ALL);
        harness.exchange(&ALL);
        harness
    }

    fn step(
        &mut self,
        node: usize,
        step: impl FnOnce(&mut Replica<Effect>, &mut Vec<Action<Effect>>),
    ) {
        let mut actions = Vec::new();
        step(&mut self.replicas[node], &mut actions);
        for action in actions {
            match action {
                Action::Send(to, message) => self.messages.push((node, to, message)),
                Action::SendRange { to, epoch, seq, after }
                    if after == 0 || !self.loses_last_range =>
                {
                    let (until, items) = ((after == 0).then_some(1), Vec::new());
                    let range = Message::Range { epoch, seq, after, until, items };
                    self.messages.push((node, to, range));
                }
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
        for (from, to, message) in std::mem::take(&mut self.messages) {
            let to = to.node.0 as usize;
            if nodes.contains(&from) && nodes.contains(&to) {
                self.step(to, |replica, out| replica.receive(now_ms, member(from), message, out));
            }
        }
    }

    /// Exchanges messages among only these nodes until they are in sync.
    fn exchange(&mut self, nodes: &[usize]) {
        for _ in 0..5 {
            self.end_turns(nodes);
            self.deliver(nodes);
            self.deliver(nodes);
        }
        self.end_turns(nodes);
        self.messages.clear();
    }

    fn commit(&mut self, command: Proposal, informed: &[usize]) {
        assert!(self.configuration.apply(command), "the proposal has an effect");
        self.inform(informed);
    }

    /// Gives these nodes the current configuration.
    fn inform(&mut self, nodes: &[usize]) {
        let configuration = self.configuration.clone();
        for &node in nodes {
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
        let (now_ms, level, effect) = (self.now_ms, Level::Quorum, Effect(self.effect_bytes));
        self.replicas[node].prepare(now_ms, level).expect("a primary with live replicas");
        self.step(node, |replica, out| {
            replica.append(now_ms, effect, out);
            replica.confirm(now_ms, ticket, level).expect("a primary");
        });
    }

    /// Node 0 writes more than its backlog keeps, and no replica receives it.
    fn overflow_backlog(&mut self) {
        for _ in 0..2 * BACKLOG_EFFECTS_MAX {
            self.replicas[0].append(self.now_ms, Effect(0), &mut Vec::new());
        }
    }

    fn is_mixed(&self, node: usize) -> bool {
        self.replicas[node].standing().is_mixed
    }

    /// Node 0 fails, and these report in this order. Returns the one that takes the role.
    fn fail_over(&mut self, nodes: [usize; 2]) -> usize {
        self.elect(&nodes);
        loop {
            if let Some(node) = nodes.into_iter().find(|node| self.replicas[*node].is_primary()) {
                return node;
            }
            self.end_turns(&nodes);
            let proposal = self.proposed.pop().expect("the elected replica yields");
            self.commit(proposal, &nodes);
        }
    }

    fn read(&mut self, node: usize, ticket: u64) {
        self.replicas[node].read(self.now_ms, ticket, Level::Quorum).expect("a primary");
    }
}

/// Returns whether the protocol did the right thing.
type Scenario = fn() -> bool;

/// A deposed primary does not confirm reads, even if an old acknowledgement arrives late.
fn a_replaced_primary_confirms_no_read() -> bool {
    let mut harness = Harness::new();
    harness.end_turns(&[0]);
    harness.deliver(&ALL);
    let late = std::mem::take(&mut harness.messages);
    harness.elect(&[1, 2]);
    harness.exchange(&[1, 2]);
    harness.read(0, 7);
    harness.messages = late;
    harness.deliver(&ALL);
    harness.end_turns(&[0]);
    !harness.confirmed.contains(&7)
}

/// A write that only a learner has is not confirmed.
fn a_learner_does_not_count() -> bool {
    let mut harness = Harness::new();
    harness.learn(3, 2, &ALL);
    harness.exchange(&ALL);
    harness.write(0, 7);
    harness.exchange(&[0, 3]);
    !harness.confirmed.contains(&7)
}

/// While the primary does not know whether the learner was admitted, a majority of the old replica
/// set is not enough: the new set may elect another primary without it.
fn an_admission_needs_both_majorities() -> bool {
    let mut harness = Harness::new();
    harness.learn(3, 2, &ALL);
    harness.exchange(&ALL);
    harness.commit(Proposal::Admit { revision: harness.configuration.revision }, &[1, 3]);
    harness.write(0, 7);
    harness.exchange(&[0, 2]);
    !harness.confirmed.contains(&7)
}

/// A replica was removed and then made a learner, but has seen neither change. It will clear its
/// store when it sees the first, so its earlier acknowledgements must not admit it.
fn a_learner_that_may_still_clear_is_not_admitted() -> bool {
    let mut harness = Harness::new();
    harness.learn(3, 2, &[0, 1, 3]);
    harness.exchange(&ALL);
    harness.commit(Proposal::Admit { revision: harness.configuration.revision }, &[0, 1, 3]);
    harness.learn(2, 1, &[0, 1, 3]);
    harness.proposed.clear();
    harness.exchange(&ALL);
    harness.proposed.is_empty()
}

/// The same, but the primary sees both changes at once, after the replica has cleared its store.
fn a_learner_that_left_unnoticed_is_not_admitted() -> bool {
    let mut harness = Harness::new();
    harness.learn(3, 2, &ALL);
    harness.exchange(&ALL);
    harness.commit(Proposal::Admit { revision: harness.configuration.revision }, &[1, 2, 3]);
    harness.learn(2, 1, &ALL);
    harness.proposed.clear();
    harness.end_turns(&[0]);
    harness.proposed.is_empty()
}

/// Write 1:1 reaches only node 0, then 2:1 only another. Node 0 returns as primary and a read confirms
/// 1:1. From then on 2:1 must lose, although its version is higher (Raft's figure 8).
fn a_confirmed_write_beats_a_later_epoch() -> bool {
    let mut harness = Harness::new();
    harness.write(0, 1);
    harness.elect(&[1, 2]);
    let second = if harness.configuration.primary == Some(member(1)) { 1 } else { 2 };
    let third = 3 - second;
    // `prepare` would reject this write, as no replica has joined the epoch. The order must hold
    // anyway.
    let now_ms = harness.now_ms;
    harness.step(second, |replica, out| {
        replica.append(now_ms, Effect(0), out);
        out.push(Action::Answer(2, Outcome::Confirmed));
    });
    harness.elect(&[0, third]);
    harness.read(0, 7);
    harness.exchange(&[0, third]);
    assert!(harness.confirmed.contains(&7));
    harness.elect(&[second, third]);
    harness.configuration.primary == Some(member(third))
}

/// The primary's clock is as slow, and the replica's as fast, as the drift bound allows.
fn lease_expires_on_primary_before_grantor() -> bool {
    let (mut primary, mut replica) = (Leases::default(), Leases::default());
    let promise = replica.promise(5000, member(0), 700);
    // The grant arrives after a long delay.
    primary.take(900, ShardId::new(1), promise);
    let kept_ms = replica.kept_until_ms(member(0)) - 5000;
    let counted_ms = primary.lasts_until_ms(ShardId::new(1)) - 700;
    // One millisecond on the primary lasts 1.1 milliseconds on the replica.
    counted_ms * 11 / 10 <= kept_ms
}

/// The replica may have reported its position before it granted the lease.
fn an_outdated_primary_gets_no_lease() -> bool {
    let (mut primary, mut replica) = (Leases::default(), Leases::default());
    replica.configure(2);
    let promise = replica.promise(50, member(0), 10);
    primary.take(20, ShardId::new(1), promise);
    primary.configure(1);
    let counted = primary.lasts_until_ms(ShardId::new(1)) > 0;
    primary.configure(2);
    !counted && primary.lasts_until_ms(ShardId::new(1)) == 10 + LEASE_MS - LEASE_MARGIN_MS
}

/// Replicas do not wait for the lease to expire when a primary hands over.
fn a_primary_that_hands_over_has_no_lease() -> bool {
    let mut harness = Harness::new();
    let leased = |harness: &Harness| harness.replicas[0].leased_until_ms(|_| u64::MAX) > 0;
    assert!(leased(&harness));
    let revision = harness.configuration.revision;
    harness.commit(Proposal::Move { revision, to: member(1) }, &ALL);
    harness.exchange(&ALL);
    assert!(harness.proposed.contains(&Proposal::Seal { revision: revision + 1 }));
    !leased(&harness)
}

/// Both replicas stop at one position, and one is halfway through its resynchronisation when the
/// primary fails.
fn a_mixed_replica_yields_to_an_equal_one() -> bool {
    [[1, 2], [2, 1]].into_iter().all(|reporters| {
        let mut harness = Harness::new();
        harness.loses_last_range = true;
        harness.overflow_backlog();
        (0..2).for_each(|_| harness.exchange(&[0, 2]));
        assert!(harness.is_mixed(2) && !harness.is_mixed(1));
        harness.fail_over(reporters) == 1
    })
}

/// Both replicas need a resynchronisation, and one alone has a confirmed write.
fn the_replica_with_a_confirmed_write_stays_intact() -> bool {
    [1, 2].into_iter().all(|holder| {
        let mut harness = Harness::new();
        harness.loses_last_range = true;
        harness.write(0, 1);
        harness.exchange(&[0, holder]);
        harness.overflow_backlog();
        (0..2).for_each(|_| harness.exchange(&ALL));
        assert!(harness.confirmed == [1] && harness.is_mixed(3 - holder));
        !harness.is_mixed(holder) && harness.fail_over([1, 2]) == holder
    })
}

/// With a shared log, that replica needs no resynchronisation, even after its primary's re-election.
fn the_replica_with_a_confirmed_write_catches_up() -> bool {
    let mut harness = Harness::with(Replica::with_whole_backlog);
    harness.loses_last_range = true;
    harness.write(0, 1);
    harness.exchange(&[0, 1]);
    harness.overflow_backlog();
    harness.elect(&[0, 1]);
    (0..2).for_each(|_| harness.exchange(&[0, 1]));
    !harness.is_mixed(1) && harness.replicas[0].copies_in_step() == 1
}

#[test]
fn a_former_primary_stays_intact_until_a_lagging_replica_could_replace_it() {
    let mut harness = Harness::new();
    harness.overflow_backlog();
    (0..2).for_each(|_| harness.exchange(&[0, 1]));
    harness.write(0, 1);
    harness.elect(&[1, 2]);
    harness.loses_last_range = true;
    (0..2).for_each(|_| harness.exchange(&ALL));
    assert!(harness.replicas[1].is_primary() && harness.is_mixed(2) && !harness.is_mixed(0));
}

#[test]
fn replicas_resynchronise_in_turn_but_do_not_wait_for_a_stuck_one() {
    let mut harness = Harness::new();
    harness.overflow_backlog();
    (0..4).for_each(|_| harness.exchange(&ALL));
    assert_eq!(harness.replicas[0].copies_in_step(), 2);

    harness.loses_last_range = true;
    harness.overflow_backlog();
    (0..2).for_each(|_| harness.exchange(&ALL));
    assert!(harness.is_mixed(1) != harness.is_mixed(2));
    (0..20).for_each(|_| harness.exchange(&ALL));
    assert!(harness.is_mixed(1) && harness.is_mixed(2));
    // An election ends even if all stores are mixed.
    harness.fail_over([1, 2]);
}

/// Node 0 follows a new primary without having its configuration, and then a forced quorum loses that.
#[test]
fn a_group_skips_an_epoch_that_raft_has_lost() {
    let mut harness = Harness::new();
    let kept = harness.configuration.clone();
    let primary = harness.fail_over([1, 2]);
    harness.exchange(&[0, primary]);
    let lost_epoch = std::mem::replace(&mut harness.configuration, kept).epoch;
    for node in [1, 2] {
        harness.replicas[node] = Replica::new(member(node));
    }
    harness.proposed.clear();
    for _ in 0..3 * UNLISTED_MS_MAX / BEAT_MS {
        harness.end_turns(&[0, 1, 2]);
        for proposal in std::mem::take(&mut harness.proposed) {
            if harness.configuration.apply(proposal) {
                harness.inform(&[0, 1, 2]);
            }
        }
    }
    assert!(harness.replicas[0].is_primary());
    assert_eq!(harness.configuration.epoch, lost_epoch + 1);
}

#[test]
fn rare_schedules_pass_and_detect_their_faults() {
    let scenarios: [(Scenario, &[Fault]); 12] = [
        (the_replica_with_a_confirmed_write_catches_up, &[Fault::DroppedUncommitted]),
        (a_mixed_replica_yields_to_an_equal_one, &[Fault::MixedPrimary]),
        (the_replica_with_a_confirmed_write_stays_intact, &[Fault::EagerResync]),
        (lease_expires_on_primary_before_grantor, &[Fault::NoMargin, Fault::LateCount]),
        (an_outdated_primary_gets_no_lease, &[Fault::OutdatedPromise]),
        (a_primary_that_hands_over_has_no_lease, &[Fault::KeptLease]),
        (a_replaced_primary_confirms_no_read, &[Fault::NoBarrier, Fault::JoinedBarrier]),
        (a_learner_does_not_count, &[Fault::CountedLearner]),
        (an_admission_needs_both_majorities, &[Fault::SingleMajority]),
        (a_learner_that_may_still_clear_is_not_admitted, &[Fault::StaleLearner]),
        (a_learner_that_left_unnoticed_is_not_admitted, &[Fault::SkippedRevision]),
        (a_confirmed_write_beats_a_later_epoch, &[Fault::StalePosition]),
    ];
    for (index, (passes, faults)) in scenarios.into_iter().enumerate() {
        plant(None);
        assert!(passes(), "scenario {index}");
        for &fault in faults {
            plant(Some(fault));
            assert!(!passes(), "scenario {index} does not detect {fault:?}");
        }
    }
    plant(None);
}

/// Counts the messages sent in `turns` turns of 50 ms while all connections are alive. Only `nodes`
/// run turns.
fn messages_of(harness: &mut Harness, turns: usize, nodes: &[usize]) -> usize {
    let mut sent = 0;
    for _ in 0..turns {
        let now_ms = harness.now_ms;
        for (node, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            harness.replicas[node].heard(now_ms, member(from));
        }
        harness.end_turns(nodes);
        sent += harness.messages.len();
        harness.deliver(&ALL);
        harness.deliver(&ALL);
    }
    sent
}

#[test]
fn idle_primary_sends_few_heartbeats_and_accepts_writes() {
    let mut harness = Harness::new();
    assert!(harness.replicas.iter().all(Replica::is_quiet));
    assert!(messages_of(&mut harness, 100, &ALL) <= 12, "two messages a second");
    harness.write(0, 1);
    assert!(!harness.replicas[0].is_quiet());
    harness.exchange(&ALL);
    assert!(harness.confirmed.contains(&1) && harness.replicas[0].is_quiet());
}

/// The old primary's connections stay alive, but the replicas follow a new primary that it never
/// learns of.
#[test]
fn deposed_primary_soon_rejects_writes() {
    let mut harness = Harness::new();
    harness.elect(&[1, 2]);
    messages_of(&mut harness, 40, &[0]);
    assert!(harness.replicas[0].is_primary());
    assert_eq!(harness.replicas[0].prepare(harness.now_ms, Level::Quorum), Err(Refusal::NoQuorum));
    messages_of(&mut harness, 40, &[0]);
    assert_eq!(harness.replicas[0].prepare(harness.now_ms, Level::One), Err(Refusal::Isolated));
}

/// Whether node 0 accepts a write, after each of `turns` turns.
fn accepts_writes(harness: &mut Harness, turns: u64) -> Vec<bool> {
    let turn = |_| {
        messages_of(harness, 1, &ALL);
        harness.replicas[0].prepare(harness.now_ms, Level::Quorum).is_ok()
    };
    (0..turns).map(turn).collect()
}

#[test]
fn handover_pauses_writes_while_its_commit_is_slow() {
    let mut harness = Harness::new();
    let revision = harness.configuration.revision;
    harness.commit(Proposal::Move { revision, to: member(1) }, &ALL);
    assert!(!accepts_writes(&mut harness, SEAL_MS_MAX / BEAT_MS).contains(&true));
    assert!(harness.proposed.contains(&Proposal::Seal { revision: revision + 1 }));

    // Raft has no leader. The proposal is repeated, but writes are accepted most of the time.
    harness.proposed.clear();
    let accepted = accepts_writes(&mut harness, 100).into_iter().filter(|it| *it).count();
    assert!(accepted >= 80, "{accepted} of 100");
    assert!(harness.proposed.contains(&Proposal::Seal { revision: revision + 1 }));
}

#[test]
fn handover_waits_for_writes_that_need_more_replicas() {
    let mut harness = Harness::new();
    let (now_ms, revision) = (harness.now_ms, harness.configuration.revision);
    harness.step(0, |replica, out| {
        replica.append(now_ms, Effect(0), out);
        replica.confirm(now_ms, 1, Level::All).expect("a primary");
        replica.wait_for_copies(2, 3, u64::MAX).expect("a primary");
    });
    harness.exchange(&[0, 1]);
    harness.commit(Proposal::Move { revision, to: member(1) }, &ALL);
    harness.exchange(&[0, 1]);
    assert_eq!(harness.proposed, []);
    harness.exchange(&ALL);
    assert_eq!(harness.confirmed, [1]);
    assert!(harness.proposed.contains(&Proposal::Seal { revision: revision + 1 }));
}

#[test]
fn primary_tracks_replica_lag() {
    let mut harness = Harness::new();
    harness.write(0, 1);
    harness.replicas[0].append(harness.now_ms, Effect(0), &mut Vec::new());
    let lags =
        |harness: &Harness| harness.replicas[0].lags().map(|(_, lag)| lag).collect::<Vec<_>>();
    assert_eq!((lags(&harness), harness.replicas[0].position().seq()), (vec![Some(2), Some(2)], 2));
    harness.replicas[0].wait_for_copies(2, 2, harness.now_ms + 900).expect("a primary");
    harness.exchange(&[0, 1]);
    assert_eq!((lags(&harness), harness.replicas[0].copies_in_step()), (vec![Some(0), Some(2)], 1));
    assert!(harness.confirmed.contains(&1) && !harness.confirmed.contains(&2));
    harness.replicas[0].reconnected(member(2));
    harness.exchange(&ALL);
    assert!(harness.confirmed.contains(&2));
}

fn effects(messages: &[(usize, Member, Message<Effect>)]) -> usize {
    let effects_in = |message: &Message<Effect>| match message {
        Message::Append { effects, .. } => effects.len(),
        _ => 0,
    };
    messages.iter().map(|(.., message)| effects_in(message)).sum()
}

#[test]
fn acknowledgement_completes_a_write_without_another_turn() {
    let mut harness = Harness::new();
    harness.write(0, 1);
    assert!(harness.replicas[0].has_to_send());
    harness.end_turns(&[0]);
    harness.write(0, 2);
    (0..2).for_each(|_| harness.deliver(&[0, 1]));
    assert_eq!(harness.confirmed, [1]);
    assert!(harness.replicas[0].has_to_send(), "the second write is unsent");
    harness.end_turns(&[0]);
    (0..2).for_each(|_| harness.deliver(&[0, 1]));
    assert_eq!(harness.confirmed, [1, 2]);
    assert!(harness.replicas.iter().all(|replica| !replica.has_to_send()));
}

#[test]
fn queued_messages_are_not_retransmitted() {
    let mut harness = Harness::new();
    harness.write(0, 1);
    harness.end_turns(&[0]);
    harness.messages.clear();
    for is_sending in [true, false] {
        for _ in 0..6 {
            let now_ms = harness.now_ms;
            let to = [1, 2].into_iter().filter(|_| is_sending);
            to.for_each(|to| harness.replicas[0].is_sending(now_ms, member(to)));
            harness.end_turns(&[0]);
        }
        assert_eq!(effects(&harness.messages) == 0, is_sending);
    }
}

/// Retransmitting a large effect would only delay the original.
#[test]
fn large_effect_is_sent_once_and_awaited() {
    let mut harness = Harness::new();
    harness.effect_bytes = 5000;
    harness.write(0, 1);
    let in_flight = std::mem::take(&mut harness.messages);
    (0..60).for_each(|_| harness.end_turns(&[0]));
    assert_eq!((effects(&in_flight), effects(&harness.messages)), (2, 0));
    harness.messages = in_flight;
    (0..2).for_each(|_| harness.deliver(&ALL));
    harness.end_turns(&[0]);
    assert!(harness.confirmed.contains(&1));
}

/// The large effect pushes the small one out of the backlog. A full resynchronisation would wait for
/// the transaction, which waits for its prepared record to be confirmed.
#[test]
fn small_effect_before_a_large_one_needs_no_resynchronisation() {
    let mut harness = Harness::new();
    harness.replicas[0].hold_back(true);
    for (ticket, bytes) in [(1, 1), (2, 5000), (3, 1), (4, 60)] {
        harness.effect_bytes = bytes;
        harness.write(0, ticket);
    }
    harness.exchange(&ALL);
    assert_eq!(harness.confirmed, [1, 2, 3, 4]);
}

/// Whether node 2 of a group needs a full resynchronisation after it has missed this many writes.
fn resynchronises_after(harness: &mut Harness, writes: u64) -> bool {
    (harness.effect_bytes, harness.loses_last_range) = (12, true);
    for ticket in 0..writes {
        harness.write(0, ticket);
        harness.exchange(&[0, 1]);
    }
    harness.exchange(&ALL);
    assert!(
        harness.is_mixed(2) || harness.replicas[2].position() == harness.replicas[0].position()
    );
    harness.is_mixed(2)
}

#[test]
fn groups_take_turns_with_the_pool_and_return_what_no_replica_can_use() {
    let pool = BacklogPool::new(50 * 20);
    let mut groups = [(); 3].map(|()| Harness::with_pool(&pool));
    assert!(!resynchronises_after(&mut groups[0], 50));
    assert!(resynchronises_after(&mut groups[1], 51));
    assert!(!resynchronises_after(&mut groups[2], 50));
}
