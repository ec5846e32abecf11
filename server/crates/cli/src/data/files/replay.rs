//! Replays an append-only file in an engine of this process.
//!
//! Nothing may expire meanwhile, because a later command can extend a TTL. So the engine's clock stands at the
//! beginning of 1970, and expiry times, which the file gives as Unix times, are all in its future.

use std::collections::BTreeMap;

use velodrome_commands::file::{RdbRecord, split_payload};
use velodrome_commands::{
    CommandEffects, ExecContext, MemcachedStats, NO_DATABASE, parse_functions,
    restore_payloads_from_rdb,
};
use velodrome_engine::limits::{ADDRESS_SPACE_BYTES_MAX, VALUE_LEN_BYTES_MAX};
use velodrome_engine::{Config, Cursor, DATABASES_MAX, Effect, Effects, Engine, KeyHasher, Policy};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::command::{Command, FunctionCommand, RestorePolicy, find};
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoded, Encoder, Proto, Value};

use crate::Failure;
use crate::connection::lossy_string;
use crate::data::findings::Findings;
use crate::data::keyspace::{library_name, shown_key};
use crate::data::replication::{as_client_request, has_no_effect};
use crate::data::sink::{RecordLoader, Sink};
use crate::data::target::restore_requests;

const NOW_MS: u64 = 1;
/// An expiry time before 2001 comes from a relative TTL, which releases before Redis 6.2 log for RESTORE.
const RELATIVE_BELOW_MS: u64 = 1_000_000_000_000;
const PAGE_KEYS: usize = 256;
const SCRIPTS_CURE: &str = "scripts cannot be replayed: run BGREWRITEAOF on the source first, or import from the running server";

pub(super) struct Replay {
    engine: Engine<NoEffects>,
    database: u8,
    /// Function libraries by name.
    libraries: BTreeMap<Vec<u8>, Vec<u8>>,
    pattern: Option<String>,
    skipped: Findings,
    /// The database and the position from which keys are copied next; `None` before the first page.
    cursor: Option<(u8, Cursor)>,
}

#[derive(Default)]
struct NoEffects(MemcachedStats);

impl Effects for NoEffects {
    fn emit(&mut self, _: &Effect<'_>) {}
}

impl CommandEffects for NoEffects {
    fn counts(&mut self) -> &mut MemcachedStats {
        &mut self.0
    }
}

impl Replay {
    pub(super) fn new(pattern: Option<String>) -> Result<Self, Failure> {
        let hasher = KeyHasher::new([wall_ms(), std::process::id().into()]);
        let mut config =
            Config::for_memory(ADDRESS_SPACE_BYTES_MAX / 2, hasher, velodrome_ring::key_slot);
        (config.policy, config.limits.value_len_max) = (Policy::NoEviction, VALUE_LEN_BYTES_MAX);
        let engine = Engine::new(config, NoEffects::default())
            .map_err(|error| format!("cannot replay the append-only file: {error}"))?;
        let (libraries, skipped) = Default::default();
        Ok(Self { engine, database: 0, libraries, pattern, skipped, cursor: None })
    }

    /// Each file, and the commands behind a preamble, start in database 0.
    pub(super) fn begin_file(&mut self) {
        self.database = 0;
    }

    /// Applies a record of the RDB preamble.
    pub(super) fn load(&mut self, record: &RdbRecord<'_>) -> Result<(), Failure> {
        match record {
            RdbRecord::Database(number) => self.database = database(*number)?,
            RdbRecord::Function(text) => self.add_library(text),
            RdbRecord::Key { name, value: Err(reason), .. } => self.skip(reason.to_string(), name),
            RdbRecord::Key { name, expires_at_ms, value: Ok((kind, object)) } => {
                let failed =
                    |text: String| format!("cannot load the key {}: {text}", name.escape_ascii());
                let expires_at_ms = expires_at_ms.unwrap_or(0).to_string();
                let payloads = restore_payloads_from_rdb(*kind, object)
                    .ok_or_else(|| failed("it is corrupt".into()))?;
                for args in restore_requests(name, &expires_at_ms, &payloads) {
                    let mut request = ArgumentBuffer::default();
                    request.push(args.into_iter());
                    self.run(request.all()).map_err(failed)?;
                }
            }
            RdbRecord::Field { .. } | RdbRecord::Keys(_) | RdbRecord::Other | RdbRecord::End => {}
        }
        Ok(())
    }

