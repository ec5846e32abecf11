//! One engine with its indexes, which runs commands as a node with a single shard does.

use velodrome_collections::steps::complete;
use velodrome_commands::{CommandEffects, ExecContext, Failure, MemcachedStats};
use velodrome_engine::{Config, Effect, Effects, Engine, KeyHasher};
use velodrome_ids::Slot;
use velodrome_protocol::command::{Command, SearchCommand};
use velodrome_protocol::resp::{ArgumentBuffer, Encoder, Proto, inline_words};
use velodrome_ring::indexes::{IndexDefinitions, IndexEdit};
use velodrome_search::{
    Indexes, Progress, Query, Scan, Schema, Source, fingerprint, write_info, write_results,
};

pub(crate) type Words = Vec<Vec<u8>>;

#[derive(Default)]
pub(crate) struct Consumers {
    pub(crate) indexes: Indexes,
    /// The slots that a transaction has locked.
    pub(crate) uncommitted: Vec<Slot>,
    counts: MemcachedStats,
}

impl Effects for Consumers {
    fn emit(&mut self, effect: &Effect<'_>) {
        self.indexes.record(effect, self.uncommitted.contains(&effect.slot));
    }
}

impl CommandEffects for Consumers {
    fn counts(&mut self) -> &mut MemcachedStats {
        &mut self.counts
    }
}

pub(crate) struct Shard {
    pub(crate) engine: Engine<Consumers>,
    pub(crate) ctx: ExecContext,
    pub(crate) db: u8,
    pub(crate) proto: Proto,
    definitions: IndexDefinitions,
}

/// A command between two of its steps.
pub(crate) struct Running {
    words: Words,
    schema: Schema,
    scan: Scan,
}

/// Splits a request as redis-cli does. A word such as `<1,2.5>` is a vector.
pub(crate) fn words(request: &str) -> Words {
    let vector = |word: &[u8]| {
        let numbers = str::from_utf8(word.strip_prefix(b"<")?.strip_suffix(b">")?).ok()?.split(',');
        let numbers: Vec<f32> = numbers.map(|it| it.parse().ok()).collect::<Option<_>>()?;
        Some(numbers.into_iter().flat_map(f32::to_le_bytes).collect())
    };
    let words = inline_words(request.as_bytes()).expect("its quotes are balanced");
    words.into_iter().map(|word| vector(&word).unwrap_or(word)).collect()
}

/// A reply without its types and lengths.
pub(crate) fn plain(reply: &[u8]) -> String {
    let reply = String::from_utf8_lossy(reply);
    let is_header =
        |line: &&str| line.starts_with(['$', '*', '%']) && line[1..].parse::<u32>().is_ok();
    let lines = reply.split_terminator("\r\n").filter(|line| !is_header(line));
    lines.map(|line| line.trim_start_matches([':', '+'])).collect::<Vec<_>>().join(" ")
}

impl Shard {
    pub(crate) fn new(memory_bytes: u64) -> Self {
        let config =
            Config::for_memory(memory_bytes, KeyHasher::new([1, 2]), velodrome_ring::key_slot);
        Self {
            engine: Engine::new(config, Consumers::default()).expect("the limits are valid"),
            ctx: ExecContext { now_ms: 1_800_000_000_000, databases: 16, ..ExecContext::default() },
            db: 0,
            proto: Proto::Resp2,
            definitions: IndexDefinitions::default(),
        }
    }

    /// Runs requests that must succeed.
    #[track_caller]
    pub(crate) fn load(&mut self, requests: &[&str]) {
        for request in requests {
            let reply = self.send(request);
            assert!(!reply.starts_with('-'), "{request}: {reply}");
        }
    }

    pub(crate) fn send(&mut self, request: &str) -> String {
        plain(&self.run(words(request)))
    }

    pub(crate) fn run(&mut self, words: Words) -> Vec<u8> {
        self.try_run(words).unwrap_or_else(|error| format!("-{error}\r\n").into_bytes())
    }

