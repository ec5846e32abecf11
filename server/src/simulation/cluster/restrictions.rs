//! Under every restriction and by every route, each write that it forbids leaves the data unchanged,
//! and the others run.
//!
//! The restrictions come from [`Restriction::ALL`], and the commands from the command table.

use velodrome_net::{Chunk, Event as WireEvent};
use velodrome_protocol::command::{Spec, flags};

use super::shared_log::{self, changes};
use super::write_examples::{Example, Matrix, keys_of, with_keys, write_commands};
use super::{HistoryClient, SimCluster, TestConn};
use crate::session::Profile;
use crate::shard::restrictions::{Refusal, Restriction};

type Sim = SimCluster<HistoryClient>;

/// The commands that are tried at the same time.
const COMMANDS_AT_ONCE: usize = 12;
/// Longer than any route takes.
const PATIENCE_MS: u64 = 100;
/// For trials that contend for locks.
const REPLY_MS_MAX: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Bare,
    Multi,
    /// After a read of another key, which another node may have.
    WideMulti,
    Script,
    WideScript,
    Memcached,
}

/// One example on its way by one route.
struct Trial {
    spec: &'static Spec,
    form: Form,
    client: TestConn,
    request: String,
    received: String,
}

/// A cluster of three nodes, one of which is restricted.
struct Bench {
    sim: Sim,
    primary: usize,
    /// The hash tag of the examples' keys, which `primary` has.
    tag: String,
    other_key: String,
    admin: TestConn,
    /// Connections that are not in use, each with whether it speaks memcached.
    idle: Vec<(TestConn, bool)>,
    prefix_count: usize,
    faults: Vec<String>,
}

fn forbids(restriction: Restriction, spec: &Spec) -> bool {
    restriction != Restriction::OutOfMemory || spec.flags.contains(flags::DENYOOM)
}

fn forms_of(example: &Example) -> Vec<Form> {
    if example.is_memcached {
        return vec![Form::Memcached];
    }
    let mut forms = vec![Form::Bare];
    if !example.spec.flags.contains(flags::NO_MULTI) {
        forms.extend([Form::Multi, Form::WideMulti]);
    }
    if !example.spec.flags.contains(flags::NOSCRIPT) {
        forms.extend([Form::Script, Form::WideScript]);
    }
    forms
}

impl Trial {
    /// The reply to the request that follows the example.
    fn last_reply(&self) -> &'static str {
        if self.form == Form::Memcached { "MN\r\n" } else { "$3\r\nend\r\n" }
    }

    fn is_answered(&self) -> bool {
        self.received.ends_with(self.last_reply())
    }

    fn has_succeeded(&self) -> bool {
        let is_error = |line: &str| {
            line.contains("ERROR") || line.starts_with('-') && line.parse::<f64>().is_err()
        };
        self.is_answered() && !self.received.lines().any(is_error)
    }

    fn was_refused_with(&self, error: &str) -> bool {
        let code = error.split(' ').next().expect("an error has a code");
        let expected = if self.form == Form::Memcached { "SERVER_ERROR" } else { code };
        self.is_answered() && self.received.contains(expected)
    }
}

impl Bench {
    fn new(mut sim: Sim, tag: String, other_key: String) -> Self {
        for node in sim.nodes.iter_mut().flatten() {
            node.free_conn_indexes.iter_mut().for_each(|free| free.extend(64..256));
        }
        let primary = sim.primary_of(&tag);
        let admin = sim.connect_to(primary);
        let idle = Vec::new();
        let faults = Vec::new();
        Self { sim, primary, tag, other_key, admin, idle, prefix_count: 0, faults }
    }

    fn connect(&mut self, at: usize, is_memcached: bool) -> TestConn {
        let fits = |it: &(TestConn, bool)| it.0.node_index == at && it.1 == is_memcached;
        if let Some(found) = self.idle.iter().position(fits) {
            return self.idle.swap_remove(found).0;
        }
        let (shard, conn) = self.sim.open(at, Profile { is_memcached, ..Profile::default() });
        TestConn { node_index: at, shard, conn }
    }

