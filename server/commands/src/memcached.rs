//! Single-key memcached requests.
//!
//! CAS tokens are derived from the items' versions. The type tag stores the state that the meta
//! commands need: whether an item is stale, and whether a client has won the right to recache it.
//! Any other write clears these bits.

use std::num::NonZeroU64;
use std::sync::Arc;

use velodrome_collections::Kind;
use velodrome_engine::{
    Condition, Deadline, Engine, Item, Key, Refused, Stored, ValueRef, Version, Write,
};
use velodrome_protocol::memcached::{
    Ask, Count, Deed, Delete, Expiry, Facts, Get, Mode, Outcome, Store, TOO_LARGE,
};
use velodrome_protocol::resp::Encoder;

use crate::counts::Event;
use crate::object::tag_of_patched;
use crate::{IS_JSON, IS_TEXT, Listener, Moment, Tail, clamped, refuse};

/// The error for Redis clients.
pub const ONLY_MEMCACHED: &str = "ERR only clients of memcached's protocols can call this command";

/// Bits in an item's type tag: it is stale, a client has won the right to recache it, and it was
/// fetched by a client that queries earlier hits.
const STALE: u8 = 1 << 7;
const AWAITED: u8 = 1 << 6;
const READ: u8 = 1 << 5;
const NOTES: u8 = STALE | AWAITED | READ;

/// Longest value that may be a number with trailing spaces.
const NUMBER_LEN_MAX: usize = 1024;

/// Runs a request on the shard of its key.
#[inline]
pub(crate) fn run(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    if out.memcached().is_none() {
        out.error(ONLY_MEMCACHED);
        return None;
    }
    let done = match &ask.deed {
        Deed::Get(wanted) => get(engine, ask, wanted, key, moment, out),
        Deed::Store(store) => {
            engine.effects_mut().counts().add(Event::Set);
            write(engine, ask, store, key, moment, out)
        }
        Deed::Delete(delete) => remove(engine, ask, delete, key, moment, out),
        Deed::Count(wanted) => count(engine, ask, wanted, key, moment, out),
        Deed::Touch(expiry) => touch(engine, ask, *expiry, key, moment, out),
        Deed::Describe => Ok(tell(engine, ask, key, moment, |_| {}, out)),
        Deed::Outgrow => {
            engine.delete(key, moment.now_ms);
            engine.effects_mut().counts().add(Event::TooLarge);
            out.error(TOO_LARGE);
            Ok(None)
        }
    };
    match done {
        Ok(tail) => return tail,
        Err(Refused::ItemTooLong { .. }) => {
            engine.effects_mut().counts().add(Event::TooLarge);
            out.error(TOO_LARGE);
        }
        Err(refused) => {
            engine.effects_mut().counts().add(Event::NoMemory);
            refuse(engine, &refused, out);
        }
    }
    None
}

/// The result of a request. If the engine rejected it, no reply has been written yet.
type Done = Result<Option<Tail>, Refused>;

/// Whether an item is only a placeholder: marked stale, or empty and awaiting a recache.
pub fn is_void(tag: u8, value: &[u8]) -> bool {
    tag & STALE != 0 || tag & AWAITED != 0 && value.is_empty()
}

/// Whether memcached clients see an item. Collections are hidden from them.
fn is_visible(tag: u8) -> bool {
    !Kind::is_any(tag)
}

