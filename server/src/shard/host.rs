//! What a transaction's future may use of its shard and node without waiting.

use std::cell::{Cell, RefCell, RefMut};
use std::sync::Arc;
use std::time::Duration;

use velodrome_process::clock::boot_ns;
use velodrome_protocol::REDIS_VERSION;
use velodrome_protocol::command::{Command, ScriptRef};
use velodrome_ring::indexes::IndexDefinitions;
use velodrome_scripts::{Library, LuaVm, Script, ScriptRun};

use crate::shard::functions::Functions;
use crate::shard::node_state::NodeState;
use crate::transaction::coordinator::Host;

pub(crate) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// A shard's Lua interpreter, and what the other shards have published.
pub(crate) struct ShardHost {
    /// `None` until a client needs it.
    machine: RefCell<Option<Box<LuaVm>>>,
    functions: RefCell<Functions>,
    /// How many SCRIPT FLUSH commands the interpreter has followed.
    flushes: Cell<u64>,
    node_state: Arc<NodeState>,
}

impl ShardHost {
    pub(crate) fn new(node_state: Arc<NodeState>) -> Self {
        Self { machine: None.into(), functions: RefCell::default(), flushes: 0.into(), node_state }
    }

    /// SCRIPT LOAD. Returns the script's SHA-1.
    pub(crate) fn load_script(&self, source: &[u8]) -> Result<String, String> {
        let script = self.machine()?.load(source)?;
        self.node_state.scripts.add_loaded(&script.name, source)?;
        Ok(script.name.to_string())
    }

    /// The script that an `EVAL` or `FCALL` names, compiled if it is new, or the error that its
    /// client gets.
    pub(crate) fn script_of(&self, command: &Command<'_>) -> Result<Script, String> {
        let Command::Eval { script, .. } = command else {
            unreachable!("{command:?} is no script")
        };
        let NodeState { scripts, script_store, .. } = &*self.node_state;
        match *script {
            ScriptRef::Text(source) => {
                let mut machine = self.machine()?;
                if let Some(script) = machine.find_by_source(source) {
                    return Ok(script);
                }
                machine.load(source).inspect(|script| scripts.add_evaluated(&script.name, source))
            }
            ScriptRef::Sha1(sha1) => {
                let mut machine = self.machine()?;
                match machine.find(sha1) {
                    Some(script) => Ok(script),
                    None => machine.load(&scripts.get(sha1, script_store).ok_or(NO_SCRIPT)?),
                }
            }
            ScriptRef::Function(name) => {
                Ok(self.functions()?.find(name).ok_or("ERR Function not found")?.clone())
            }
        }
    }

    /// The node's current function libraries.
    pub(crate) fn functions(&self) -> Result<RefMut<'_, Functions>, String> {
        let mut functions = self.functions.borrow_mut();
        functions.sync_from(&self.node_state.script_store, &mut *self.machine()?);
        Ok(functions)
    }

    /// Checks that a library loads, without keeping it.
    pub(crate) fn validate_library(&self, source: &[u8]) -> Result<Library, String> {
        let mut machine = self.machine()?;
        machine.load_library(source).inspect(|library| machine.remove_library(library))
    }

    #[inline]
    fn machine(&self) -> Result<RefMut<'_, LuaVm>, String> {
        let mut machine = self.machine.borrow_mut();
        if machine.is_none() {
            let new = machine.insert(Box::new(LuaVm::new(REDIS_VERSION)?));
            // The simulation must be deterministic, so there only the step count ends a time slice.
            if !cfg!(test) {
                new.set_clock(|| Duration::from_nanos(boot_ns()));
            }
        }
        let mut machine = RefMut::map(machine, |it| it.as_deref_mut().expect("created above"));
        let flushes = self.node_state.scripts.flushes();
        if self.flushes.replace(flushes) != flushes {
            machine.flush_scripts();
        }
        Ok(machine)
    }
}

impl Host for ShardHost {
    fn start_script(&self, command: &Command<'_>) -> Result<ScriptRun, String> {
        let Command::Eval { keys, args, .. } = command else {
            unreachable!("{command:?} is no script")
        };
        let script = self.script_of(command)?;
        self.machine()?.start(&script, (0..keys.len()).map(|at| keys.key(at)), args.iter())
    }

    fn indexes(&self) -> Arc<IndexDefinitions> {
        self.node_state.indexes.get()
    }

    fn is_full(&self, shard: u16) -> bool {
        // Memory that has become spare since the shard last looked may be enough.
        (self.node_state.memory_pool.spare_bytes() as usize) < self.node_state.full_below.of(shard)
    }

    fn has_clients(&self, shard: u16) -> bool {
        self.node_state.connections.of(shard) > 0
    }

    fn has_subscribers(&self, shard: u16) -> bool {
        self.node_state.subscribers.of(shard) > 0
    }
}
