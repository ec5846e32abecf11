//! Ctrl-C, and the other signals that stop a migration. None ends the process without saying what is left where.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{process, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::Failure;

/// What the next signal does.
#[derive(Clone, Copy)]
pub(super) enum Reaction {
    Exit,
    /// The command comes to an end by itself, unless another signal follows.
    Finish,
    /// Nothing, because the command has to undo something first.
    Defer,
}

#[derive(Clone)]
pub(super) struct Interruption(Arc<Mutex<State>>);

struct State {
    reaction: Reaction,
    has_come: bool,
}

impl Interruption {
    /// `aftermath` says what an exit leaves behind.
    pub(super) fn catch(reaction: Reaction, aftermath: &'static str) -> Result<Self, Failure> {
        let signals = Signals::new([SIGHUP, SIGINT, SIGTERM]);
        let mut signals = signals.map_err(|error| format!("cannot handle signals: {error}"))?;
        let interruption = Self(Arc::new(Mutex::new(State { reaction, has_come: false })));
        let own = interruption.clone();
        thread::spawn(move || signals.forever().for_each(|_| own.react(aftermath)));
        Ok(interruption)
    }

    pub(super) fn has_come(&self) -> bool {
        self.state().has_come
    }

    /// From now on, no signal ends the process.
    pub(super) fn defer(&self) {
        self.state().reaction = Reaction::Defer;
    }

    fn react(&self, aftermath: &str) {
        let mut state = self.state();
        state.has_come = true;
        // After SIGHUP, there may be no terminal to write to.
        match state.reaction {
            Reaction::Exit => {
                let _ = writeln!(io::stderr(), "\nvelodrome data: {aftermath}");
                process::exit(1);
            }
            Reaction::Finish => {
                let _ = writeln!(io::stderr(), "\nFinishing. Another Ctrl-C stops at once.");
                state.reaction = Reaction::Exit;
            }
            Reaction::Defer => {}
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
