//! The node's script cache.
//!
//! The node stores the sources, and each shard compiles those that it runs (`host.rs`). In a
//! cluster, the nodes send them to each other (`worker/scripts.rs`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::HashMap;
use parking_lot::Mutex;
use velodrome_control::registry::ScriptStore;

use crate::limits::{EVALUATED_SCRIPTS_MAX, SCRIPTS_BYTES_MAX};

const TOO_MANY_SCRIPTS: &str = "ERR Loaded scripts are limited to 64 MiB in total: use SCRIPT FLUSH, and pass values as arguments";
/// What a script takes beside its source.
const SCRIPT_BYTES: usize = 128;

/// After this many new scripts, shards fetch those that they still use again. So a script in use is
/// never the oldest, and one that a shard has compiled is still cached.
const SCRIPTS_PER_GENERATION: u64 = EVALUATED_SCRIPTS_MAX as u64 / 4;

/// Script sources, shared by all shards.
#[derive(Debug, Default)]
pub(crate) struct ScriptSources {
    table: Mutex<SourceTable>,
    /// Changes whenever shards must drop the scripts that they have compiled.
    generation: AtomicU64,
    flushes: AtomicU64,
    /// Flushes that have also removed the scripts on disk and on other nodes. Those scripts are
    /// ignored while a flush is pending.
    finished_flushes: AtomicU64,
}

#[derive(Debug, Default)]
struct SourceTable {
    sources: HashMap<String, Arc<[u8]>>,
    /// The memory of the scripts from SCRIPT LOAD, and of those from EVAL. Neither displace the others.
    loaded_bytes: usize,
    evaluated_bytes: usize,
    /// Scripts cached by EVAL, least recently fetched first. They may be evicted, so clients must be
    /// ready to resend them.
    evaluated: VecDeque<String>,
    /// How many there have been.
    evaluated_count: u64,
}

impl ScriptSources {
    /// Begins a SCRIPT FLUSH of this node's client.
    pub(crate) fn flush(&self) {
        self.flushes.fetch_add(1, Ordering::Relaxed);
        self.clear();
    }

