//! The machine that runs scripts.

use std::rc::Rc;
use std::time::Duration;

use hashbrown::HashMap;
use velodrome_protocol::resp::{Args, Encoder, Proto, Reply};

use crate::library::{self, Library};
use crate::lua::{self, Event, Fiber, GLOBALS, Progress, Runtime, SOURCE_LEN_MAX, Slot, Stack};
use crate::redis::{self, Call, sha1_of};
use crate::values::{self, MEMORY_LIMIT};
use crate::{base, bits, json, layout, msgpack, strings, tables};

/// Scripts that a machine remembers, and how long they may be together. More are compiled anew.
const SCRIPTS_MAX: usize = 1_000;
const TEXTS_LEN_MAX: usize = 32 << 20;
/// Time slices that compiling a script may take. Only the clock ends them, so these are two seconds.
const COMPILE_SLICES_MAX: usize = 400;

/// Lua and the scripts that it knows.
#[derive(Debug)]
pub struct Machine {
    runtime: Rc<Runtime>,
    by_text: HashMap<Box<[u8]>, Script>,
    texts_len: usize,
    by_sha1: HashMap<Rc<str>, Script>,
    /// Functions of libraries have negative places, and scripts positive ones.
    last_function_place: i32,
}

/// A script that can be run.
#[derive(Clone, Debug)]
pub struct Script {
    /// Its name: 40 hexadecimal digits, or that of a function.
    pub name: Rc<str>,
    /// It has promised not to write anything.
    pub only_reads: bool,
    /// It has declared its flags, and `no-writes` is not among them.
    pub declares_writes: bool,
    /// Where its function is.
    pub(crate) place: i32,
}

impl Script {
    /// Whether this is a function of a library.
    #[must_use]
    pub fn is_function(&self) -> bool {
        self.place < 0
    }
}

/// A script that is running. Dropping it ends the script.
#[derive(Debug)]
pub struct Run {
    /// `None` once it has ended.
    fiber: Option<Fiber>,
    script: Script,
    /// The command for whose reply it waits.
    call: Option<Call>,
}

impl Machine {
    /// A machine that knows no script. `version` is that of the Redis whose commands it offers.
    ///
    /// # Errors
    /// If there is no memory for it.
    pub fn new(version: &str) -> Result<Self, String> {
        let (runtime, version) = (Runtime::new(), version.to_owned());
        let mut fiber =
            Fiber::new(&runtime, move |lua| build_sandbox(lua, &version)).map_err(no_memory)?;
        if fiber.finish_within(COMPILE_SLICES_MAX) != Progress::Returned {
            return Err(format!("ERR Lua cannot start: {}", values::error_message(&fiber.stack())));
        }
        Ok(Self {
            runtime,
            by_text: HashMap::new(),
            texts_len: 0,
            by_sha1: HashMap::new(),
            last_function_place: 0,
        })
    }

    /// Lets a monotonic clock end time slices. Without one only steps are counted, however long each takes.
    pub fn set_clock(&mut self, clock: fn() -> Duration) {
        self.runtime.set_clock(clock);
    }

    /// The script with this text.
    ///
    /// # Errors
    /// The reply to the client, if this is no Lua.
    pub fn load(&mut self, text: &[u8]) -> Result<Script, String> {
        if let Some(script) = self.find_text(text) {
            return Ok(script);
        }
        let (body, only_reads) = without_shebang(text)?;
        let mut compiled = self
            .compile(body)
            .map_err(|reason| format!("ERR Error compiling script (new function): {reason}"))?;
        if self.by_text.len() >= SCRIPTS_MAX || self.texts_len + text.len() > TEXTS_LEN_MAX {
            self.forget();
        }
        let place = self.by_text.len() as i32 + 1;
        library::store_function(&mut compiled.stack(), place).map_err(no_memory)?;
        self.texts_len += text.len();
        let declares_writes = text.starts_with(b"#!") && !only_reads;
        let script = Script { name: sha1_of(text).into(), only_reads, declares_writes, place };
        self.by_text.insert(text.into(), script.clone());
        self.by_sha1.insert(script.name.clone(), script.clone());
        Ok(script)
    }

    /// The script with this text, if the machine has loaded it.
    #[must_use]
    pub fn find_text(&self, text: &[u8]) -> Option<Script> {
        self.by_text.get(text).cloned()
    }

    /// The script with this name, if the machine has loaded it.
    #[must_use]
    pub fn find(&self, sha1: &[u8]) -> Option<Script> {
        let sha1 = std::str::from_utf8(sha1).ok()?;
        let found = self.by_sha1.get(sha1).cloned();
        found.or_else(|| self.by_sha1.get(&sha1.to_ascii_lowercase()[..]).cloned())
    }

    /// Forgets all scripts. Those that run go on.
    pub fn forget(&mut self) {
        self.by_sha1.clear();
        self.texts_len = 0;
        for (_, script) in self.by_text.drain() {
            self.runtime.remove_item(Slot::Functions, script.place);
        }
    }

    /// Loads a library of functions.
    ///
    /// # Errors
    /// The reply to the client.
    pub fn load_library(&mut self, text: &[u8]) -> Result<Library, String> {
        library::load(&self.runtime, text, &mut self.last_function_place)
    }

    /// Forgets the functions of a library. Those that run go on.
    pub fn remove_library(&mut self, library: &Library) {
        for function in &library.functions {
            self.runtime.remove_item(Slot::Functions, function.script.place);
        }
    }