    fn try_run(&mut self, words: Words) -> Result<Vec<u8>, Failure> {
        let (args, mut reply) = (arguments(&words), Vec::new());
        let out = &mut Encoder::new(&mut reply, self.proto);
        match Command::decode(args.all())? {
            Command::Search(SearchCommand::Create { index, definition }) => {
                Schema::parse(index, definition.iter())?;
                self.edit(IndexEdit::Create(index.into(), words[2..].to_vec()), out)?;
            }
            Command::Search(SearchCommand::Drop { index, .. }) => {
                self.edit(IndexEdit::Drop(index.into()), out)?;
            }
            Command::Search(_) => {
                let mut running = self.begin(words)?;
                while self.step(&mut running)? == Progress::Paused {}
                return Ok(self.finish(running));
            }
            command => {
                let ran = velodrome_commands::run(
                    &mut self.engine,
                    &command,
                    None,
                    self.db,
                    &self.ctx,
                    out,
                );
                assert!(ran.is_some(), "{command:?} is no command on data");
            }
        }
        Ok(reply)
    }

    /// Begins `FT.SEARCH` or `FT.INFO`.
    pub(crate) fn begin(&mut self, words: Words) -> Result<Running, Failure> {
        let definition = self.definitions.get(&words[1]).ok_or("no such index")?;
        let (schema, mut sent) = (Schema::of(&words[1], definition)?, words.clone());
        sent[1] = fingerprint(&words[1], definition).into();
        let args = arguments(&sent);
        let Command::Search(command) = Command::decode(args.all())? else { unreachable!() };
        let scan = Scan::new(&command, &self.engine.effects().indexes, self.ctx.now_ms)?;
        Ok(Running { words, schema, scan: scan.with_local_coordinator(true) })
    }

    pub(crate) fn step(&mut self, running: &mut Running) -> Result<Progress, Failure> {
        let proto = self.proto;
        self.with_indexes(|indexes, source| running.scan.step(indexes, source, proto))
    }

    pub(crate) fn finish(&mut self, Running { words, schema, scan }: Running) -> Vec<u8> {
        let (mut parts, mut reply) = ([Vec::new()], Vec::new());
        if let Some(shared) = scan.write(&mut Encoder::new(&mut parts[0], self.proto)) {
            parts[0] = shared.value.to_vec();
        }
        let out = &mut Encoder::new(&mut reply, self.proto);
        if words[0].eq_ignore_ascii_case(b"FT.INFO") {
            write_info(&words[1], &schema, &parts, out);
        } else {
            let query = Query::parse(schema.into(), words[2..].iter().map(Vec::as_slice));
            complete(write_results(&query.expect("the scan has parsed it"), &parts, out));
        }
        reply
    }

    /// Does one step of background work. Returns whether there is more.
    pub(crate) fn maintain(&mut self) -> bool {
        self.with_indexes(Indexes::maintain) | self.engine.maintain(self.ctx.now_ms, 1).more
    }

    pub(crate) fn settle(&mut self) {
        assert!((0..1_000_000).any(|_| !self.maintain()), "maintenance does not end");
    }

    fn edit(&mut self, edit: IndexEdit, out: &mut Encoder<'_>) -> Result<(), Failure> {
        self.definitions.edit(edit)?;
        self.engine.effects_mut().indexes.define(1, &self.definitions, 7);
        out.ok();
        Ok(())
    }

    fn with_indexes<R>(&mut self, run: impl FnOnce(&mut Indexes, &Source<'_>) -> R) -> R {
        let mut indexes = std::mem::take(&mut self.engine.effects_mut().indexes);
        let is_uncommitted = |slot| self.engine.effects().uncommitted.contains(&slot);
        let result = run(&mut indexes, &Source::new(&self.engine, &self.ctx, &is_uncommitted));
        let bytes = indexes.bytes();
        self.engine.effects_mut().indexes = indexes;
        self.engine.set_external_bytes(bytes, self.ctx.now_ms);
        result
    }
}

fn arguments(words: &Words) -> ArgumentBuffer {
    let mut args = ArgumentBuffer::default();
    args.push(words.iter().map(Vec::as_slice));
    args
}