    /// Removes all scripts, on every shard.
    pub(crate) fn clear(&self) {
        *self.table.lock() = SourceTable::default();
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that another thread has completed its part of a flush.
    pub(crate) fn finish_flush(&self) {
        self.finished_flushes.fetch_add(1, Ordering::Release);
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// The number of cached scripts.
    pub(crate) fn count(&self) -> usize {
        self.table.lock().sources.len()
    }

    /// Their memory.
    pub(crate) fn len_bytes(&self) -> usize {
        let table = self.table.lock();
        table.loaded_bytes + table.evaluated_bytes
    }

    /// The source of a script from this node's cache or from the persistent store.
    pub(crate) fn get(&self, sha1: &[u8], store: &ScriptStore) -> Option<Arc<[u8]>> {
        let sha1 = std::str::from_utf8(sha1).ok()?.to_ascii_lowercase();
        let cached = self.table.lock().sources.get(&sha1).cloned();
        if cached.is_some() || self.is_flushing() {
            return cached;
        }
        store.get().scripts.get(&sha1).map(Arc::from)
    }

    /// Whether a SCRIPT LOAD would change nothing: one has reached all nodes, and the persistent store.
    pub(crate) fn is_loaded_everywhere(&self, sha1: &str, store: &ScriptStore) -> bool {
        let table = self.table.lock();
        table.sources.contains_key(sha1)
            && !table.evaluated.iter().any(|it| it == sha1)
            && !self.is_flushing()
            && store.get().scripts.get(sha1).is_some()
    }

    fn is_flushing(&self) -> bool {
        self.finished_flushes.load(Ordering::Acquire) < self.flushes.load(Ordering::Relaxed)
    }

    /// The scripts that are kept until SCRIPT FLUSH, by SHA-1.
    pub(crate) fn loaded(&self, store: &ScriptStore) -> BTreeMap<String, Arc<[u8]>> {
        let mut names: Vec<String> = store.get().scripts.iter().map(|it| it.0.clone()).collect();
        let table = self.table.lock();
        names.extend(table.sources.keys().filter(|sha1| !table.evaluated.contains(sha1)).cloned());
        drop(table);
        let with_source = |sha1: String| self.get(sha1.as_bytes(), store).map(|it| (sha1, it));
        names.into_iter().filter_map(with_source).collect()
    }

    /// Caches the source of a script sent with EVAL. Returns whether it is new.
    pub(super) fn add_evaluated(&self, sha1: &str, source: &[u8]) -> bool {
        let mut table = self.table.lock();
        if table.sources.contains_key(sha1) {
            table.touch(sha1);
            return false;
        }
        table.sources.insert(sha1.to_owned(), source.into());
        table.evaluated_bytes += bytes_of(source);
        table.evaluated.push_back(sha1.to_owned());
        table.evaluated_count += 1;
        if table.evaluated_count.is_multiple_of(SCRIPTS_PER_GENERATION)
            || table.evaluated_bytes > SCRIPTS_BYTES_MAX
        {
            self.generation.fetch_add(1, Ordering::Relaxed);
        }
        while (table.evaluated.len() > EVALUATED_SCRIPTS_MAX
            || table.evaluated_bytes > SCRIPTS_BYTES_MAX)
            && let Some(oldest) = table.evaluated.pop_front()
        {
            table.evaluated_bytes -= table.sources.remove(&oldest).map_or(0, |it| bytes_of(&it));
        }
        true
    }

    /// Records that a script is in use, so that it is evicted last.
    pub(super) fn touch(&self, sha1: &str) {
        self.table.lock().touch(sha1);
    }

    /// Adds the source of a script that is kept until SCRIPT FLUSH.
    pub(super) fn add_loaded(&self, sha1: &str, source: &[u8]) -> Result<(), String> {
        let mut table = self.table.lock();
        let evaluated_at = table.evaluated.iter().position(|other| other == sha1);
        if evaluated_at.is_none() && table.sources.contains_key(sha1) {
            return Ok(());
        }
        if table.loaded_bytes + bytes_of(source) > SCRIPTS_BYTES_MAX {
            return Err(TOO_MANY_SCRIPTS.to_owned());
        }
        if let Some(at) = evaluated_at {
            table.evaluated.remove(at);
            table.evaluated_bytes -= bytes_of(source);
        }
        table.sources.insert(sha1.to_owned(), source.into());
        table.loaded_bytes += bytes_of(source);
        Ok(())
    }
}

fn bytes_of(source: &[u8]) -> usize {
    SCRIPT_BYTES + source.len()
}

impl SourceTable {
    fn touch(&mut self, sha1: &str) {
        let at = self.evaluated.iter().rposition(|it| it == sha1);
        let touched = at.and_then(|at| self.evaluated.remove(at));
        self.evaluated.extend(touched);
    }
}

#[cfg(test)]
mod tests {
    use velodrome_scripts::sha1_of;

    use crate::limits::EVALUATED_SCRIPTS_MAX;
    use crate::shard::host::NO_SCRIPT;
    use crate::simulation::test_client::TestClient;

    #[test]
    fn a_script_in_use_is_not_evicted_and_script_exists_agrees() {
        let mut client = TestClient::new();
        let [used, idle] = ["return 1", "return 2"];
        client
            .check(&[(&format!("EVAL \"{used}\" 0"), ":1"), (&format!("EVAL \"{idle}\" 0"), ":2")]);
        let [used, idle] = [used, idle].map(|source| sha1_of(source.as_bytes()));
        for number in 3..3 * EVALUATED_SCRIPTS_MAX {
            client.check(&[(&format!("EVAL \"return {number}\" 0"), &format!(":{number}"))]);
            if number % 100 == 0 {
                client.check(&[(&format!("EVALSHA {used} 0"), ":1")]);
            }
        }
        client.check(&[
            (&format!("SCRIPT EXISTS {used} {idle}"), "*2 :1 :0"),
            (&format!("EVALSHA {idle} 0"), &format!("-{NO_SCRIPT}")),
        ]);
    }

    #[test]
    fn loaded_scripts_are_limited_by_their_bytes_alone() {
        let scripts = super::ScriptSources::default();
        let store = Default::default();
        (0..20_000).for_each(|at| scripts.add_loaded(&at.to_string(), b"return 1").unwrap());
        let large = vec![b' '; 40 << 20];
        assert!(scripts.add_evaluated("evaluated", &large));
        scripts.add_loaded("first", &large).unwrap();
        scripts.add_loaded("second", &large).unwrap_err();
        assert!(
            ["0", "first", "evaluated"]
                .iter()
                .all(|it| scripts.get(it.as_bytes(), &store).is_some())
        );
    }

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
