//! The Lua VM of a shard: compiles, caches and runs scripts.

use std::rc::Rc;
use std::time::Duration;

use hashbrown::HashMap;
use velodrome_protocol::resp::{Args, Encoder, Proto, Reply};

use crate::declared_keys::uses_only_declared_keys;
use crate::library::{self, Library};
use crate::lua::{
    self, Event, Fiber, GLOBALS, Progress, RegistryKey, Runtime, SOURCE_LEN_MAX, Stack,
};
use crate::random::{self, Generator};
use crate::redis::{self, Call, sha1_of};
use crate::values::{self, MEMORY_LIMIT};
use crate::{base, bits, json, layout, msgpack, strings, tables};

/// The limits of the compiled script cache: number and total source length. Exceeding either
/// flushes the cache.
const SCRIPTS_MAX: usize = 1_000;
const SOURCES_LEN_MAX: usize = 32 << 20;
/// The time slices allowed for compiling a script. Only the clock ends these, so this is two
/// seconds.
const COMPILE_SLICES_MAX: usize = 400;

/// A Lua state and its cache of compiled scripts.
pub struct LuaVm {
    runtime: Rc<Runtime>,
    by_source: HashMap<Box<[u8]>, Script>,
    sources_len: usize,
    by_sha1: HashMap<Rc<str>, Script>,
    /// Library functions have negative indices, and scripts positive ones.
    last_function_index: i32,
    /// Counts the runs, from the seed on.
    next_run: u64,
}

/// A handle to a compiled script or function.
#[derive(Clone, Debug)]
pub struct Script {
    /// The script's SHA-1 digest in hexadecimal, or the function's name.
    pub name: Rc<str>,
    /// It declares the `no-writes` flag.
    pub read_only: bool,
    /// It declares flags, and `no-writes` is not among them.
    pub declares_writes: bool,
    /// It declares the `allow-oom` flag.
    pub allows_oom: bool,
    /// It is proven to access no keys but those in `KEYS`.
    pub uses_only_declared_keys: bool,
    /// Its index in the registry's function table.
    pub(crate) function_index: i32,
}

impl Script {
    /// Whether this is a library function.
    #[must_use]
    pub fn is_function(&self) -> bool {
        self.function_index < 0
    }
}

/// A running script. Dropping it cancels the script.
pub struct ScriptRun {
    /// `None` once the script has finished.
    fiber: Option<Fiber>,
    script: Script,
    /// The command whose reply the script is waiting for.
    call: Option<Call>,
}

impl LuaVm {
    /// Creates a VM with an empty script cache. `version` becomes `redis.REDIS_VERSION`.
    ///
    /// # Errors
    /// If memory is exhausted.
    pub fn new(version: &str) -> Result<Self, String> {
        let (runtime, version) = (Runtime::new(), version.to_owned());
        let mut fiber =
            Fiber::new(&runtime, move |lua| build_sandbox(lua, &version)).map_err(out_of_memory)?;
        if fiber.finish_within(COMPILE_SLICES_MAX) != Progress::Returned {
            return Err(format!("ERR Lua cannot start: {}", values::error_message(&fiber.stack())));
        }
        Ok(Self {
            runtime,
            by_source: HashMap::new(),
            sources_len: 0,
            by_sha1: HashMap::new(),
            last_function_index: 0,
            next_run: 0,
        })
    }

    /// Sets a monotonic clock to bound time slices. Without one, only steps are counted, however
    /// long each takes.
    pub fn set_clock(&mut self, clock: fn() -> Duration) {
        self.runtime.set_clock(clock);
    }

    /// Seeds `math.random` for the scripts that do not do so themselves. Every VM needs another seed.
    pub fn set_seed(&mut self, seed: u64) {
        self.next_run = seed;
    }

