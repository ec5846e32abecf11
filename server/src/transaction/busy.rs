//! The scripts of a node that have run for longer than `busy-reply-threshold`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use velodrome_protocol::command::{Command, FunctionCommand, ScriptCommand, Spec, flags};

const BUSY_SCRIPT: &str =
    "BUSY A script has exceeded busy-reply-threshold: wait, or end it with SCRIPT KILL";
const BUSY_FUNCTION: &str =
    "BUSY A function has exceeded busy-reply-threshold: wait, or end it with FUNCTION KILL";

/// How many scripts and functions are busy, on all shards.
#[derive(Debug, Default)]
pub(crate) struct BusyScripts {
    scripts: AtomicUsize,
    functions: AtomicUsize,
}

/// Counts a script as busy until it is dropped, however the script ends.
#[derive(Debug)]
pub(crate) struct BusyGuard {
    all: Arc<BusyScripts>,
    is_function: bool,
}

impl BusyScripts {
    pub(crate) fn mark_busy(self: &Arc<Self>, is_function: bool) -> BusyGuard {
        self.counter(is_function).fetch_add(1, Ordering::Relaxed);
        BusyGuard { all: self.clone(), is_function }
    }

    #[inline]
    pub(crate) fn is_any_busy(&self) -> bool {
        self.scripts.load(Ordering::Relaxed) + self.functions.load(Ordering::Relaxed) > 0
    }

    /// The error for a command that may not run now. The wrong kind of KILL gets the name of the right one.
    pub(crate) fn busy_error(
        &self,
        spec: &Spec,
        command: Option<&Command<'_>>,
    ) -> Option<&'static str> {
        let has_script = self.scripts.load(Ordering::Relaxed) > 0;
        let has_function = self.functions.load(Ordering::Relaxed) > 0;
        let is_allowed = match command {
            _ if !has_script && !has_function => true,
            Some(Command::Script(ScriptCommand::Kill)) => has_script,
            Some(Command::Function(FunctionCommand::Kill)) => has_function,
            _ => spec.flags.contains(flags::ALLOW_BUSY),
        };
        (!is_allowed).then_some(if has_script { BUSY_SCRIPT } else { BUSY_FUNCTION })
    }

    fn counter(&self, is_function: bool) -> &AtomicUsize {
        if is_function { &self.functions } else { &self.scripts }
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.all.counter(self.is_function).fetch_sub(1, Ordering::Relaxed);
    }
}
