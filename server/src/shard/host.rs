//! What a transaction's future may use of its shard and node without waiting.

use std::cell::{Cell, RefCell, RefMut};
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashSet;
use velodrome_ids::ShardId;
use velodrome_process::clock::boot_ns;
use velodrome_protocol::REDIS_VERSION;
use velodrome_protocol::command::{Command, ScriptRef, Topic};
use velodrome_ring::indexes::IndexDefinitions;
use velodrome_ring::replication::Member;
use velodrome_scripts::{Library, LuaVm, Script, ScriptRun};

use crate::sentinel::events::is_reserved;
use crate::shard::functions::Functions;
use crate::shard::node_state::NodeState;
use crate::transaction::coordinator::Host;

pub(crate) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// A shard's Lua interpreter, and what the other shards have published.
pub(crate) struct ShardHost {
    /// `None` until a client needs it.
    machine: RefCell<Option<Box<LuaVm>>>,
    functions: RefCell<Functions>,
    /// The generation of the node's script cache that the interpreter's scripts are from.
    generation: Cell<u64>,
    /// The scripts whose source was sent to shards of other nodes, with those shards' addresses.
    sent: RefCell<HashSet<(Rc<str>, ShardId)>>,
    /// The scripts that this shard has added to the node's cache in this turn.
    new_sources: RefCell<Vec<Vec<u8>>>,
    node_state: Arc<NodeState>,
}

impl ShardHost {
    pub(crate) fn new(node_state: Arc<NodeState>) -> Self {
        let (machine, functions, generation, sent, new_sources) = Default::default();
        Self { machine, functions, generation, sent, new_sources, node_state }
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
                let script = machine.load(source)?;
                if scripts.add_evaluated(&script.name, source) {
                    self.new_sources.borrow_mut().push(source.to_vec());
                }
                Ok(script)
            }
            ScriptRef::Sha1(sha1) => {
                let mut machine = self.machine()?;
                if let Some(script) = machine.find(sha1) {
                    return Ok(script);
                }
                let source = scripts.get(sha1, script_store).ok_or(NO_SCRIPT)?;
                machine.load(&source).inspect(|script| scripts.touch(&script.name))
            }
            ScriptRef::Function(name) => {
                Ok(self.functions()?.find(name).ok_or("ERR Function not found")?.clone())
            }
        }
    }

    /// The source of an `EVAL` or `EVALSHA`, unless it was taken for this address before.
    pub(super) fn take_unsent_source(
        &self,
        command: &Command<'_>,
        to: ShardId,
    ) -> Option<Arc<[u8]>> {
        let name = self.script_of(command).ok()?.name;
        let is_unsent = self.sent.borrow_mut().insert((name.clone(), to));
        let NodeState { scripts, script_store, .. } = &*self.node_state;
        if is_unsent { scripts.get(name.as_bytes(), script_store) } else { None }
    }

    /// Treats all scripts as unsent, because a link is new.
    pub(super) fn forget_sent_sources(&self) {
        self.sent.borrow_mut().clear();
    }

    /// One of the scripts that this shard has added to the node's cache.
    #[inline]
    pub(super) fn take_new_source(&self) -> Option<Vec<u8>> {
        self.new_sources.borrow_mut().pop()
    }

    /// The node's current function libraries.
    pub(crate) fn functions(&self) -> Result<RefMut<'_, Functions>, String> {
        let mut functions = self.functions.borrow_mut();
        functions.sync_from(&self.node_state.script_store, &mut *self.machine()?);
        Ok(functions)
    }

    /// Lets the interpreter, if there is one, drop the scripts and functions that were removed.
    pub(crate) fn drop_old_programs(&self) {
        if self.machine.borrow().is_some() {
            // It fails only to create an interpreter.
            _ = self.functions();
        }
    }

    /// The memory of the interpreter, and how much of it the function libraries take.
    pub(crate) fn memory_bytes(&self) -> (usize, usize) {
        let all = self.machine.borrow().as_ref().map_or(0, |it| it.memory_bytes());
        (all, self.functions.borrow().memory_bytes().min(all))
    }

    /// Checks that a library loads, without keeping it.
    pub(crate) fn validate_library(&self, source: &[u8]) -> Result<Library, String> {
        let mut machine = self.machine()?;
        machine.load_library(source).inspect(|library| machine.remove_library(library))
    }

    /// The interpreter, without the scripts that the node's cache may have dropped.
    #[inline]
    fn machine(&self) -> Result<RefMut<'_, LuaVm>, String> {
        let mut machine = self.machine.borrow_mut();
        if machine.is_none() {
            let new = machine.insert(Box::new(LuaVm::new(REDIS_VERSION)?));
            // The simulation must be deterministic, so there only the step count ends a time slice.
            if !cfg!(test) {
                new.set_clock(|| Duration::from_nanos(boot_ns()));
                new.set_seed(RandomState::new().hash_one(0));
            }
        }
        let mut machine = RefMut::map(machine, |it| it.as_deref_mut().expect("created above"));
        let generation = self.node_state.scripts.generation();
        if self.generation.replace(generation) != generation {
            machine.flush_scripts();
            self.forget_sent_sources();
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
        // Not `machine()`, which could drop that script again.
        let mut machine = self.machine.borrow_mut();
        let machine = machine.as_deref_mut().expect("it has the script");
        machine.start(&script, (0..keys.len()).map(|at| keys.key(at)), args.iter())
    }

    fn indexes(&self) -> Arc<IndexDefinitions> {
        self.node_state.indexes.get()
    }

    fn is_full(&self, shard: ShardId) -> bool {
        // Memory that has become spare since the shard last looked may be enough.
        (self.node_state.memory_pool.spare_bytes() as usize) < self.node_state.full_below.of(shard)
    }

    fn has_clients(&self, shard: ShardId) -> bool {
        self.node_state.connections.of(shard) > 0
    }

    fn has_subscribers(&self, shard: ShardId) -> bool {
        self.node_state.subscribers.of(shard) > 0
    }

    fn receivers_on(&self, member: Member, topic: Topic, channel: &[u8]) -> u32 {
        let remote = self.node_state.remote_subscribers.read();
        let counts = remote.of(member, 0).filter(|_| !is_reserved(channel));
        counts.map_or(0, |(counts, _)| counts.receivers(topic, channel))
    }
}