#[inline]
fn get(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    wanted: &Get,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Done {
    let now_ms = moment.now_ms;
    if !wanted.is_plain() {
        return get_and_more(engine, ask, wanted, key, moment, out);
    }
    let expired_before = engine.expired();
    let (tail, event) = match engine.get(key, now_ms).filter(|item| is_visible(item.tag)) {
        Some(item) if item.tag & STALE == 0 || !wanted.minds_stale => {
            (show(ask, &facts_of(&item, now_ms), item.value, out), Event::GetHit)
        }
        None if wanted.fill.is_none() => {
            ask.failed(Outcome::Missing, out.bytes());
            if engine.expired() > expired_before {
                engine.effects_mut().counts().add(Event::GetExpired);
            }
            (None, Event::GetMiss)
        }
        _ => return get_and_more(engine, ask, wanted, key, moment, out),
    };
    engine.effects_mut().counts().add(event);
    Ok(tail)
}

/// Replies with a value. A large one is returned instead, to be sent without copying.
#[inline]
fn show(ask: &Ask<'_>, facts: &Facts, value: ValueRef<'_>, out: &mut Encoder<'_>) -> Option<Tail> {
    let mut large = None;
    ask.done(facts, out.bytes(), |bytes| match value {
        ValueRef::Large(value) => large = Some((Arc::clone(value), bytes.len())),
        value => value.append_to(bytes),
    });
    large.map(|(value, at)| Tail { value, after: (out.bytes().len() - at) as u8 })
}

/// The CAS token of a version. It has 32 bits, because some clients keep no more. Two versions of a
/// key share a token only if they are about four billion changes apart.
#[inline]
fn token_of(version: Version) -> u64 {
    let epoch = (version.0 >> 32) as u32;
    // The odd factor separates epochs; 0 is reserved for "no token".
    u64::from((version.0 as u32).wrapping_add(epoch.wrapping_mul(0x9e37_79b1)).max(1))
}

/// The client flags that memcached clients see. They would misread the HTTP type flags as their own
/// serialisation flags.
#[inline]
fn shown(client_flags: u32) -> u32 {
    if matches!(client_flags, IS_JSON | IS_TEXT) { 0 } else { client_flags }
}

/// The item metadata that replies can include.
#[inline]
fn facts_of(item: &Item<'_>, now_ms: u64) -> Facts {
    Facts {
        version: token_of(item.version),
        client_flags: shown(item.client_flags),
        value_len: item.value.len(),
        deadline_ms: item.deadline_ms,
        now_ms,
        was_read: item.tag & READ != 0,
        stale: item.tag & STALE != 0,
        awaited: item.tag & AWAITED != 0,
        ..Facts::default()
    }
}

/// A read that also changes the item's TTL or takes part in recaching.
#[inline(never)]
fn get_and_more(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    wanted: &Get,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Done {
    let now_ms = moment.now_ms;
    let idle_s = engine.idle_ms(key, now_ms).unwrap_or(0) / 1000;
    let found = match wanted.unnoticed {
        true => engine.peek(key, now_ms),
        false => engine.get(key, now_ms),
    };
    let found = found.filter(|item| is_visible(item.tag)).map(|it| (it.tag, it.deadline_ms));
    let (hit, miss) = match wanted.expiry {
        Some(_) => (Event::TouchHit, Event::TouchMiss),
        None => (Event::GetHit, Event::GetMiss),
    };
    engine.effects_mut().counts().add(if found.is_some() { hit } else { miss });
    let Some((tag, deadline_ms)) = found else {
        let fill = wanted.fill.filter(|_| engine.peek(key, now_ms).is_none());
        let Some(expiry) = fill.map(|expiry| wanted.expiry.unwrap_or(expiry)) else {
            ask.failed(Outcome::Missing, out.bytes());
            return Ok(None);
        };
        let deadline = deadline(expiry, moment);
        let stub = Write { deadline, tag: AWAITED, ..Write::plain(b"") };
        let facts =
            Facts { won: true, ..written(engine.set(key, stub, now_ms)?, deadline, now_ms) };
        ask.done(&facts, out.bytes(), |_| {});
        return Ok(None);
    };
    let ends_ms = wanted.expiry.map(|expiry| end_of(expiry, moment));
    let is_over = ends_ms.flatten().is_some_and(|ends_ms| ends_ms.get() <= now_ms);
    if let Some(ends_ms) = ends_ms.filter(|_| !is_over) {
        engine.redate(key, ends_ms, now_ms)?;
    }
    let deadline_ms = ends_ms.unwrap_or(deadline_ms);
    let soon = |renew_s: i64| {
        let soon_ms = now_ms.saturating_add_signed(renew_s.saturating_mul(1000));
        deadline_ms.is_some_and(|deadline_ms| deadline_ms.get() < soon_ms)
    };
    let wants_writer = tag & STALE != 0 || wanted.renew_s.is_some_and(soon);
    let won = wanted.minds_stale && wants_writer && tag & AWAITED == 0;
    let noted = tag | if won { AWAITED } else { 0 } | if wanted.looks_back { READ } else { 0 };
    if noted != tag {
        // Tags are not replicated, so after a failover a second client may win the recache, which
        // costs one redundant computation.
        engine.retag(key, noted, now_ms)?;
    }
    let earlier = |facts: &mut Facts| {
        (facts.idle_s, facts.won) = (idle_s, won);
        (facts.awaited, facts.was_read) = (tag & AWAITED != 0, tag & READ != 0);
    };
    let tail = tell(engine, ask, key, moment, earlier, out);
    if is_over {
        engine.delete(key, now_ms);
    }
    Ok(tail)
}

/// Replies with the key's current item. `adjust` modifies the reported metadata.
fn tell(
    engine: &Engine<impl Listener>,
    ask: &Ask<'_>,
    key: &Key<'_>,
    moment: &Moment,
    correct: impl FnOnce(&mut Facts),
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    let found = engine.peek(key, moment.now_ms).filter(|item| is_visible(item.tag));
    let Some(item) = found else {
        ask.failed(Outcome::Missing, out.bytes());
        return None;
    };
    let mut facts = facts_of(&item, moment.now_ms);
    facts.idle_s = engine.idle_ms(key, moment.now_ms).unwrap_or(0) / 1000;
    correct(&mut facts);
    show(ask, &facts, item.value, out)
}

/// The expiry of a write. Items without one get the default TTL.
fn deadline(expiry: Expiry, moment: &Moment) -> Deadline {
    end_of(expiry, moment).map_or_else(|| moment.default_deadline(), Deadline::At)
}

/// An item's expiry time on the node's clock.
pub fn end_of(expiry: Expiry, moment: &Moment) -> Option<NonZeroU64> {
    let wall_ms = expiry.deadline_ms(moment.wall_ms())?.get();
    Some(clamped(wall_ms.saturating_add_signed(-moment.ahead_ms)))
}

#[inline]
fn write(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    store: &Store<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Done {
    let condition = match (store.mode, store.cas) {
        (Mode::Append | Mode::Prepend, _) => return extend(engine, ask, store, key, moment, out),
        (Mode::Add, _) => Condition::Absent,
        (_, Some(token)) => {
            let current = engine.peek(key, moment.now_ms).map(|item| item.version);
            // No item has version 0.
            Condition::Version(current.filter(|it| token_of(*it) == token).unwrap_or_default())
        }
        (Mode::Replace, None) => Condition::Present,
        (_, None) => Condition::Always,
    };
    let write = Write {
        deadline: deadline(store.expiry, moment),
        condition,
        client_flags: store.client_flags,
        ..Write::plain(store.value)
    };
    let stored = match engine.set(key, write, moment.now_ms) {
        Err(refused) if store.mode == Mode::Set && store.cas.is_none() => {
            // Delete the old value, so that readers do not mistake it for the new one.
            engine.delete(key, moment.now_ms);
            return Err(refused);
        }
        stored => stored?,
    };
    if store.cas.is_some() && store.mode != Mode::Add {
        engine.effects_mut().counts().add(match stored {
            Stored::Written { .. } => Event::CasHit,
            Stored::Unmet { current: Some(_) } => Event::CasChanged,
            Stored::Unmet { current: None } => Event::CasMiss,
        });
    }
    match stored {
        Stored::Written { version, .. } => stored_as(ask, version, store.value.len(), out),
        Stored::Unmet { current } => match (condition, current) {
            // Any token that a client can have is older than the current one.
            (Condition::Version(_), Some(_))
                if store.stale_if_late && store.cas <= Some(u32::MAX.into()) =>
            {
                return write_late(engine, ask, store, key, moment, out);
            }
            (Condition::Version(_), Some(_)) => ask.failed(Outcome::Changed, out.bytes()),
            (Condition::Version(_), None) => ask.failed(Outcome::Missing, out.bytes()),
            _ => ask.failed(Outcome::NotStored, out.bytes()),
        },
    }
    Ok(None)
}

#[inline]
fn stored_as(ask: &Ask<'_>, version: Version, value_len: usize, out: &mut Encoder<'_>) {
    let facts = Facts { version: token_of(version), value_len, ..Facts::default() };
    ask.done(&facts, out.bytes(), |_| {});
}

/// Stores a value computed from an earlier version, marked as stale. The next reader wins the
/// recache, unless a client already has.
fn write_late(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    store: &Store<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Done {
    let before = engine.peek(key, moment.now_ms).map_or(0, |item| item.tag & AWAITED);
    let write = Write {
        deadline: Deadline::Keep,
        client_flags: store.client_flags,
        tag: STALE | before,
        ..Write::plain(store.value)
    };
    if let Stored::Written { version, .. } = engine.set(key, write, moment.now_ms)? {
        stored_as(ask, version, store.value.len(), out);
    }
    Ok(None)
}

/// Append and prepend, which keep the item's flags and expiry.
fn extend(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    store: &Store<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Done {
    let now_ms = moment.now_ms;
    let Some(item) = engine.peek(key, now_ms).filter(|item| is_visible(item.tag)) else {
        if !store.creates {
            ask.failed(Outcome::NotStored, out.bytes());
            return Ok(None);
        }
        let new = Store { mode: Mode::Add, ..*store };
        return write(engine, ask, &new, key, moment, out);
    };
    if store.cas.is_some_and(|token| token != token_of(item.version)) {
        ask.failed(Outcome::Changed, out.bytes());
        return Ok(None);
    }
    let len = item.value.len() + store.value.len();
    if store.mode == Mode::Append {
        engine.append(key, store.value, tag_of_patched(len), now_ms)?;
    } else {
        let mut value = Vec::with_capacity(len);
        value.extend_from_slice(store.value);
        item.value.append_to(&mut value);
        let client_flags = item.client_flags;
        let write = Write { deadline: Deadline::Keep, client_flags, ..Write::plain(&value) };
        engine.set(key, write, now_ms)?;
    }
    Ok(tell(engine, ask, key, moment, |_| {}, out))
}

fn remove(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    delete: &Delete,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Done {
    let now_ms = moment.now_ms;
    let changes = delete.marks || delete.empties;
    let found = engine.peek(key, now_ms).filter(|item| !changes || is_visible(item.tag));
    let Some(item) = found else {
        engine.effects_mut().counts().add(Event::DeleteMiss);
        ask.failed(Outcome::Missing, out.bytes());
        return Ok(None);
    };
    if delete.cas.is_some_and(|token| token != token_of(item.version)) {
        engine.effects_mut().counts().add(Event::DeleteMiss);
        ask.failed(Outcome::Changed, out.bytes());
        return Ok(None);
    }
    if changes {
        let keeps = !delete.empties;
        let value = if keeps { item.value.as_bytes().into_owned() } else { Vec::new() };
        let write = Write {
            deadline: match delete.expiry {
                Some(expiry) => deadline(expiry, moment),
                None if keeps => Deadline::Keep,
                None => Deadline::Never,
            },
            client_flags: if keeps { item.client_flags } else { 0 },
            tag: if delete.marks { STALE } else { 0 },
            ..Write::plain(&value)
        };
        engine.set(key, write, now_ms)?;
    } else {
        engine.delete(key, now_ms);
        engine.effects_mut().counts().add(Event::DeleteHit);
    }
    ask.done(&Facts::default(), out.bytes(), |_| {});
    Ok(None)
}

fn count(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    wanted: &Count,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Done {
    let now_ms = moment.now_ms;
    let (hit, miss) = match wanted.down {
        true => (Event::DecrHit, Event::DecrMiss),
        false => (Event::IncrHit, Event::IncrMiss),
    };
    let Some(item) = engine.peek(key, now_ms) else {
        engine.effects_mut().counts().add(miss);
        let Some((number, expiry)) = wanted.initial else {
            ask.failed(Outcome::Missing, out.bytes());
            return Ok(None);
        };
        let deadline = deadline(wanted.expiry.unwrap_or(expiry), moment);
        let text = number.to_string();
        let write = Write { deadline, ..Write::plain(text.as_bytes()) };
        let facts = written(engine.set(key, write, now_ms)?, deadline, now_ms);
        ask.done(&Facts { number, created: true, ..facts }, out.bytes(), |_| {});
        return Ok(None);
    };
    let len = item.value.len();
    if len > 0 && wanted.cas.is_some_and(|token| token != token_of(item.version)) {
        ask.failed(Outcome::Changed, out.bytes());
        return Ok(None);
    }
    let is_short = len <= NUMBER_LEN_MAX && is_visible(item.tag);
    let Some(number) = is_short.then(|| item.value.as_bytes()).and_then(|text| number(&text))
    else {
        ask.failed(Outcome::NotANumber, out.bytes());
        return Ok(None);
    };
    let sum = match wanted.down {
        true => number.saturating_sub(wanted.delta),
        false => number.wrapping_add(wanted.delta),
    };
    // As in memcached, a value does not get shorter.
    let text = format!("{sum:<len$}");
    let deadline = match (wanted.expiry, item.deadline_ms) {
        (Some(expiry), _) => deadline(expiry, moment),
        (None, Some(deadline_ms)) => Deadline::At(deadline_ms),
        (None, None) => Deadline::Never,
    };
    // Also as in memcached, a value that grows is no longer stale.
    let tag = if text.len() == len { item.tag & NOTES } else { 0 };
    let client_flags = item.client_flags;
    let write = Write { deadline, client_flags, tag, ..Write::plain(text.as_bytes()) };
    let facts = written(engine.set(key, write, now_ms)?, deadline, now_ms);
    engine.effects_mut().counts().add(hit);
    ask.done(&Facts { number: sum, ..facts }, out.bytes(), |_| {});
    Ok(None)
}

/// An item's metadata after an unconditional write. It may already have expired.
fn written(stored: Stored, deadline: Deadline, now_ms: u64) -> Facts {
    let deadline_ms =
        if let Deadline::At(deadline_ms) = deadline { Some(deadline_ms) } else { None };
    let (Stored::Written { version, .. } | Stored::Unmet { current: Some(version) }) = stored
    else {
        return Facts::default();
    };
    Facts { version: token_of(version), deadline_ms, now_ms, ..Facts::default() }
}

/// Parses the number at the start of a value. Only whitespace or the end may follow it.
fn number(text: &[u8]) -> Option<u64> {
    let mut words = text.trim_ascii_start().split(u8::is_ascii_whitespace);
    std::str::from_utf8(words.next()?).ok()?.parse().ok()
}

fn touch(
    engine: &mut Engine<impl Listener>,
    ask: &Ask<'_>,
    expiry: Expiry,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Done {
    let ends_ms = end_of(expiry, moment);
    let before = engine.peek(key, moment.now_ms).map(|item| item.client_flags);
    let found = engine.redate(key, ends_ms, moment.now_ms)?;
    engine.effects_mut().counts().add(if found { Event::TouchHit } else { Event::TouchMiss });
    if let Some(client_flags) = before.filter(|_| found) {
        let version = engine.peek(key, moment.now_ms).map_or(0, |item| token_of(item.version));
        let facts = Facts { version, client_flags: shown(client_flags), ..Facts::default() };
        ask.done(&facts, out.bytes(), |_| {});
    } else {
        ask.failed(Outcome::Missing, out.bytes());
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::memcached::RequestParser;
    use velodrome_protocol::resp::{ArgBuf, Parsed, Proto, RequestLimits};

    use super::IS_JSON;
    use crate::conversation::Conversation;

    /// Runs exchanges as a memcached client. `@ n` advances the time by n milliseconds, and an
    /// upper-case request is sent as a Redis command.
    #[track_caller]
    fn check(exchanges: &[(&str, &str)]) {
        let mut conversation = Conversation::new();
        for (request, expected) in exchanges {
            if request.starts_with(|first: char| first == '@' || first.is_ascii_uppercase()) {
                conversation.check(&[(request, expected)]);
                continue;
            }
            let reply = say(&mut conversation, &format!("{}\r\n", request.replace('|', "\r\n")));
            let reply = reply.strip_suffix("\r\n").unwrap_or(&reply).replace("\r\n", "|");
            assert_eq!(reply, *expected, "{request}");
        }
    }

    fn say(conversation: &mut Conversation, stream: &str) -> String {
        let (mut parser, mut at, mut reply) = (RequestParser::default(), 0, Vec::new());
        while at < stream.len() {
            let (mut args, bytes) = (ArgBuf::new(), &stream.as_bytes()[at..]);
            let parsed = parser.next(bytes, &mut args, &RequestLimits::default());
            let Parsed::Command { consumed } = parsed else { panic!("{stream:?}: {parsed:?}") };
            conversation.proto = Proto::Memcached(parser.framing().form);
            conversation.answer(args.args(bytes), &mut reply);
            at += consumed;
        }
        conversation.proto = Proto::Resp2;
        String::from_utf8(reply).expect("test replies are UTF-8")
    }

    /// The CAS token of a key.
    fn version(conversation: &mut Conversation, key: &str) -> String {
        say(conversation, &format!("mg {key} c\r\n")).trim_end().replace("HD c", "")
    }

    #[test]
    fn items_are_shared_with_redis_clients() {
        check(&[
            ("get k", "END"),
            ("set k 5 0 3|abc", "STORED"),
            ("GET k", "$3 abc"),
            ("get k", "VALUE k 5 3|abc|END"),
            ("SET other value", "+OK"),
            ("get k none other", "VALUE k 5 3|abc|VALUE other 0 5|value|END"),
            ("add k 0 0 1|x", "NOT_STORED"),
            ("replace none 0 0 1|x", "NOT_STORED"),
            ("replace k 1 0 1|x", "STORED"),
            ("append k 9 0 1|y", "STORED"),
            ("prepend k 9 0 1|w", "STORED"),
            ("append none 0 0 1|y", "NOT_STORED"),
            ("get k", "VALUE k 1 3|wxy|END"),
            ("delete k", "DELETED"),
            ("delete k", "NOT_FOUND"),
            ("delete k 0", "NOT_FOUND"),
            ("delete k 5", "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]"),
            ("set k x 0 1|x", "CLIENT_ERROR bad command line format"),
        ]);
    }

    #[test]
    fn numbers_wrap_at_the_top_and_stop_at_zero() {
        check(&[
            ("incr n 1", "NOT_FOUND"),
            ("set n 7 0 20|18446744073709551615", "STORED"),
            ("incr n 2", "1"),
            ("get n", &format!("VALUE n 7 20|1{}|END", " ".repeat(19))),
            ("set n 7 0 2|10", "STORED"),
            ("decr n 1", "9"),
            ("get n", "VALUE n 7 2|9 |END"),
            ("decr n 10", "0"),
            ("incr n 100", "100"),
            ("incr n x", "CLIENT_ERROR invalid numeric delta argument"),
            ("set n 0 0 1|x", "STORED"),
            ("incr n 1", "CLIENT_ERROR cannot increment or decrement non-numeric value"),
            ("ma c", "NF"),
            ("ma c N0 J13 v", "VA 2|13"),
            ("ma c D7 v t", "VA 2 t-1|20"),
            ("ma c MD D25 v", "VA 1|0"),
        ]);
    }

    #[test]
    fn items_expire() {
        check(&[
            ("set k 0 10 1|x", "STORED"),
            ("PTTL k", ":10000"),
            ("touch k 20", "TOUCHED"),
            ("mg k t", "HD t20"),
            ("gat 30 k", "VALUE k 0 1|x|END"),
            ("PTTL k", ":30000"),
            ("gat 0 k", "VALUE k 0 1|x|END"),
            ("PTTL k", ":-1"),
            ("gat -1 k", "VALUE k 0 1|x|END"),
            ("get k", "END"),
            ("set k 0 -1 1|x", "STORED"),
            ("get k", "END"),
            ("touch k 1", "NOT_FOUND"),
            ("set k 0 1 1|x", "STORED"),
            ("@ 1000", ""),
            ("get k", "END"),
            ("touch k x", "CLIENT_ERROR invalid exptime argument"),
        ]);
    }

    #[test]
    fn cas_requires_the_current_token() {
        let mut conversation = Conversation::new();
        let mut expect = |request: &str, expected: &str| {
            let version = version(&mut conversation, "k");
            let reply = say(&mut conversation, &request.replace('$', &version));
            assert_eq!(reply, expected.replace('$', &version), "{request}");
        };
        expect("cas k 0 0 1 5\r\nx\r\n", "NOT_FOUND\r\n");
        expect("set k 0 0 1\r\nx\r\n", "STORED\r\n");
        expect("gets k\r\n", "VALUE k 0 1 $\r\nx\r\nEND\r\n");
        expect("cas k 0 0 1 5\r\ny\r\n", "EXISTS\r\n");
        expect("cas k 0 0 1 $\r\ny\r\n", "STORED\r\n");
        expect("md k C5\r\n", "EX\r\n");
        expect("ma k C5\r\n", "EX\r\n");
        expect("ms k 1 MA C5\r\nz\r\n", "EX\r\n");
        expect("ms k 1 MA C$ O1 k\r\nz\r\n", "HD O1 kk\r\n");
        expect("mg k v\r\n", "VA 2\r\nyz\r\n");
        expect("md k C$ q\r\n", "");
    }

    #[test]
    fn a_matching_cas_token_omits_the_value() {
        let mut conversation = Conversation::new();
        say(&mut conversation, "set k 0 0 1\r\nx\r\n");
        let token: u64 = version(&mut conversation, "k").parse().unwrap();
        assert!(token <= u64::from(u32::MAX), "some clients keep 32 bits of {token}");
        assert_eq!(say(&mut conversation, &format!("mg k v C{token}\r\n")), "HD\r\n");
        assert_eq!(say(&mut conversation, &format!("mg k v C{}\r\n", token + 1)), "VA 1\r\nx\r\n");
    }

    #[test]
    fn http_type_flags_are_hidden_from_memcached_clients() {
        let flags = IS_JSON.to_string();
        check(&[
            (&format!("SET k {{}} FLAGS {flags}"), "+OK"),
            ("get k", "VALUE k 0 2|{}|END"),
            ("mg k f", "HD f0"),
        ]);
    }

    #[test]
    fn one_client_wins_the_recache_of_a_stale_item() {
        check(&[
            ("set k 3 0 3|old", "STORED"),
            ("md k I T30", "HD"),
            ("GET k", "$3 old"),
            ("mg k v f t", "VA 3 f3 t30 X W|old"),
            ("mg k v", "VA 3 Z X|old"),
            ("get k", "VALUE k 3 3|old|END"),
            ("ms k 3 T100|new", "HD"),
            ("mg k v t", "VA 3 t100|new"),
            ("mg k R30", "HD"),
            ("mg k R200", "HD W"),
            ("mg k R200", "HD Z"),
            ("mg none N60 v t", "VA 0 t60 W|"),
            ("mg none N60 v", "VA 0 Z|"),
            ("mg k h l", "HD h0 l0 Z"),
            ("mg k h", "HD h1 Z"),
        ]);
    }

    #[test]
    fn a_write_with_an_old_token_is_stored_as_stale() {
        let mut conversation = Conversation::new();
        say(&mut conversation, "ms k 1\r\na\r\n");
        let early = version(&mut conversation, "k");
        let stale = ["md k I\r\n", "mg k\r\n", "mg k\r\n"].map(|it| say(&mut conversation, it));
        assert_eq!(stale, ["HD\r\n", "HD X W\r\n", "HD Z X\r\n"]);
        let late = format!("ms k 1 C{early} I\r\nb\r\n");
        assert_eq!(say(&mut conversation, &late), "HD\r\n");
        assert_eq!(say(&mut conversation, "mg k v\r\n"), "VA 1 Z X\r\nb\r\n");
        assert_eq!(say(&mut conversation, "ms k 1 C99999999999999999 I\r\nc\r\n"), "EX\r\n");
    }

    #[test]
    fn meta_flags_are_validated_and_echoed() {
        check(&[
            ("mg k k O12", "EN kk O12"),
            ("mg k q", ""),
            ("mg k v v", "CLIENT_ERROR duplicate flag"),
            ("mg k !", "CLIENT_ERROR invalid flag"),
            ("ms k 1 T5 k s|x", "HD kk s1"),
            ("ms Zm9v 1 b k|x", "HD kZm9v b"),
            ("GET foo", "$1 x"),
            ("mg Zm9v b k", "HD kZm9v b"),
            (
                "ms k 1 E5|x",
                "CLIENT_ERROR versions are given by the server: the flag E is not supported",
            ),
            ("ms k 1 MX|x", "CLIENT_ERROR invalid mode for ms M token"),
            ("ms k 1 ME|x", "NS"),
            ("md k x", "HD"),
            ("mg k s v", "VA 0 s0|"),
            ("md k q", ""),
            ("md k q", "NF"),
        ]);
    }
}