    /// Makes a trial with keys of its own, and adds the requests that prepare them to `set_up`.
    fn prepare(&mut self, example: &Example, form: Form, at: usize, set_up: &mut String) -> Trial {
        self.prefix_count += 1;
        let prefix = format!("{}{}:", self.tag, self.prefix_count);
        *set_up += &with_keys(&example.set_up, &prefix);
        set_up.push('\n');
        let command = &example.request;
        let other = &self.other_key;
        let keys: Vec<&str> = keys_of(command).collect();
        let script = |first_call: &str, first_key: &str| {
            let body = format!("{first_call} return redis.call(unpack(ARGV))");
            let count = keys.len() + 1;
            let keys = keys.join(" ");
            format!("EVAL \"{body}\" {count} {first_key} {keys} {command}\nECHO end\n")
        };
        let request = match form {
            Form::Bare => format!("{command}\nECHO end\n"),
            Form::Multi => format!("MULTI\n{command}\nEXEC\nECHO end\n"),
            Form::WideMulti => format!("MULTI\nGET {other}\n{command}\nEXEC\nECHO end\n"),
            Form::Script => script("", &self.tag),
            Form::WideScript => script("redis.call('GET', KEYS[1])", other),
            Form::Memcached => format!("{command}\r\nmn\r\n"),
        };
        let client = self.connect(at, example.is_memcached);
        let request = with_keys(&request, &prefix);
        Trial { spec: example.spec, form, client, request, received: String::new() }
    }

    fn start(&mut self, trials: &[Trial]) {
        for Trial { client, request, .. } in trials {
            let bytes = Chunk::copied(request.as_bytes());
            let event = WireEvent::Received { conn: client.conn, bytes };
            self.sim.wire_of(*client).events.push_back(event);
        }
    }

    /// Runs until all trials have their replies, or the time is over.
    fn wait_for(&mut self, trials: &mut [Trial], ms: u64) {
        let end_ms = self.sim.now_ms + ms;
        while self.sim.now_ms < end_ms && !trials.iter().all(Trial::is_answered) {
            self.sim.step();
            for Trial { client, received, .. } in &mut *trials {
                let bytes = self.sim.wire_of(*client).take(client.conn, usize::MAX);
                *received += &String::from_utf8_lossy(&bytes);
            }
        }
    }

    fn end(&mut self, trials: &[Trial]) {
        let answered = trials.iter().filter(|trial| trial.is_answered());
        self.idle.extend(answered.map(|trial| (trial.client, trial.form == Form::Memcached)));
    }

    fn impose(&mut self, restriction: Option<Restriction>) {
        self.sim.shards_of(self.primary).for_each(|it| it.restrictions.imposed = restriction);
    }

    /// Whether an example changes data when nothing is restricted.
    fn is_effective(&mut self, example: &Example) -> bool {
        let mut set_up = String::new();
        let mut trials = [self.prepare(example, forms_of(example)[0], self.primary, &mut set_up)];
        self.sim.request(self.admin, &set_up);
        let before = changes(&mut self.sim, self.primary);
        self.start(&trials);
        self.wait_for(&mut trials, PATIENCE_MS);
        self.end(&trials);
        trials[0].has_succeeded() && changes(&mut self.sim, self.primary) > before
    }

    /// Tries examples by every route. The restriction forbids all of them or none.
    fn try_under(&mut self, restriction: Restriction, examples: &[&Example]) {
        let mut trials = Vec::new();
        let mut set_up = String::new();
        let is_forbidden = forbids(restriction, examples[0].spec);
        for example in examples {
            for form in forms_of(example) {
                for at in [self.primary, (self.primary + 1) % 3] {
                    // As in Redis, a full node queues nothing for its own clients.
                    let queues = matches!(form, Form::Multi | Form::WideMulti);
                    if is_forbidden || !(queues && at == self.primary) {
                        trials.push(self.prepare(example, form, at, &mut set_up));
                    }
                }
            }
        }
        self.sim.request(self.admin, &format!("FLUSHALL\n{set_up}"));
        self.impose(Some(restriction));
        let before = changes(&mut self.sim, self.primary);
        self.start(&trials);
        let delays = restriction.refusal() == Refusal::Delay;
        self.wait_for(&mut trials, if delays { PATIENCE_MS } else { REPLY_MS_MAX });
        if is_forbidden == (changes(&mut self.sim, self.primary) > before) {
            let names: Vec<_> = examples.iter().map(|it| it.spec.full_name).collect();
            self.faults.push(format!("{restriction:?}: wrong changes by one of {names:?}"));
        }
        if delays {
            self.expect(restriction, &trials, "waits", |trial| !trial.is_answered());
        }
        self.impose(None);
        self.wait_for(&mut trials, REPLY_MS_MAX);
        match restriction.refusal() {
            Refusal::Error(error) if is_forbidden => {
                self.expect(restriction, &trials, "fails", |it| it.was_refused_with(error));
            }
            _ => self.expect(restriction, &trials, "runs", Trial::has_succeeded),
        }
        self.end(&trials);
    }

