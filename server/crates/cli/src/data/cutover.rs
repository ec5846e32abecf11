//! How a migration ends: by a signal, or by `--cutover`, which asks and then holds the source's writes.

use std::io::{self, BufRead};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use super::hold::{Hold, Server, Servers};
use super::interruption::{Interruption, Reaction};
use super::workers;
use crate::Failure;

/// The target has caught up when it is less than this behind.
const LAG_MAX: Duration = Duration::from_millis(400);
/// How often the user is told that the target has not caught up.
const LAG_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The source gets its writes back after this time, or after this many times the expected duration if that is longer.
const HOLD_MAX: Duration = Duration::from_secs(10);
const HOLD_MAX_FACTOR: u32 = 3;
/// What a cutover takes besides its copies: the hold itself, and the final checks.
const HOLD_MIN: Duration = Duration::from_millis(300);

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

/// The servers of a source, as they are when it is asked.
pub(super) trait Holdable {
    fn primaries(&self) -> Result<Vec<Server>, Failure>;

    fn servers(&self) -> Result<Servers, Failure>;
}

pub(super) struct Ending {
    interruption: Interruption,
    cutover: Option<Cutover>,
}

struct Cutover {
    source: Box<dyn Holdable>,
    state: State,
    /// When the target fell behind, or the user was last told so.
    lag_reported: Option<Instant>,
}

enum State {
    Unasked { is_confirmed: bool },
    Asked(Receiver<bool>),
    Confirmed,
    Held(Hold),
}

impl Ending {
    /// Fails if the source would not let itself be held. `aftermath` says what an interruption leaves behind.
    pub(super) fn new(
        options: &CutoverOptions,
        source: impl Holdable + 'static,
        is_following: bool,
        aftermath: &'static str,
    ) -> Result<Self, Failure> {
        if !options.cutover {
            let reaction = if is_following { Reaction::Finish } else { Reaction::Exit };
            return Ok(Self {
                interruption: Interruption::catch(reaction, aftermath)?,
                cutover: None,
            });
        }
        source.primaries()?.iter().try_for_each(Server::require_holdable)?;
        let state = State::Unasked { is_confirmed: options.yes };
        let cutover = Some(Cutover { source: Box::new(source), state, lag_reported: None });
        Ok(Self { interruption: Interruption::catch(Reaction::Exit, aftermath)?, cutover })
    }

    pub(super) fn has_cutover(&self) -> bool {
        self.cutover.is_some()
    }

    /// What the user does next, once the first copy is complete.
    pub(super) fn advice(&self) -> &'static str {
        match self.cutover {
            Some(_) => "Now following.",
            None => {
                "Now following. To switch, stop the writers and queue workers, stop this command, and then point \
                 them at the target."
            }
        }
    }

    /// Whether the source's remaining writes are to be copied now.
    pub(super) fn is_due(&self) -> bool {
        match self.cutover {
            Some(_) => self.held_for().is_some(),
            None => self.interruption.has_come(),
        }
    }

    pub(super) fn held_for(&self) -> Option<Duration> {
        match &self.cutover.as_ref()?.state {
            State::Held(hold) => Some(hold.elapsed()),
            State::Unasked { .. } | State::Asked(_) | State::Confirmed => None,
        }
    }

    /// Whether the next step of a cutover waits for the target. Fails if the user has declined it.
    pub(super) fn awaits_target(&mut self) -> Result<bool, Failure> {
        let Some(cutover) = &mut self.cutover else { return Ok(false) };
        if let State::Asked(answer) = &cutover.state
            && let Ok(is_confirmed) = answer.try_recv()
        {
            if !is_confirmed {
                return Err("no cutover: the source is unchanged. --yes skips the question".into());
            }
            cutover.state = State::Confirmed;
        }
        Ok(matches!(cutover.state, State::Unasked { .. } | State::Confirmed))
    }

    /// Takes the next step of a cutover if the target is only `lag` behind: asks, or holds the source. `postponed` is
    /// the time for the copies that are left until then.
    pub(super) fn approach(&mut self, lag: Duration, postponed: Duration) -> Result<(), Failure> {
        let awaits_target = self.awaits_target()?;
        let Some(cutover) = self.cutover.as_mut().filter(|_| awaits_target) else { return Ok(()) };
        if lag >= LAG_MAX {
            cutover.report_lag(lag);
            return Ok(());
        }
        cutover.lag_reported = None;
        let expected = HOLD_MIN + lag + postponed;
        let workers = workers::describe(&cutover.source.primaries()?);
        if let State::Unasked { is_confirmed } = cutover.state {
            eprintln!(
                "The target has caught up. The cutover should take about {:.1} s, without writes.\n\
                 Stop the queue workers first: one that pops a job and cannot record that loses it.",
                expected.as_secs_f64()
            );
            if !is_confirmed {
                eprint!("{workers}");
                cutover.state = State::Asked(ask());
                return Ok(());
            }
        }
        eprint!("{workers}");
        let limit = HOLD_MAX.max(expected * HOLD_MAX_FACTOR);
        cutover.state =
            State::Held(Hold::begin(cutover.source.servers()?, limit, &self.interruption)?);
        Ok(())
    }

    /// Leaves a held source as it is, and returns what to tell the user about it.
    pub(super) fn succeed(self) -> String {
        let Some(Cutover { state: State::Held(hold), .. }) = self.cutover else {
            return String::new();
        };
        let seconds = hold.elapsed().as_secs_f64();
        format!(
            "The cutover took {seconds:.2} s. Point the applications at the target now.\n{}",
            hold.keep()
        )
    }
}

impl Cutover {
    fn report_lag(&mut self, lag: Duration) {
        let reported = self.lag_reported.get_or_insert_with(Instant::now);
        if reported.elapsed() >= LAG_REPORT_INTERVAL {
            *reported = Instant::now();
            let seconds = lag.as_secs_f64();
            eprintln!(
                "No cutover yet: the target is {seconds:.1} s behind. Fewer writes would help."
            );
        }
    }
}

/// Asks in the background, so that the migration keeps up meanwhile.
fn ask() -> Receiver<bool> {
    eprint!("Make the source refuse writes, and finish? [y/N] ");
    let (answer, received) = channel();
    thread::spawn(move || {
        let line = io::stdin().lock().lines().next().and_then(Result::ok).unwrap_or_default();
        answer.send(matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
    });
    received
}
