//! The hold on a source's writes, which is undone unless the migration succeeds.
//!
//! The hold is `min-replicas-to-write` at a number that no server has. Redis, Valkey and Velodrome then refuse every
//! write with an error, and go on with reads and replication. A replica ignores the setting until it is promoted.

use std::collections::BTreeMap;
use std::process;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use velodrome_protocol::resp::Value;

use super::failover::RETRY_DELAY;
use super::interruption::Interruption;
use crate::connection::{Connection, RequestError, text_of};
use crate::{Failure, usage_error};

pub(super) const REPLICAS: &str = "min-replicas-to-write";
const REPLICAS_HELD: &str = "1000";
/// At 0, Redis ignores the other setting.
const LAG: &str = "min-replicas-max-lag";
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(20);
const RELEASE_ATTEMPTS_MAX: usize = 25;

/// One server of a source.
#[derive(Clone)]
pub(super) struct Server {
    address: String,
    connect: Arc<dyn Fn() -> Result<Connection, Failure> + Send + Sync>,
}

/// All that take the writes of a source, or would after a failover.
#[derive(Default)]
pub(super) struct Servers {
    pub(super) primaries: Vec<Server>,
    pub(super) replicas: Vec<Server>,
    /// The addresses of further replicas.
    pub(super) unreachable: Vec<String>,
}

/// A source that refuses writes. A thread gives them back, unless it is told in time that all went well.
pub(super) struct Hold {
    since: Instant,
    /// Where to run which commands to undo it.
    undo: String,
    /// The addresses of the replicas that it does not cover.
    uncovered: Vec<String>,
    has_succeeded: Sender<bool>,
    watchdog: Option<JoinHandle<()>>,
}

/// The part of a hold on one server.
#[derive(Clone)]
struct Part {
    server: Server,
    changes: Vec<Change>,
}

#[derive(Clone)]
struct Change {
    setting: &'static str,
    before: String,
    held: &'static str,
}

impl Server {
    pub(super) fn new(
        address: String,
        connect: impl Fn() -> Result<Connection, Failure> + Send + Sync + 'static,
    ) -> Self {
        Self { address, connect: Arc::new(connect) }
    }

    pub(super) fn connect(&self) -> Result<Connection, Failure> {
        (self.connect)()
    }

    /// Fails if it would not let itself be held.
    pub(super) fn require_holdable(&self) -> Result<(), Failure> {
        let server = &mut self.connect()?;
        setting(server, REPLICAS).and_then(|it| set(server, REPLICAS, &it)).map_err(cannot_hold)
    }
}

impl Hold {
    /// The source gets its writes back after `limit`, whatever the migration is doing.
    pub(super) fn begin(
        servers: Servers,
        limit: Duration,
        interruption: &Interruption,
    ) -> Result<Self, Failure> {
        let Servers { primaries, replicas, unreachable: mut uncovered } = servers;
        let mut primaries = primaries.iter().map(Part::plan).collect::<Result<Vec<_>, _>>()?;
        let plan =
            |it: &Server| Part::plan(it).map_err(|_| uncovered.push(it.address.clone())).ok();
        let mut replicas: Vec<_> = replicas.iter().filter_map(plan).collect();
        let parts: Vec<Part> = primaries.iter().chain(&replicas).map(|it| it.0.clone()).collect();
        let undo = undo_of(&parts);
        interruption.defer();
        eprintln!("Holding the source's writes. Should this command be killed, run {undo}");
        let (has_succeeded, outcome) = channel();
        let interruption = interruption.clone();
        let watchdog = Some(thread::spawn(move || watch(&outcome, &interruption, limit, &parts)));
        let mut hold = Self { since: Instant::now(), undo, uncovered, has_succeeded, watchdog };
        // Replicas come first, because no application waits for them.
        for (part, connection) in &mut replicas {
            if part.apply(connection).is_err() {
                hold.uncovered.push(part.server.address.clone());
            }
        }
        for (part, connection) in &mut primaries {
            part.apply(connection).map_err(cannot_hold)?;
        }
        Ok(hold)
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.since.elapsed()
    }

    /// Leaves the source as it is, and returns what to tell the user about it.
    pub(super) fn keep(self) -> String {
        // If it is too late for that, the watchdog ends the process before the hold is dropped.
        let _ = self.has_succeeded.send(true);
        let mut text = format!("The source refuses writes. To open it again, run {}\n", self.undo);
        if !self.uncovered.is_empty() {
            text += &format!(
                "Warning: these replicas could not be held, and would accept writes after a failover: {}. Stop them, \
                 or run there: CONFIG SET {REPLICAS} {REPLICAS_HELD}\n",
                self.uncovered.join(", ")
            );
        }
        text
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // The watchdog has ended if it was told of a success.
        let _ = self.has_succeeded.send(false);
        let _ = self.watchdog.take().map(JoinHandle::join);
    }
}

impl Part {
    fn plan(server: &Server) -> Result<(Self, Connection), Failure> {
        let mut connection = server.connect()?;
        let before = setting(&mut connection, REPLICAS).map_err(cannot_hold)?;
        let mut changes = vec![Change { setting: REPLICAS, before, held: REPLICAS_HELD }];
        if setting(&mut connection, LAG).is_ok_and(|it| it == "0") {
            changes.push(Change { setting: LAG, before: "0".into(), held: "10" });
        }
        Ok((Self { server: server.clone(), changes }, connection))
    }

