//! `--cutover`: the question, and the hold on the source's writes, which is undone unless the migration succeeds.
//!
//! The hold is `min-replicas-to-write` at a number that no server has. Redis, Valkey and Velodrome then refuse every
//! write with an error, and go on with reads and replication.

use std::io::{self, BufRead};
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use clap::Args;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use velodrome_protocol::resp::Value;

use super::failover::RETRY_DELAY;
use crate::connection::{Connection, RequestError, text_of};
use crate::{Failure, usage_error};

pub(super) const REPLICAS: &str = "min-replicas-to-write";
const REPLICAS_HELD: &str = "1000";
/// At 0, Redis ignores the other setting.
const LAG: &str = "min-replicas-max-lag";
/// The source gets its writes back after this time, whatever the migration is doing.
const HOLD_MAX: Duration = Duration::from_secs(10);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(20);
const RELEASE_ATTEMPTS_MAX: usize = 25;
/// The target has caught up when it is less than this behind.
pub(super) const LAG_MAX: Duration = Duration::from_millis(400);

#[derive(Args)]
pub(super) struct CutoverOptions {
    /// With --follow: catch up, ask, make the source refuse writes, copy the rest, and exit. If that fails, the
    /// source accepts writes again
    #[arg(long, requires = "follow")]
    cutover: bool,
    /// Do not ask before the cutover
    #[arg(long, requires = "cutover")]
    yes: bool,
}

/// Makes a new connection to the source.
pub(super) type Connect = Arc<dyn Fn() -> Result<Connection, Failure> + Send + Sync>;

/// How a command that follows a source comes to its end: by a signal, or by a cutover.
pub(super) struct Ending {
    is_signalled: Arc<AtomicBool>,
    cutover: Option<Cutover>,
}

struct Cutover {
    connect: Connect,
    state: State,
    /// A signal may end the process at once, because the source is not held.
    may_exit: Arc<AtomicBool>,
}

enum State {
    Unasked,
    Asked(Receiver<bool>),
    Confirmed,
    Held(Hold),
}

/// A source that refuses writes. A thread gives them back, unless it is told in time that all went well.
struct Hold {
    since: Instant,
    /// The commands that undo it.
    undo: String,
    has_succeeded: Sender<bool>,
    watchdog: Option<JoinHandle<()>>,
}

impl Ending {
    /// Fails if the source would not let itself be held.
    pub(super) fn new(options: &CutoverOptions, connect: Connect) -> Result<Self, Failure> {
        let is_signalled = Arc::<AtomicBool>::default();
        let state = if options.yes { State::Confirmed } else { State::Unasked };
        let cutover =
            options.cutover.then(|| Cutover { connect, state, may_exit: Arc::new(true.into()) });
        if let Some(Cutover { connect, .. }) = &cutover {
            let source = &mut connect()?;
            setting(source, REPLICAS)
                .and_then(|it| set(source, REPLICAS, &it))
                .map_err(cannot_hold)?;
        }
        // Without a cutover, the first signal asks to catch up, and the second ends the process.
        let may_exit = cutover.as_ref().map_or(&is_signalled, |it| &it.may_exit);
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            let registered = flag::register_conditional_shutdown(signal, 1, may_exit.clone())
                .and_then(|_| flag::register(signal, is_signalled.clone()));
            registered.map_err(|error| format!("cannot handle signals: {error}"))?;
        }
        Ok(Self { is_signalled, cutover })
    }

    /// What the user does next, once the first copy is complete.
    pub(super) fn advice(&self) -> &'static str {
        match self.cutover {
            Some(_) => "Now following.",
            None => {
                "Now following. To switch, hold the writers, stop this command, and then point them at the target."
            }
        }
    }

    /// Whether the source's remaining writes are to be copied now.
    pub(super) fn is_due(&self) -> bool {
        self.held_for().is_some() || self.is_signalled.load(Ordering::Relaxed)
    }

    pub(super) fn awaits_cutover(&self) -> bool {
        self.cutover.is_some() && self.held_for().is_none()
    }

    pub(super) fn held_for(&self) -> Option<Duration> {
        match &self.cutover.as_ref()?.state {
            State::Held(hold) => Some(hold.since.elapsed()),
            _ => None,
        }
    }

    /// Called whenever the target has caught up: asks the question, and holds the source once it is answered.
    pub(super) fn caught_up(&mut self) -> Result<(), Failure> {
        let Some(cutover) = &mut self.cutover else { return Ok(()) };
        match &cutover.state {
            State::Unasked => cutover.state = State::Asked(ask()),
            State::Asked(answer) => match answer.try_recv() {
                Ok(true) => cutover.state = State::Confirmed,
                Ok(false) => {
                    return Err(
                        "no cutover: the source is unchanged. --yes skips the question".into()
                    );
                }
                Err(_) => {}
            },
            State::Confirmed => {
                cutover.may_exit.store(false, Ordering::SeqCst);
                cutover.state = State::Held(Hold::begin(&cutover.connect, &self.is_signalled)?);
            }
            State::Held(_) => {}
        }
        Ok(())
    }

    /// Leaves a held source as it is, and returns what to tell the user about it.
    pub(super) fn succeed(self) -> String {
        let Some(Cutover { state: State::Held(hold), .. }) = self.cutover else {
            return String::new();
        };
        // If it is too late for that, the watchdog ends the process before the hold is dropped.
        let _ = hold.has_succeeded.send(true);
        format!(
            "The cutover took {:.2} s. Point the applications at the target now.\n\
             The source refuses writes. To open it again, run there: {}\n",
            hold.since.elapsed().as_secs_f64(),
            hold.undo
        )
    }
}

