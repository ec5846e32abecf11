//! The script cache and each shard's Lua interpreter.
//!
//! The node stores the sources, and each shard compiles those that it runs.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hashbrown::HashMap;
use velodrome_control::programs::LatestPrograms;
use velodrome_process::clock;
use velodrome_protocol::REDIS_VERSION;
use velodrome_scripts::{Library, Machine, Script};

use crate::limits::{EVALUATED_SCRIPTS_MAX, LOADED_SCRIPTS_MAX, SCRIPTS_BYTES_MAX};
use crate::shard::facts::Facts;
use crate::shard::functions::{self, Functions};

const UNKNOWN: &str = "NOSCRIPT No matching script. Please use EVAL.";
const TOO_MANY: &str = "ERR The node has too many or too large scripts: use SCRIPT FLUSH, and pass values as arguments";

/// After a script has needed other shards, this many runs start as multi-shard transactions.
const RUNS_TOGETHER: u32 = 100;

/// Script sources, shared by all shards.
#[derive(Debug, Default)]
pub(crate) struct Texts {
    known: Mutex<Known>,
    flushes: AtomicU64,
    /// Flushes that have also removed the scripts on disk and on other nodes. Those scripts are
    /// ignored while a flush is pending.
    finished_flushes: AtomicU64,
}

#[derive(Debug, Default)]
struct Known {
    texts: HashMap<String, Arc<[u8]>>,
    len_bytes: usize,
    /// Scripts cached by EVAL, oldest first. They may be evicted, so clients must be ready to
    /// resend them.
    evaluated: VecDeque<String>,
}

impl Texts {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes all scripts, on every shard.
    pub(crate) fn flush(&self) {
        *self.known() = Known::default();
        self.flushes.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that another thread has completed its part of a flush.
    pub(crate) fn finish_flush(&self) {
        self.finished_flushes.fetch_add(1, Ordering::Release);
    }

    /// The number of cached scripts.
    pub(crate) fn count(&self) -> usize {
        self.known().texts.len()
    }

    /// The source of a script from this node's cache or from the persistent store.
    pub(crate) fn get(&self, sha1: &[u8], programs: &LatestPrograms) -> Option<Arc<[u8]>> {
        let sha1 = std::str::from_utf8(sha1).ok()?.to_ascii_lowercase();
        let known = self.known().texts.get(&sha1).cloned();
        let is_flushing =
            self.finished_flushes.load(Ordering::Acquire) < self.flushes.load(Ordering::Relaxed);
        if known.is_some() || is_flushing {
            return known;
        }
        programs.get().scripts.get(&sha1).map(|text| text[..].into())
    }

    /// Caches the source of a script sent with EVAL.
    fn evaluated(&self, sha1: &str, text: &[u8]) {
        let mut known = self.known();
        if known.texts.contains_key(sha1) {
            return;
        }
        known.add(sha1, text);
        known.evaluated.push_back(sha1.to_owned());
        while (known.evaluated.len() > EVALUATED_SCRIPTS_MAX || known.len_bytes > SCRIPTS_BYTES_MAX)
            && let Some(oldest) = known.evaluated.pop_front()
        {
            known.len_bytes -= known.texts.remove(&oldest).map_or(0, |text| text.len());
        }
    }

    /// Adds the source of a script that is kept until SCRIPT FLUSH.
    fn loaded(&self, sha1: &str, text: &[u8]) -> Result<(), String> {
        let mut known = self.known();
        if !known.texts.contains_key(sha1) {
            if known.texts.len() >= LOADED_SCRIPTS_MAX
                || known.len_bytes + text.len() > SCRIPTS_BYTES_MAX
            {
                return Err(TOO_MANY.to_owned());
            }
            known.add(sha1, text);
        }
        known.evaluated.retain(|other| other != sha1);
        Ok(())
    }
}

impl Known {
    fn add(&mut self, sha1: &str, text: &[u8]) {
        self.len_bytes += text.len();
        self.texts.insert(sha1.to_owned(), text.into());
    }
}

/// One shard's Lua interpreter and loaded functions.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    /// `None` until a client needs it, and while a script runs.
    pub(crate) machine: Option<Box<Machine>>,
    functions: Functions,
    /// Scripts that have needed other shards, and how many more of their runs start as multi-shard
    /// transactions.
    together: HashMap<Rc<str>, u32>,
    flushes: u64,
}