    /// The memory of Lua's objects, including garbage.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.runtime.used_bytes()
    }

    /// Compiles and caches a script, unless it is already cached.
    ///
    /// # Errors
    /// The error reply, if the script does not compile.
    pub fn load(&mut self, source: &[u8]) -> Result<Script, String> {
        if let Some(script) = self.find_by_source(source) {
            return Ok(script);
        }
        let (body, Flags { read_only, allows_oom }) = parse_shebang(source)?;
        let mut compiled = self
            .compile(body)
            .map_err(|reason| format!("ERR Error compiling script (new function): {reason}"))?;
        if self.by_source.len() >= SCRIPTS_MAX || self.sources_len + source.len() > SOURCES_LEN_MAX
        {
            self.flush_scripts();
        }
        let function_index = self.by_source.len() as i32 + 1;
        let uses_only_declared_keys = uses_only_declared_keys(&compiled.stack());
        library::store_function(&mut compiled.stack(), function_index).map_err(out_of_memory)?;
        self.sources_len += source.len();
        let declares_writes = source.starts_with(b"#!") && !read_only;
        let script = Script {
            name: sha1_of(source).into(),
            read_only,
            declares_writes,
            allows_oom,
            uses_only_declared_keys,
            function_index,
        };
        self.by_source.insert(source.into(), script.clone());
        self.by_sha1.insert(script.name.clone(), script.clone());
        Ok(script)
    }

    /// Looks up a cached script by its source.
    #[must_use]
    pub fn find_by_source(&self, source: &[u8]) -> Option<Script> {
        self.by_source.get(source).cloned()
    }

    /// Looks up a cached script by its SHA-1 digest, ignoring case.
    #[must_use]
    pub fn find(&self, sha1: &[u8]) -> Option<Script> {
        let sha1 = std::str::from_utf8(sha1).ok()?;
        let found = self.by_sha1.get(sha1).cloned();
        found.or_else(|| self.by_sha1.get(&sha1.to_ascii_lowercase()[..]).cloned())
    }

    /// Empties the script cache. Running scripts are not affected.
    pub fn flush_scripts(&mut self) {
        self.by_sha1.clear();
        self.sources_len = 0;
        for (_, script) in self.by_source.drain() {
            self.runtime.remove_item(RegistryKey::Functions, script.function_index);
        }
    }

    /// Loads a function library.
    ///
    /// # Errors
    /// The error reply, if the library is invalid or fails to load.
    pub fn load_library(&mut self, text: &[u8]) -> Result<Library, String> {
        library::load(&self.runtime, text, &mut self.last_function_index)
    }

    /// Removes a library's functions. Running calls are not affected.
    pub fn remove_library(&mut self, library: &Library) {
        for function in &library.functions {
            self.runtime.remove_item(RegistryKey::Functions, function.script.function_index);
        }
    }

    /// Compiles a script. Returns a fiber with the resulting function on top of its stack.
    fn compile(&self, body: &[u8]) -> Result<Fiber, String> {
        // One byte over the limit is enough to trigger the error, so copy no more.
        let body = body[..body.len().min(SOURCE_LEN_MAX + 1)].to_vec();
        let compile = move |lua: &mut Stack<'_>| {
            // Compile the bare body first, so that it cannot break out of the wrapper function
            // below.
            lua.compile(&body, b"@user_script", RegistryKey::ScriptGlobals)?;
            lua.pop(1);
            // KEYS and ARGV are parameters, because several runs of a script may be in progress.
            // Passing `redis` too saves a global lookup, but an assignment to it must fail.
            let name: &[u8] = if redis::is_only_indexed(&body) { b"redis" } else { b"__redis" };
            let source =
                [b"return function(KEYS, ARGV, ", name, b", ...) ", &body[..], b"\nend"].concat();
            lua.compile(&source, b"@user_script", RegistryKey::ScriptGlobals)?;
            lua.call(0, 1)
        };
        let mut fiber = Fiber::new(&self.runtime, compile).map_err(|_| MEMORY_LIMIT)?;
        match fiber.finish_within(COMPILE_SLICES_MAX) {
            Progress::Returned => Ok(fiber),
            Progress::Failed => Err(values::error_message(&fiber.stack())),
            Progress::Suspended(_) => Err("compilation timed out: split the script up".to_owned()),
        }
    }

    /// Prepares a run, which executes on the first [`ScriptRun::resume`].
    ///
    /// # Errors
    /// The error reply, if memory is exhausted.
    pub fn start<'a>(
        &mut self,
        script: &Script,
        keys: impl ExactSizeIterator<Item = &'a [u8]>,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Result<ScriptRun, String> {
        let mut fiber = Fiber::new(&self.runtime, |lua| lua.call(3, 1)).map_err(out_of_memory)?;
        self.next_run = self.next_run.wrapping_add(1);
        fiber.context().random.set(Generator::of_run(self.next_run));
        let lua = &mut fiber.stack();
        lua.push_stored(RegistryKey::Functions);
        lua.push_item(1, script.function_index);
        values::push_list(lua, keys).map_err(out_of_memory)?;
        values::push_list(lua, args).map_err(out_of_memory)?;
        lua.push_stored(RegistryKey::Redis);
        Ok(ScriptRun { fiber: Some(fiber), script: script.clone(), call: None })
    }
}