    /// Applies a command.
    pub(super) fn run(&mut self, args: Args<'_>) -> Result<(), String> {
        if has_no_effect(args) {
            return Ok(());
        }
        let exact = as_client_request(args);
        let args = exact.as_ref().map_or(args, ArgumentBuffer::all);
        let name = args.get(0).escape_ascii();
        if find(args.get(0)).is_none() {
            let key = args.iter().nth(1).unwrap_or_default();
            self.skip(format!("Velodrome does not support the command {name}"), key);
            return Ok(());
        }
        match Command::decode(args).map_err(|error| error.to_string())? {
            Command::Select { db } => self.database = database(db)?,
            Command::SwapDb { dbs: [one, other] } => {
                self.engine.swap(database(one)?, database(other)?)
            }
            Command::Function(command) => self.change_libraries(command)?,
            Command::Script(_) | Command::Publish { .. } | Command::Ping { .. } => {}
            Command::Eval { .. } => return Err(SCRIPTS_CURE.into()),
            command => match self.execute(&command) {
                None => return Err(format!("{name} cannot be replayed")),
                Some(reply) if reply.starts_with(b"-") => {
                    return Err(lossy_string(reply[1..].trim_ascii()));
                }
                Some(_) => {}
            },
        }
        Ok(())
    }

    fn skip(&mut self, reason: String, key: &[u8]) {
        self.skipped.add(reason, shown_key(self.database.into(), key));
    }

    /// Runs a data command and returns its reply; `None` for any other command.
    fn execute(&mut self, command: &Command<'_>) -> Option<Vec<u8>> {
        // Streams need the real time for their deliveries, and have no expiry times.
        let is_on_stream = matches!(command, Command::Stream { .. } | Command::ReadStreams(_));
        let wall_offset_ms = if is_on_stream { wall_ms().cast_signed() } else { 0 };
        let ctx = ExecContext {
            now_ms: NOW_MS,
            wall_offset_ms,
            databases: DATABASES_MAX as u8,
            ..ExecContext::default()
        };
        let mut reply = Vec::new();
        let out = &mut Encoder::new(&mut reply, Proto::Resp2);
        velodrome_commands::run(&mut self.engine, command, None, self.database, &ctx, out)?;
        self.engine.maintain(NOW_MS, 1);
        Some(reply)
    }

    fn change_libraries(&mut self, command: FunctionCommand<'_>) -> Result<(), String> {
        match command {
            FunctionCommand::Load { text, .. } => self.add_library(text),
            FunctionCommand::Delete { library } => drop(self.libraries.remove(library)),
            FunctionCommand::Flush => self.libraries.clear(),
            FunctionCommand::Restore { payload, policy } => {
                if policy == RestorePolicy::Flush {
                    self.libraries.clear();
                }
                let texts = parse_functions(payload).ok_or("invalid FUNCTION RESTORE")?;
                texts.iter().for_each(|text| self.add_library(text));
            }
            _ => {}
        }
        Ok(())
    }

    fn add_library(&mut self, text: &[u8]) {
        self.libraries.insert(library_name(text).to_vec(), text.to_vec());
    }

    pub(super) fn key_count(&self) -> u64 {
        self.engine.stats().items
    }

    /// Copies the next keys of the result to `target`. Returns whether more remain.
    pub(super) fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        if self.cursor.is_none() {
            target.skipped().extend(&self.skipped);
            self.libraries.values().try_for_each(|text| target.library(text))?;
        }
        let ((database, cursor), mut names) = (self.cursor.unwrap_or((0, Cursor(0))), Vec::new());
        let next = self.engine.scan(database, cursor, PAGE_KEYS, NOW_MS, &mut |name, _, _| {
            if self.pattern.as_ref().is_none_or(|it| glob::matches(it.as_bytes(), name)) {
                names.push(name.to_vec());
            }
        });
        if !names.is_empty() {
            self.database = database;
            target.select(database.into())?;
        }
        for name in names {
            let reply = self.execute(&Command::DumpItem { key: &name }).unwrap_or_default();
            let reply = Encoded(&reply).value().unwrap_or(Value::Null);
            let [Value::Bulk(payload), expiry, _] = reply.items() else { continue };
            let (kind, object) = split_payload(payload).ok_or("a replayed key cannot be read")?;
            let expires_at_ms = expiry
                .as_count()
                .map(|ms| if ms < RELATIVE_BELOW_MS { ms + wall_ms() } else { ms });
            let record = RdbRecord::Key { name, expires_at_ms, value: Ok((kind, object.into())) };
            RecordLoader::default().load(&record, target)?;
        }
        let next = next.map_or((database + 1, Cursor(0)), |next| (database, next));
        self.cursor = Some(next);
        Ok(usize::from(next.0) < DATABASES_MAX)
    }

    /// The next page is the first again.
    pub(super) fn rewind(&mut self) {
        self.cursor = None;
    }
}

fn database(number: impl TryInto<u8>) -> Result<u8, &'static str> {
    number.try_into().ok().filter(|it| usize::from(*it) < DATABASES_MAX).ok_or(NO_DATABASE)
}