impl Scripts {
    fn machine(&mut self, texts: &Texts) -> Result<&mut Machine, String> {
        let flushes = texts.flushes.load(Ordering::Relaxed);
        if self.machine.is_none() {
            let mut machine = Machine::new(REDIS_VERSION)?;
            // The simulation must be deterministic, so there only the step count ends a time slice.
            if !cfg!(test) {
                machine.set_clock(|| Duration::from_nanos(clock::boot_ns()));
            }
            self.machine = Some(Box::new(machine));
        }
        let machine = self.machine.as_mut().expect("created above");
        if flushes != self.flushes {
            self.flushes = flushes;
            machine.forget();
        }
        Ok(machine)
    }

    /// Whether this script should start as a multi-shard transaction. It is periodically retried on
    /// a single shard.
    pub(crate) fn begins_together(&mut self, sha1: &str) -> bool {
        let Some(runs) = self.together.get_mut(sha1) else { return false };
        *runs -= 1;
        if *runs == 0 {
            self.together.remove(sha1);
        }
        true
    }

    /// Records that a run of this script needed other shards.
    pub(crate) fn has_needed_others(&mut self, sha1: &Rc<str>) {
        if self.together.len() >= EVALUATED_SCRIPTS_MAX {
            self.together.clear();
        }
        self.together.insert(sha1.clone(), RUNS_TOGETHER);
    }

    /// The script of EVAL.
    pub(crate) fn with_text(&mut self, text: &[u8], texts: &Texts) -> Result<Script, String> {
        let machine = self.machine(texts)?;
        if let Some(script) = machine.find_text(text) {
            return Ok(script);
        }
        let script = machine.load(text)?;
        texts.evaluated(&script.name, text);
        Ok(script)
    }

    /// The script of EVALSHA.
    pub(crate) fn with_sha1(&mut self, sha1: &[u8], facts: &Facts) -> Result<Script, String> {
        let machine = self.machine(&facts.scripts)?;
        if let Some(script) = machine.find(sha1) {
            return Ok(script);
        }
        let text = facts.scripts.get(sha1, &facts.programs).ok_or(UNKNOWN)?;
        machine.load(&text)
    }

    /// The function of FCALL.
    pub(crate) fn with_name(&mut self, name: &[u8], facts: &Facts) -> Result<Script, String> {
        let found = self.functions(facts)?.find(name).cloned();
        found.ok_or_else(|| "ERR Function not found".to_owned())
    }

    /// The node's current function libraries.
    pub(crate) fn functions(&mut self, facts: &Facts) -> Result<&Functions, String> {
        self.machine(&facts.scripts)?;
        let machine = self.machine.as_mut().expect("created above");
        self.functions.follow(&facts.programs, machine);
        Ok(&self.functions)
    }

    /// Checks that libraries load, without keeping them.
    pub(crate) fn try_libraries(
        &mut self,
        texts: &[&[u8]],
        facts: &Facts,
    ) -> Result<Vec<Library>, String> {
        functions::try_to_load(texts, self.machine(&facts.scripts)?)
    }

    /// SCRIPT LOAD. Returns the script's SHA-1.
    pub(crate) fn load(&mut self, text: &[u8], texts: &Texts) -> Result<String, String> {
        let script = self.machine(texts)?.load(text)?;
        texts.loaded(&script.name, text)?;
        Ok(script.name.to_string())
    }
}

#[cfg(test)]
mod tests {
    use crate::simulation::conversation::Conversation;

    #[test]
    fn endlessly_backtracking_pattern_times_out_after_a_minute() {
        let mut conversation = Conversation::new();
        let endless = "EVAL \"return ('a'):rep(50):find(('a*'):rep(50) .. 'b')\" 0";
        conversation.check(&[(endless, ""), ("@ 61000", "")]);
        let reply = conversation.listen();
        assert!(reply.starts_with("-ERR Error running script: it has run for a minute"), "{reply}");
    }
}