impl ScriptRun {
    /// Runs the script until its next [`Event`]. `reply` is the result of the command that it called.
    /// When the script finishes, its own reply is written to `out`.
    ///
    /// # Panics
    /// If the script is waiting for a reply and `reply` is `None`.
    pub fn resume(&mut self, reply: Option<&[u8]>, out: &mut Encoder<'_>) -> Event {
        let Some(fiber) = &mut self.fiber else { return Event::Finished };
        if let Some(mut call) = self.call.take() {
            call.set_reply(reply.expect("the script has called a command"));
            fiber.context().call.set(call);
        }
        match fiber.resume() {
            Progress::Suspended(Event::Yield) => return Event::Yield,
            Progress::Suspended(event) => {
                self.call = Some(fiber.context().call.take());
                return event;
            }
            Progress::Returned => values::encode_reply(&mut fiber.stack(), out),
            Progress::Failed => {
                let mut text = values::error_reply(&mut fiber.stack());
                if let Some(location) = fiber.context().error_location.take() {
                    text = format!("{text} script: {}, on {location}.", self.script.name);
                }
                out.write(Reply::Error(&text));
            }
        }
        self.fiber = None;
        Event::Finished
    }

    /// The arguments of the pending command.
    #[must_use]
    pub fn args(&self) -> Args<'_> {
        self.call.as_ref().map_or(Args::new(&[], &[]), Call::args)
    }

    /// Whether the script discards the reply to the pending command, unless that is an error.
    #[must_use]
    pub fn ignores_reply(&self) -> bool {
        self.call.as_ref().is_some_and(Call::ignores_reply)
    }

    /// The RESP version in which the script expects the reply.
    #[must_use]
    pub fn proto(&self) -> Proto {
        self.fiber.as_ref().map_or(Proto::Resp2, |fiber| fiber.context().proto.get())
    }

    /// The script being run.
    #[must_use]
    pub fn script(&self) -> &Script {
        &self.script
    }
}

/// Installs the native functions, and runs the Lua code that builds the globals of scripts and
/// libraries.
fn build_sandbox(lua: &mut Stack<'_>, version: &str) -> lua::Result<()> {
    for registry_key in [RegistryKey::Functions, RegistryKey::ReadOnly] {
        lua.push_table(0, 0)?;
        lua.store(registry_key);
    }
    base::install(lua);
    random::install(lua);
    strings::install(lua);
    tables::install(lua);
    // Until the prelude has run, code is compiled with the real globals.
    lua.push_copy(GLOBALS);
    lua.store(RegistryKey::ScriptGlobals);
    lua.compile(include_bytes!("functions.lua"), b"=velodrome", RegistryKey::ScriptGlobals)?;
    lua.compile(include_bytes!("prelude.lua"), b"=velodrome", RegistryKey::ScriptGlobals)?;
    lua.push_bytes(version.as_bytes())?;
    lua.push_stored(RegistryKey::ReadOnly);
    lua.push_library(redis::LIBRARY)?;
    lua.push_library(bits::LIBRARY)?;
    let cjson = lua.push_library(json::LIBRARY)?;
    lua.push_null();
    lua.set_field(cjson, "null");
    lua.push_library(msgpack::LIBRARY)?;
    lua.push_library(layout::LIBRARY)?;
    lua.call(7, 3)?;
    lua.store(RegistryKey::Redis);
    lua.store(RegistryKey::ScriptGlobals);
    lua.call(1, 3)?;
    lua.store(RegistryKey::EndLibrary);
    lua.store(RegistryKey::BeginLibrary);
    lua.store(RegistryKey::LibraryGlobals);
    Ok(())
}

/// The error reply for a failure outside user code, which can only be a lack of memory.
pub(crate) fn out_of_memory(_: lua::Error) -> String {
    format!("ERR {MEMORY_LIMIT}")
}

/// The flags of a shebang line that have an effect.
#[derive(Default)]
struct Flags {
    read_only: bool,
    allows_oom: bool,
}

/// Strips an optional `#!lua flags=…` line. Returns the body and the declared flags.
fn parse_shebang(text: &[u8]) -> Result<(&[u8], Flags), String> {
    let Some(line) = text.strip_prefix(b"#!") else { return Ok((text, Flags::default())) };
    let end = line.iter().position(|byte| *byte == b'\n').unwrap_or(line.len());
    let (line, body) = line.split_at(end);
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut declared = Flags::default();
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {word}"));
        };
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            match flag {
                "no-writes" => declared.read_only = true,
                "allow-oom" => declared.allows_oom = true,
                // The last one is Upstash's.
                "allow-stale" | "no-cluster" | "allow-cross-slot-keys" | "allow-key-locking" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok((body, declared))
}