    fn expect(
        &mut self,
        restriction: Restriction,
        trials: &[Trial],
        expected: &str,
        holds: impl Fn(&Trial) -> bool,
    ) {
        for Trial { spec, form, client, received, .. } in trials.iter().filter(|it| !holds(it)) {
            let entry = if client.node_index == self.primary { "primary" } else { "other node" };
            self.faults.push(format!(
                "{restriction:?}: expected that {} {expected} ({form:?}, {entry}): {received:?}",
                spec.full_name
            ));
        }
    }

    fn check_every_write(mut self) {
        let matrix = Matrix::read();
        let mut examples = Vec::new();
        for spec in write_commands() {
            match matrix.examples_of(spec).into_iter().find(|it| self.is_effective(it)) {
                Some(example) => examples.push(example),
                None => self.faults.push(format!("no case of {} changes data", spec.full_name)),
            }
        }
        for restriction in Restriction::ALL {
            for is_forbidden in [true, false] {
                // A command without keys would disturb the others.
                let (keyless, keyed): (Vec<_>, Vec<_>) = examples
                    .iter()
                    .filter(|it| forbids(restriction, it.spec) == is_forbidden)
                    .partition(|it| keys_of(&it.request).next().is_none());
                for examples in keyed.chunks(COMMANDS_AT_ONCE).chain(keyless.chunks(1)) {
                    self.try_under(restriction, examples);
                }
            }
        }
        assert!(self.faults.is_empty(), "{}", self.faults.join("\n"));
    }
}

#[test]
fn restrictions_hold_for_every_write_with_one_primary() {
    let (sim, _) = shared_log::cluster(1, 2);
    Bench::new(sim, "{a}".into(), "other".into()).check_every_write();
}

#[test]
fn restrictions_hold_for_every_write_with_spread_primaries() {
    let (sim, _) = shared_log::cluster_with(1, 2, |_| {});
    let tag = format!("{{{}}}", sim.key_on_node(0));
    let other_key = sim.key_on_node(2);
    Bench::new(sim, tag, other_key).check_every_write();
}

/// Its own node becomes the primary, and so must judge it again.
#[test]
fn a_write_that_has_waited_for_a_failover_obeys_a_later_restriction() {
    let mut sim = Sim::formed(1);
    let key = sim.key_on_node(1);
    let survivors: Vec<_> = (0..sim.nodes.len()).filter(|at| *at != 1).collect();
    let writers: Vec<_> = survivors.iter().map(|at| sim.connect_to(*at)).collect();
    let reader = sim.connect_to(0);
    let impose = |sim: &mut Sim, restriction| {
        for &at in &survivors {
            sim.shards_of(at).for_each(|it| it.restrictions.imposed = restriction);
        }
    };
    sim.nodes[1] = None;
    sim.advance_time(50);
    writers.iter().for_each(|writer| sim.send(*writer, &format!("SET {key} a")));
    sim.advance_time(20);
    impose(&mut sim, Some(Restriction::PausedWrites));
    sim.advance_time(3000);
    assert_eq!(sim.request(reader, &format!("EXISTS {key}")), ":0");
    impose(&mut sim, None);
    writers.iter().for_each(|writer| assert_eq!(sim.replies(*writer), "+OK"));
}