/// Asks in the background, so that the migration keeps up meanwhile.
fn ask() -> Receiver<bool> {
    eprint!("The target has caught up. Make the source refuse writes, and finish? [y/N] ");
    let (answer, received) = channel();
    thread::spawn(move || {
        let line = io::stdin().lock().lines().next().and_then(Result::ok).unwrap_or_default();
        answer.send(matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
    });
    received
}

impl Hold {
    fn begin(connect: &Connect, is_signalled: &Arc<AtomicBool>) -> Result<Self, Failure> {
        let source = &mut connect()?;
        let mut changes =
            vec![(REPLICAS, setting(source, REPLICAS).map_err(cannot_hold)?, REPLICAS_HELD)];
        changes.extend(setting(source, LAG).ok().filter(|it| it == "0").map(|it| (LAG, it, "10")));
        // An earlier cutover has left its hold, and the value before that is unknown.
        let was_held = changes[0].1 == REPLICAS_HELD;
        let undo = changes.iter().map(|(name, before, _)| {
            format!(
                "CONFIG SET {name} {}",
                if before == REPLICAS_HELD { "0" } else { before.as_str() }
            )
        });
        let undo = undo.collect::<Vec<_>>().join(", and ");
        eprintln!("Holding the source's writes. Should this command be killed, run there: {undo}");
        let (has_succeeded, outcome) = channel();
        let watchdog = thread::spawn({
            let (connect, changes, is_signalled) =
                (connect.clone(), changes.clone(), is_signalled.clone());
            move || {
                watch(&outcome, &is_signalled, was_held, || {
                    let source = &mut connect()?;
                    Ok(changes
                        .iter()
                        .try_for_each(|(name, before, _)| set(source, name, before))?)
                })
            }
        });
        let hold = Self { since: Instant::now(), undo, has_succeeded, watchdog: Some(watchdog) };
        changes
            .iter()
            .try_for_each(|(name, _, held)| set(source, name, held))
            .map_err(cannot_hold)?;
        Ok(hold)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // The watchdog has ended if it was told of a success.
        let _ = self.has_succeeded.send(false);
        let _ = self.watchdog.take().map(JoinHandle::join);
    }
}

/// Releases the source after a failure. After a signal or too much time, it also ends the process.
fn watch(
    has_succeeded: &Receiver<bool>,
    is_signalled: &AtomicBool,
    was_held: bool,
    release: impl Fn() -> Result<(), Failure>,
) {
    let since = Instant::now();
    let interruption = loop {
        match has_succeeded.recv_timeout(SIGNAL_POLL_INTERVAL) {
            Ok(true) => return,
            Ok(false) | Err(RecvTimeoutError::Disconnected) => break None,
            Err(_) if is_signalled.load(Ordering::Relaxed) => break Some("was interrupted"),
            Err(_) if since.elapsed() > HOLD_MAX => break Some("took too long"),
            Err(_) => {}
        }
    };
    let retry = |_| release().inspect_err(|_| thread::sleep(RETRY_DELAY)).is_ok();
    match (0..RELEASE_ATTEMPTS_MAX).any(retry) {
        true if was_held => eprintln!("The source refuses writes, as it did before: see above."),
        true => eprintln!("The source accepts writes again."),
        false => eprintln!("The source is unreachable, and may still refuse writes: see above."),
    }
    if let Some(cause) = interruption {
        eprintln!("velodrome: the cutover {cause}");
        process::exit(1);
    }
}

fn setting(source: &mut Connection, name: &str) -> Result<String, RequestError> {
    source.call_with(&["CONFIG", "GET", name], |reply: &Value<'_>| text_of(reply.items().get(1)?))
}

fn set(source: &mut Connection, name: &str, value: &str) -> Result<(), RequestError> {
    source.call(&["CONFIG", "SET", name, value]).map(drop)
}

fn cannot_hold(error: RequestError) -> Failure {
    let reason = match error {
        RequestError::Rejected(text) => text,
        RequestError::Io { error, .. } => error.to_string(),
    };
    usage_error(format!(
        "--cutover needs CONFIG SET {REPLICAS} on the source ({reason}): without it, use --follow alone, \
         and hold the writers yourself"
    ))
}