    fn apply(&self, connection: &mut Connection) -> Result<(), RequestError> {
        self.changes.iter().try_for_each(|it| set(connection, it.setting, it.held))
    }

    /// Returns whether it has succeeded.
    fn release(&self) -> bool {
        let attempt = || -> Result<(), Failure> {
            let connection = &mut self.server.connect()?;
            Ok(self.changes.iter().try_for_each(|it| set(connection, it.setting, &it.before))?)
        };
        (0..RELEASE_ATTEMPTS_MAX)
            .any(|_| attempt().inspect_err(|_| thread::sleep(RETRY_DELAY)).is_ok())
    }

    fn undo(&self) -> String {
        let command = |Change { setting, before, .. }: &Change| {
            // An earlier cutover has left its hold, and the value before that is unknown.
            format!("CONFIG SET {setting} {}", if before == REPLICAS_HELD { "0" } else { before })
        };
        self.changes.iter().map(command).collect::<Vec<_>>().join(", and ")
    }
}

fn undo_of(parts: &[Part]) -> String {
    if let [only] = parts {
        return format!("there: {}", only.undo());
    }
    let mut addresses = BTreeMap::<_, Vec<&str>>::new();
    parts.iter().for_each(|it| addresses.entry(it.undo()).or_default().push(&it.server.address));
    let groups = addresses.iter().map(|(undo, all)| format!("on {}: {undo}", all.join(", ")));
    groups.collect::<Vec<_>>().join("; ")
}

/// Releases the source after a failure. After a signal or too much time, it also ends the process.
fn watch(
    has_succeeded: &Receiver<bool>,
    interruption: &Interruption,
    limit: Duration,
    parts: &[Part],
) {
    let since = Instant::now();
    let cause = loop {
        match has_succeeded.recv_timeout(SIGNAL_POLL_INTERVAL) {
            Ok(true) => return,
            Ok(false) | Err(RecvTimeoutError::Disconnected) => break None,
            Err(_) if interruption.has_come() => break Some("was interrupted"),
            Err(_) if since.elapsed() > limit => break Some("took too long"),
            Err(_) => {}
        }
    };
    // A server that is down must not delay the others.
    let unreleased: Vec<&str> = thread::scope(|scope| {
        let threads: Vec<_> = parts.iter().map(|it| (it, scope.spawn(|| it.release()))).collect();
        let outcomes = threads.into_iter().map(|(it, thread)| (it, thread.join().unwrap_or(false)));
        outcomes.filter(|(_, is_released)| !is_released).map(|it| &*it.0.server.address).collect()
    });
    if !unreleased.is_empty() {
        let addresses = unreleased.join(", ");
        eprintln!(
            "The source is unreachable at {addresses}, and may still refuse writes: see above."
        );
    } else if parts[0].changes[0].before == REPLICAS_HELD {
        eprintln!("The source refuses writes, as it did before: see above.");
    } else {
        eprintln!("The source accepts writes again.");
    }
    if let Some(cause) = cause {
        eprintln!("velodrome: the cutover {cause}");
        process::exit(1);
    }
}

/// Whether a cutover has left its hold on this server.
pub(super) fn is_held(server: &mut Connection) -> Result<bool, RequestError> {
    setting(server, REPLICAS).map(|it| it == REPLICAS_HELD)
}

/// Ends the hold of an earlier cutover on the replicas of a primary that has been opened again. Otherwise the next
/// failover would bring it back.
pub(super) fn release_replicas(
    primary: &mut Connection,
    find_replicas: impl FnOnce() -> Result<Vec<Server>, Failure>,
) -> Result<(), Failure> {
    // A cutover needs CONFIG, so a server that refuses it has had none.
    let Some(value) = setting(primary, REPLICAS).ok().filter(|it| it != REPLICAS_HELD) else {
        return Ok(());
    };
    for replica in find_replicas()? {
        let connection = &mut replica.connect()?;
        if is_held(connection).unwrap_or(false) {
            set(connection, REPLICAS, &value)?;
            eprintln!("The target's replica {} is no longer held.", replica.address);
        }
    }
    Ok(())
}

fn setting(server: &mut Connection, name: &str) -> Result<String, RequestError> {
    server.call_with(&["CONFIG", "GET", name], |reply: &Value<'_>| text_of(reply.items().get(1)?))
}

fn set(server: &mut Connection, name: &str, value: &str) -> Result<(), RequestError> {
    server.call(&["CONFIG", "SET", name, value]).map(drop)
}

fn cannot_hold(error: RequestError) -> Failure {
    let reason = match error {
        RequestError::Rejected(text) => text,
        RequestError::Io { error, .. } => error.to_string(),
    };
    usage_error(format!(
        "--cutover needs CONFIG SET {REPLICAS} on the source ({}). {WITHOUT_FOLLOWING}",
        reason.trim_end()
    ))
}

/// What works on every source. Managed services forbid CONFIG, SYNC and PSYNC.
pub(super) const WITHOUT_FOLLOWING: &str = "Stop every writer and queue worker, run this command without \
    --follow and --cutover, and switch if it exits with 0";
