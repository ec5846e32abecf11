//! The script cache and each shard's Lua interpreter.
//!
//! The node stores the sources, and each shard compiles those that it runs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hashbrown::HashMap;
use velodrome_control::scripts::ScriptStore;
use velodrome_process::clock;
use velodrome_protocol::REDIS_VERSION;
use velodrome_scripts::{Library, LuaVm, Script};

use crate::limits::{EVALUATED_SCRIPTS_MAX, LOADED_SCRIPTS_MAX, SCRIPTS_BYTES_MAX};
use crate::shard::functions::{self, Functions};
use crate::shard::node_state::NodeState;

const UNKNOWN: &str = "NOSCRIPT No matching script. Please use EVAL.";
const TOO_MANY_SCRIPTS: &str = "ERR The node has too many or too large scripts: use SCRIPT FLUSH, and pass values as arguments";

/// Script sources, shared by all shards.
#[derive(Debug, Default)]
pub(crate) struct ScriptSources {
    table: Mutex<SourceTable>,
    flushes: AtomicU64,
    /// Flushes that have also removed the scripts on disk and on other nodes. Those scripts are
    /// ignored while a flush is pending.
    finished_flushes: AtomicU64,
}

#[derive(Debug, Default)]
struct SourceTable {
    sources: HashMap<String, Arc<[u8]>>,
    len_bytes: usize,
    /// Scripts cached by EVAL, oldest first. They may be evicted, so clients must be ready to
    /// resend them.
    evaluated: VecDeque<String>,
}

impl ScriptSources {
    fn table(&self) -> MutexGuard<'_, SourceTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// SCRIPT FLUSH: removes all scripts, on every shard.
    pub(crate) fn flush(&self) {
        *self.table() = SourceTable::default();
        self.flushes.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that another thread has completed its part of a flush.
    pub(crate) fn finish_flush(&self) {
        self.finished_flushes.fetch_add(1, Ordering::Release);
    }

    /// The number of cached scripts.
    pub(crate) fn count(&self) -> usize {
        self.table().sources.len()
    }

    /// The source of a script from this node's cache or from the persistent store.
    pub(crate) fn get(&self, sha1: &[u8], store: &ScriptStore) -> Option<Arc<[u8]>> {
        let sha1 = std::str::from_utf8(sha1).ok()?.to_ascii_lowercase();
        let cached = self.table().sources.get(&sha1).cloned();
        let is_flushing =
            self.finished_flushes.load(Ordering::Acquire) < self.flushes.load(Ordering::Relaxed);
        if cached.is_some() || is_flushing {
            return cached;
        }
        store.get().scripts.get(&sha1).map(|source| source[..].into())
    }

    /// The scripts that are kept until SCRIPT FLUSH, by SHA-1.
    pub(crate) fn loaded(&self, store: &ScriptStore) -> BTreeMap<String, Arc<[u8]>> {
        let mut names: Vec<String> = store.get().scripts.keys().cloned().collect();
        let table = self.table();
        names.extend(table.sources.keys().filter(|sha1| !table.evaluated.contains(sha1)).cloned());
        drop(table);
        names
            .into_iter()
            .filter_map(|sha1| self.get(sha1.as_bytes(), store).map(|source| (sha1, source)))
            .collect()
    }

    /// Caches the source of a script sent with EVAL.
    fn add_evaluated(&self, sha1: &str, source: &[u8]) {
        let mut table = self.table();
        if table.sources.contains_key(sha1) {
            return;
        }
        table.add(sha1, source);
        table.evaluated.push_back(sha1.to_owned());
        while (table.evaluated.len() > EVALUATED_SCRIPTS_MAX || table.len_bytes > SCRIPTS_BYTES_MAX)
            && let Some(oldest) = table.evaluated.pop_front()
        {
            table.len_bytes -= table.sources.remove(&oldest).map_or(0, |source| source.len());
        }
    }

    /// Adds the source of a script that is kept until SCRIPT FLUSH.
    fn add_loaded(&self, sha1: &str, source: &[u8]) -> Result<(), String> {
        let mut table = self.table();
        if !table.sources.contains_key(sha1) {
            if table.sources.len() >= LOADED_SCRIPTS_MAX
                || table.len_bytes + source.len() > SCRIPTS_BYTES_MAX
            {
                return Err(TOO_MANY_SCRIPTS.to_owned());
            }
            table.add(sha1, source);
        }
        table.evaluated.retain(|other| other != sha1);
        Ok(())
    }
}

impl SourceTable {
    fn add(&mut self, sha1: &str, source: &[u8]) {
        self.len_bytes += source.len();
        self.sources.insert(sha1.to_owned(), source.into());
    }
}

/// One shard's Lua interpreter and loaded functions.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    /// `None` until a client needs it.
    machine: Option<Box<LuaVm>>,
    functions: Functions,
    flushes: u64,
}

