//! The state of a running script, and its time slice.
//!
//! Work is counted in steps, each about one Lua instruction. Every Rust loop whose length a script
//! controls is charged steps too. A single instruction can still be slow, such as comparing two
//! huge strings, so a clock also bounds the slice.

use std::cell::Cell;
use std::ptr;
use std::time::Duration;

use corosensei::Yielder;
use mlua_sys as ffi;
use velodrome_protocol::resp::Proto;

use super::{Error, Result};
use crate::json;
use crate::random::Generator;
use crate::redis::Call;

/// Steps in a time slice, which take about a tenth of a millisecond.
const SLICE_STEPS: usize = 10_000;
/// The time limit of a slice, for expensive steps.
const SLICE_TIME: Duration = Duration::from_millis(5);
/// Steps between two readings of the clock.
pub(super) const CHECK_STEPS: usize = 250;
/// Bytes that can be copied or searched in one step.
const STEP_BYTES: usize = 256;

/// Why a script returned control to its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// It called the command in [`crate::ScriptRun::args`]. Resume it with the reply.
    Call,
    /// It called `redis.acl_check_cmd` on [`crate::ScriptRun::args`]. Resume it with a boolean or
    /// an error.
    AclCheck,
    /// It exhausted its time slice. Resume it without a reply.
    Yield,
    /// It has finished, and its reply has been written.
    Finished,
}

/// The per-run state available to native functions.
pub(crate) struct Context {
    /// The RESP version selected by `redis.setresp`.
    pub(crate) proto: Cell<Proto>,
    /// The buffers for commands and their replies.
    pub(crate) call: Cell<Call>,
    /// The `cjson` settings, kept here so that they cannot affect other clients' scripts.
    pub(crate) json: Cell<json::Settings>,
    /// The generator of `math.random`.
    pub(crate) random: Cell<Generator>,
    /// The source and line of the error that is propagating.
    pub(crate) error_location: Cell<Option<String>>,
    /// The Lua thread on which the script starts.
    pub(super) thread: *mut ffi::lua_State,
    /// Null unless the fiber is running.
    pub(super) yielder: Cell<*const Yielder<(), Event>>,
    /// How often the fiber has been suspended.
    pub(super) suspensions: Cell<u64>,
    /// If set, the hook reads the clock after every instruction.
    pub(super) has_expensive_steps: Cell<bool>,
    is_cancelled: Cell<bool>,
    steps: Cell<usize>,
    next_check: Cell<usize>,
    clock: Option<fn() -> Duration>,
    slice_start: Cell<Option<Duration>>,
}

impl Context {
    /// The number of instructions that a new coroutine can execute before the hook first fires.
    pub(crate) const COROUTINE_STEPS: usize = CHECK_STEPS;

    pub(super) fn new(thread: *mut ffi::lua_State) -> Self {
        Self {
            proto: Cell::new(Proto::Resp2),
            call: Cell::default(),
            json: Cell::default(),
            random: Cell::default(),
            error_location: Cell::new(None),
            thread,
            yielder: Cell::new(ptr::null()),
            suspensions: Cell::new(0),
            has_expensive_steps: Cell::new(false),
            is_cancelled: Cell::new(false),
            steps: Cell::new(0),
            next_check: Cell::new(CHECK_STEPS),
            clock: None,
            slice_start: Cell::new(None),
        }
    }

    /// Resets the context for the next script, keeping only the buffers.
    pub(super) fn reset(&mut self, clock: Option<fn() -> Duration>) {
        *self =
            Self { call: Cell::new(self.call.take().recycled()), clock, ..Self::new(self.thread) };
    }

    /// Charges `steps` (about one Lua instruction each) to the script's time slice, and suspends
    /// the script if the slice is used up.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() < self.next_check.get() { Ok(()) } else { self.check(0) }
    }

    /// Charges the script's time slice for copying or scanning `len` bytes.
    #[inline]
    pub(crate) fn spend_on_bytes(&self, len: usize) -> Result<()> {
        self.spend(1 + len / STEP_BYTES)
    }

    /// Charges `steps` to the script's time slice like [`Context::spend`], but always reads the
    /// clock. Use it for work of unknown cost.
    #[cold]
    pub(crate) fn check(&self, steps: usize) -> Result<()> {
        self.ensure_alive()?;
        self.steps.set(self.steps.get() + steps);
        let is_overdue = self.clock.is_some_and(|clock| {
            let now = clock();
            let began = self.slice_start.get().unwrap_or(now);
            self.slice_start.set(Some(began));
            now.saturating_sub(began) >= SLICE_TIME
        });
        if is_overdue || self.steps.get() >= SLICE_STEPS {
            self.has_expensive_steps.set(is_overdue);
            self.steps.set(0);
            self.slice_start.set(None);
            self.suspend(Event::Yield)?;
        }
        self.next_check.set(self.steps.get() + CHECK_STEPS);
        Ok(())
    }

    /// Suspends the script, if its fiber is running, and returns `event` from
    /// [`super::Fiber::resume`]. Fails if the script has been cancelled.
    pub(crate) fn suspend(&self, event: Event) -> Result<()> {
        self.ensure_alive()?;
        let yielder = self.yielder.replace(ptr::null());
        // SAFETY: the pointer is set only while the fiber runs, and the yielder lives on that
        // fiber's stack.
        if let Some(yielder) = unsafe { yielder.as_ref() } {
            self.suspensions.set(self.suspensions.get() + 1);
            yielder.suspend(event);
        }
        self.yielder.set(yielder);
        self.ensure_alive()
    }

    /// Clears the location of a caught Lua error, and fails if the script has been cancelled. Must
    /// be called after catching any error, so that a cancelled script cannot continue.
    pub(crate) fn recover(&self) -> Result<()> {
        self.error_location.set(None);
        self.ensure_alive()
    }

    pub(super) fn cancel(&self) {
        self.is_cancelled.set(true);
        self.next_check.set(0);
    }

    pub(super) fn ensure_alive(&self) -> Result<()> {
        if self.is_cancelled.get() { Err(Error::Cancelled) } else { Ok(()) }
    }
}
