//! HOTKEYS: the most accessed keys of the last minute, and Redis's tracking sessions.

use crate::command::flags::{ADMIN, READONLY};
use crate::command::spec::Spec;
use crate::command::tokens::{Tokens, is};
use crate::command::{Command, CommandError, Decoded};
use crate::resp::{Args, parse_i64};

use super::server::{RANKING_TIPS, count};

/// A subcommand of HOTKEYS about a tracking session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HotKeysCommand<'a> {
    /// `START`, with the slots to track, which are valid. None means all.
    Start(HotKeySession, Args<'a>),
    /// `STOP`
    Stop,
    /// `GET`
    Get,
    /// `RESET`
    Reset,
}

/// The options of HOTKEYS START.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotKeySession {
    /// Rank the keys by execution time.
    pub by_cpu: bool,
    /// Rank the keys by the bytes of requests and replies.
    pub by_net: bool,
    /// The length of each ranking.
    pub count: u64,
    /// Stop automatically after this time.
    pub duration_s: Option<u64>,
    /// Track one in this many commands.
    pub sample_ratio: u64,
}

pub(super) const SPECS: &[Spec] = &[Spec::new("hotkeys", -1, ADMIN.and(READONLY), decode)
    .doc("7.2.4", "Lists the keys with more than 1 % of the last minute's traffic, or tracks the costliest keys")
    .tips(RANKING_TIPS)
    .syntax(
        "[action: COUNT count:int | TRANSACTIONS | START (start: METRICS count:int [CPU] [NET] \
         [COUNT k:int] [DURATION seconds:int] [SAMPLE ratio:int] \
         [SLOTS (slots: count:int slot:int...)])@8.6.0 | STOP@8.6.0 | GET@8.6.0 | RESET@8.6.0]",
    )];

fn decode(args: Args<'_>) -> Decoded<'_> {
    Ok(Command::TrackHotKeys(match args.try_get(1) {
        Some(token) if is(token, "START") => start(args)?,
        Some(token) if is(token, "STOP") && args.len() == 2 => HotKeysCommand::Stop,
        Some(token) if is(token, "GET") && args.len() == 2 => HotKeysCommand::Get,
        Some(token) if is(token, "RESET") && args.len() == 2 => HotKeysCommand::Reset,
        Some(token) if is(token, "TRANSACTIONS") && args.len() == 2 => {
            return Ok(Command::HotTransactions);
        }
        _ => return Ok(Command::HotKeys { count: count(args)? }),
    }))
}

fn start(args: Args<'_>) -> Result<HotKeysCommand<'_>, CommandError> {
    let mut tokens = Tokens::new(args, 2);
    if !tokens.next().is_some_and(|token| is(token, "METRICS")) {
        return Err(CommandError::Static("ERR METRICS parameter is required"));
    }
    let count = positive(&mut tokens, 2, "ERR METRICS count must be > 0 and <= 2")?;
    let metrics = tokens.take(count as usize).ok_or(CommandError::Syntax)?;
    let [by_cpu, by_net] = ["CPU", "NET"].map(|name| metrics.iter().any(|metric| is(metric, name)));
    if !by_cpu && !by_net {
        return Err(CommandError::Static(
            "ERR METRICS no valid metrics passed. Supported: CPU|NET",
        ));
    }
    let mut session =
        HotKeySession { by_cpu, by_net, count: 10, duration_s: None, sample_ratio: 1 };
    let mut slots = args.range(0..0);
    while let Some(token) = tokens.next() {
        if is(token, "COUNT") {
            session.count = positive(&mut tokens, 64, "ERR COUNT must be between 1 and 64")?;
        } else if is(token, "DURATION") {
            session.duration_s = Some(positive(
                &mut tokens,
                1_000_000,
                "ERR DURATION must be between 1 and 1000000",
            )?);
        } else if is(token, "SAMPLE") {
            session.sample_ratio =
                positive(&mut tokens, i32::MAX.into(), "ERR SAMPLE ratio must be positive")?;
        } else if is(token, "SLOTS") {
            let count =
                positive(&mut tokens, 16_384, "ERR SLOTS count must be between 1 and 16384")?;
            slots = tokens.take(count as usize).ok_or(CommandError::Syntax)?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    if !slots.iter().all(|slot| matches!(parse_i64(slot), Some(0..16_384))) {
        return Err(CommandError::Static("ERR Invalid or out of range slot"));
    }
    Ok(HotKeysCommand::Start(session, slots))
}

/// Consumes a number from 1 to `max`.
fn positive(tokens: &mut Tokens<'_>, max: i64, error: &'static str) -> Result<u64, CommandError> {
    let number = parse_i64(tokens.value()?).filter(|number| (1..=max).contains(number));
    number.map(i64::unsigned_abs).ok_or(CommandError::Static(error))
}
