//! Reads the commands of an append-only file.

use std::io::Read;

use velodrome_engine::limits::VALUE_LEN_BYTES_MAX;
use velodrome_process::failure::DAMAGED;
use velodrome_protocol::resp::{
    ArgBuf, Args, ArgumentBuffer, ArgumentRange, Parsed, RequestLimits, RequestParser,
};

use crate::{Failure, unreadable};

/// Minimum read size in bytes. Reads grow for larger commands.
const READ_BYTES: usize = 1 << 20;

pub(super) struct CommandReader {
    name: String,
    file: Box<dyn Read>,
    /// What has been read and not yet run.
    buffer: Vec<u8>,
    /// The commands so far, for error messages.
    count: u64,
    /// The commands since MULTI, which run only if their EXEC is in the file.
    transaction: Option<(ArgumentBuffer, Vec<ArgumentRange>)>,
}

impl CommandReader {
    pub(super) fn new(name: String, file: Box<dyn Read>) -> Self {
        Self { name, file, buffer: Vec::new(), count: 0, transaction: None }
    }

    /// Passes the next commands to `run`. Returns whether more remain. Only the last file may end with a write
    /// that a crash has torn, which Redis would discard as well.
    pub(super) fn read_page(
        &mut self,
        is_last: bool,
        mut run: impl FnMut(Args<'_>) -> Result<(), String>,
    ) -> Result<bool, Failure> {
        let read_len = self.buffer.len().max(READ_BYTES) as u64;
        let read = self.file.by_ref().take(read_len).read_to_end(&mut self.buffer);
        if read.map_err(unreadable(&self.name))? == 0 {
            if !self.buffer.is_empty() || self.transaction.is_some() {
                if !is_last {
                    return Err(self.damaged("is cut off"));
                }
                eprintln!("{} ends with an incomplete write, which is ignored.", self.name);
            }
            return Ok(false);
        }
        let (buffer, limits) =
            (std::mem::take(&mut self.buffer), RequestLimits::authenticated(VALUE_LEN_BYTES_MAX));
        let (mut rest, mut spans) = (&buffer[..], ArgBuf::new());
        while let Some(first) = rest.first() {
            spans.clear();
            let consumed = match (first, RequestParser::new().next(rest, &mut spans, &limits)) {
                (b'*' | b'#', Parsed::Incomplete { .. }) => break,
                // An annotation, such as a timestamp.
                (b'#', Parsed::Command { consumed }) => consumed,
                (b'*', Parsed::Command { consumed }) => {
                    self.count += 1;
                    let ran = self.accept(spans.args(&rest[..consumed]), &mut run);
                    ran.map_err(|text| format!("{}, command {}: {text}", self.name, self.count))?;
                    consumed
                }
                _ => return Err(self.damaged("is corrupt")),
            };
            rest = &rest[consumed..];
        }
        self.buffer = rest.to_vec();
        Ok(true)
    }

    fn accept(
        &mut self,
        args: Args<'_>,
        run: &mut impl FnMut(Args<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let is = |name: &str| args.get(0).eq_ignore_ascii_case(name.as_bytes());
        match &mut self.transaction {
            None if is("MULTI") => self.transaction = Some(Default::default()),
            None => run(args)?,
            Some((buffer, commands)) if is("EXEC") => {
                commands.iter().try_for_each(|command| run(buffer.get(*command)))?;
                self.transaction = None;
            }
            Some((buffer, commands)) => commands.push(buffer.push(args.iter())),
        }
        Ok(())
    }

    fn damaged(&self, what: &str) -> Failure {
        let text = format!(
            "{} {what} after command {}, so nothing was imported: repair it with redis-check-aof --fix",
            self.name, self.count
        );
        Failure::new(DAMAGED, text)
    }
}