    /// A fiber that has the script's function on top of its stack.
    fn compile(&self, body: &[u8]) -> Result<Fiber, String> {
        // One byte more is enough to be refused.
        let body = body[..body.len().min(SOURCE_LEN_MAX + 1)].to_vec();
        let compile = move |lua: &mut Stack<'_>| {
            // By itself first, so that nothing in it can end the function around it.
            lua.compile(&body, b"@user_script", Slot::ScriptGlobals)?;
            lua.pop(1);
            // KEYS and ARGV are arguments, since several runs of a script may be under way. `redis` is found sooner this way.
            let source =
                [b"return function(KEYS, ARGV, redis, ...) ", &body[..], b"\nend"].concat();
            lua.compile(&source, b"@user_script", Slot::ScriptGlobals)?;
            lua.call(0, 1)
        };
        let mut fiber = Fiber::new(&self.runtime, compile).map_err(|_| MEMORY_LIMIT)?;
        match fiber.finish_within(COMPILE_SLICES_MAX) {
            Progress::Returned => Ok(fiber),
            Progress::Failed => Err(values::error_message(&fiber.stack())),
            Progress::Suspended(_) => Err("it takes too long to compile: split it up".to_owned()),
        }
    }

    /// Prepares a run.
    ///
    /// # Errors
    /// The reply to the client, if there is no memory for it.
    pub fn begin<'a>(
        &mut self,
        script: &Script,
        keys: impl Iterator<Item = &'a [u8]>,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Run, String> {
        let mut fiber = Fiber::new(&self.runtime, |lua| lua.call(3, 1)).map_err(no_memory)?;
        let lua = &mut fiber.stack();
        lua.push_stored(Slot::Functions);
        lua.push_item(1, script.place);
        values::push_list(lua, keys).map_err(no_memory)?;
        values::push_list(lua, args).map_err(no_memory)?;
        lua.push_stored(Slot::Redis);
        Ok(Run { fiber: Some(fiber), script: script.clone(), call: None })
    }

    /// Lets a script run until something happens. `reply` answers what it has called. When it ends, its own reply goes to
    /// `out`.
    ///
    /// # Panics
    /// If the script waits for a reply and gets none.
    pub fn go_on(&mut self, run: &mut Run, reply: Option<&[u8]>, out: &mut Encoder<'_>) -> Event {
        let Some(fiber) = &mut run.fiber else { return Event::Ends };
        if let Some(mut call) = run.call.take() {
            call.set_reply(reply.expect("the script has called a command"));
            fiber.context().call.set(call);
        }
        match fiber.resume() {
            Progress::Suspended(Event::Rests) => return Event::Rests,
            Progress::Suspended(event) => {
                run.call = Some(fiber.context().call.take());
                return event;
            }
            Progress::Returned => values::answer(&mut fiber.stack(), out),
            Progress::Failed => {
                let mut text = values::error_reply(&mut fiber.stack());
                if let Some(location) = fiber.context().error_location.take() {
                    text = format!("{text} script: {}, on {location}.", run.script.name);
                }
                out.write(Reply::Error(&text));
            }
        }
        run.fiber = None;
        Event::Ends
    }
}

impl Run {
    /// The command that the script calls.
    #[must_use]
    pub fn args(&self) -> Args<'_> {
        self.call.as_ref().map_or(Args::new(&[], &[]), Call::args)
    }

    /// How the script wants the reply to that.
    #[must_use]
    pub fn proto(&self) -> Proto {
        self.fiber.as_ref().map_or(Proto::Resp2, |fiber| fiber.context().proto.get())
    }

    /// What runs.
    #[must_use]
    pub fn script(&self) -> &Script {
        &self.script
    }
}

/// Installs the functions in Rust, and runs the Lua code that decides what scripts and libraries see.
fn build_sandbox(lua: &mut Stack<'_>, version: &str) -> lua::Result<()> {
    for slot in [Slot::Functions, Slot::ReadOnly] {
        lua.push_table(0, 0)?;
        lua.store(slot);
    }
    base::install(lua);
    strings::install(lua);
    tables::install(lua);
    // Until the prelude has run, code is compiled with the real globals.
    lua.push_copy(GLOBALS);
    lua.store(Slot::ScriptGlobals);
    lua.compile(include_bytes!("functions.lua"), b"=velodrome", Slot::ScriptGlobals)?;
    lua.compile(include_bytes!("prelude.lua"), b"=velodrome", Slot::ScriptGlobals)?;
    lua.push_bytes(version.as_bytes())?;
    lua.push_stored(Slot::ReadOnly);
    redis::push_library(lua)?;
    bits::push_library(lua)?;
    json::push_library(lua)?;
    msgpack::push_library(lua)?;
    layout::push_library(lua)?;
    lua.call(7, 3)?;
    lua.store(Slot::Redis);
    lua.store(Slot::ScriptGlobals);
    lua.call(1, 3)?;
    for slot in [Slot::EndLibrary, Slot::BeginLibrary, Slot::LibraryGlobals] {
        lua.store(slot);
    }
    Ok(())
}

/// The reply when work that runs none of a client's code has failed.
pub(crate) fn no_memory(_: lua::Error) -> String {
    format!("ERR {MEMORY_LIMIT}")
}

/// The text behind `#!lua flags=…`, and whether the script promises not to write.
fn without_shebang(text: &[u8]) -> Result<(&[u8], bool), String> {
    let Some(line) = text.strip_prefix(b"#!") else { return Ok((text, false)) };
    let end = line.iter().position(|byte| *byte == b'\n').unwrap_or(line.len());
    let (line, body) = line.split_at(end);
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut only_reads = false;
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {word}"));
        };
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            match flag {
                "no-writes" => only_reads = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok((body, only_reads))
}