impl Scripts {
    pub(super) fn machine(&mut self, sources: &ScriptSources) -> Result<&mut LuaVm, String> {
        let flushes = sources.flushes.load(Ordering::Relaxed);
        if self.machine.is_none() {
            let mut machine = LuaVm::new(REDIS_VERSION)?;
            // The simulation must be deterministic, so there only the step count ends a time slice.
            if !cfg!(test) {
                machine.set_clock(|| Duration::from_nanos(clock::boot_ns()));
            }
            self.machine = Some(Box::new(machine));
        }
        let machine = self.machine.as_mut().expect("created above");
        if flushes != self.flushes {
            self.flushes = flushes;
            machine.flush_scripts();
        }
        Ok(machine)
    }

    /// Looks up the script for EVAL by its source, compiling and caching it if it is new.
    pub(crate) fn by_source(
        &mut self,
        source: &[u8],
        sources: &ScriptSources,
    ) -> Result<Script, String> {
        let machine = self.machine(sources)?;
        if let Some(script) = machine.find_by_source(source) {
            return Ok(script);
        }
        let script = machine.load(source)?;
        sources.add_evaluated(&script.name, source);
        Ok(script)
    }

    /// Looks up the script for EVALSHA by its SHA-1.
    pub(crate) fn by_sha1(
        &mut self,
        sha1: &[u8],
        node_state: &NodeState,
    ) -> Result<Script, String> {
        let machine = self.machine(&node_state.scripts)?;
        if let Some(script) = machine.find(sha1) {
            return Ok(script);
        }
        let source = node_state.scripts.get(sha1, &node_state.script_store).ok_or(UNKNOWN)?;
        machine.load(&source)
    }

    /// Looks up the function for FCALL by its name.
    pub(crate) fn by_name(
        &mut self,
        name: &[u8],
        node_state: &NodeState,
    ) -> Result<Script, String> {
        let found = self.functions(node_state)?.find(name).cloned();
        found.ok_or_else(|| "ERR Function not found".to_owned())
    }

    /// The node's current function libraries.
    pub(crate) fn functions(&mut self, node_state: &NodeState) -> Result<&Functions, String> {
        self.machine(&node_state.scripts)?;
        let machine = self.machine.as_mut().expect("created above");
        self.functions.sync_from(&node_state.script_store, machine);
        Ok(&self.functions)
    }

    /// Checks that libraries load, without keeping them.
    pub(crate) fn validate_libraries(
        &mut self,
        sources: &[&[u8]],
        node_state: &NodeState,
    ) -> Result<Vec<Library>, String> {
        functions::validate_libraries(sources, self.machine(&node_state.scripts)?)
    }

    /// SCRIPT LOAD. Returns the script's SHA-1.
    pub(crate) fn load(
        &mut self,
        source: &[u8],
        sources: &ScriptSources,
    ) -> Result<String, String> {
        let script = self.machine(sources)?.load(source)?;
        sources.add_loaded(&script.name, source)?;
        Ok(script.name.to_string())
    }
}

#[cfg(test)]
mod tests {
    use crate::simulation::test_client::TestClient;

    #[test]
    fn an_endless_script_ends_after_a_minute_unless_it_has_written() {
        let mut client = TestClient::new();
        client.check(&[("EVAL \"while true do end\" 0", ""), ("@ 59000", "")]);
        assert_eq!(client.poll(), "");
        client.check(&[("@ 2000", "")]);
        assert!(client.poll().starts_with("-ERR Error running script: it has run for a minute"));
        let writes = "EVAL \"redis.call('set', 'k', 1) while true do end\" 0";
        client.check(&[(writes, ""), ("@ 100000", "")]);
        assert_eq!(client.poll(), "");
    }

    #[test]
    fn endlessly_backtracking_pattern_times_out_after_a_minute() {
        let mut conversation = TestClient::new();
        let endless = "EVAL \"return ('a'):rep(50):find(('a*'):rep(50) .. 'b')\" 0";
        conversation.check(&[(endless, ""), ("@ 61000", "")]);
        let reply = conversation.poll();
        assert!(reply.starts_with("-ERR Error running script: it has run for a minute"), "{reply}");
    }
}
