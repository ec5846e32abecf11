//! Single-key memcached requests.
//!
//! CAS tokens are derived from the items' versions. The type tag stores the state that the meta
//! commands need: whether an item is stale, and whether a client has won the right to recache it.
//! Any other write clears these bits.

use std::num::NonZeroU64;
use std::sync::Arc;

use velodrome_engine::{
    Condition, Engine, EngineError, ExpiryUpdate, Item, Key, Stored, ValueRef, Version, Write,
    is_string_tag,
};
use velodrome_protocol::memcached::{
    Arithmetic, Delete, Expiry, Failure, Get, ItemInfo, KeyRequest, Mode, Operation, Storage,
    TOO_LARGE,
};
use velodrome_protocol::resp::Encoder;

use crate::counts::Event;
use crate::object::tag_of_patched;
use crate::{
    CommandEffects, ExecContext, IS_JSON, IS_TEXT, ZeroCopyValue, clamp_expiry, write_engine_error,
};

/// The error for Redis clients.
pub const ONLY_MEMCACHED: &str = "ERR only clients of memcached's protocols can call this command";

/// Bits in an item's type tag: it is stale, a client has won the right to recache it, and it was
/// fetched by a client that queries earlier hits.
const STALE: u8 = 1 << 7;
const WIN_SENT: u8 = 1 << 6;
const FETCHED: u8 = 1 << 5;
const META_BITS: u8 = STALE | WIN_SENT | FETCHED;

/// Longest value that may be a number with trailing spaces.
const NUMBER_LEN_MAX: usize = 1024;

/// Runs a request on the shard of its key.
#[inline]
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    if out.memcached().is_none() {
        out.error(ONLY_MEMCACHED);
        return None;
    }
    let result = match &request.operation {
        Operation::Get(options) => get(engine, request, options, key, ctx, out),
        Operation::Store(store) => {
            engine.effects_mut().counts().add(Event::Set);
            write(engine, request, store, key, ctx, out)
        }
        Operation::Delete(delete) => remove(engine, request, delete, key, ctx, out),
        Operation::Arithmetic(options) => increment(engine, request, options, key, ctx, out),
        Operation::Touch(expiry) => touch(engine, request, *expiry, key, ctx, out),
        Operation::Describe => Ok(write_current(engine, request, key, ctx, |_| {}, out)),
        Operation::DeleteOversized => {
            engine.delete(key, ctx.now_ms);
            engine.effects_mut().counts().add(Event::TooLarge);
            out.error(TOO_LARGE);
            Ok(None)
        }
    };
    match result {
        Ok(tail) => return tail,
        Err(EngineError::ItemTooLong { .. }) => {
            engine.effects_mut().counts().add(Event::TooLarge);
            out.error(TOO_LARGE);
        }
        Err(error) => {
            engine.effects_mut().counts().add(Event::NoMemory);
            write_engine_error(engine, &error, out);
        }
    }
    None
}

/// The result of a request. If the engine rejected it, no reply has been written yet.
type RequestResult = Result<Option<ZeroCopyValue>, EngineError>;

/// Replies that a request has failed.
fn fail(request: &KeyRequest<'_>, failure: Failure, out: &mut Encoder<'_>) -> RequestResult {
    request.encode_failure(failure, out.bytes());
    Ok(None)
}

/// Whether an item is only a placeholder: marked stale, or empty and awaiting a recache.
pub fn is_placeholder(tag: u8, value: &[u8]) -> bool {
    tag & STALE != 0 || tag & WIN_SENT != 0 && value.is_empty()
}

/// Whether memcached clients see an item. Only strings are visible to them.
fn is_visible(tag: u8) -> bool {
    is_string_tag(tag)
}

/// memcached's `get`, `gets`, `gat` and `mg`. Plain hits and misses take the fast path here.
#[inline]
fn get(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    options: &Get,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> RequestResult {
    let now_ms = ctx.now_ms;
    if !options.is_plain() {
        return get_with_side_effects(engine, request, options, key, ctx, out);
    }
    let expired_before = engine.expired();
    let (tail, event) = match engine.get(key, now_ms).filter(|item| is_visible(item.tag)) {
        Some(item) if item.tag & STALE == 0 || !options.reports_stale => {
            (write_hit(request, &item_info(&item, now_ms), item.value, out), Event::GetHit)
        }
        None if options.vivify.is_none() => {
            request.encode_failure(Failure::Missing, out.bytes());
            if engine.expired() > expired_before {
                engine.effects_mut().counts().add(Event::GetExpired);
            }
            (None, Event::GetMiss)
        }
        _ => return get_with_side_effects(engine, request, options, key, ctx, out),
    };
    engine.effects_mut().counts().add(event);
    Ok(tail)
}

/// Replies with a value. A large one is returned instead, to be sent without copying.
#[inline]
fn write_hit(
    request: &KeyRequest<'_>,
    info: &ItemInfo,
    value: ValueRef<'_>,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let mut large = None;
    request.encode_success(info, out.bytes(), |bytes| match value {
        ValueRef::Large(value) => large = Some((Arc::clone(value), bytes.len())),
        value => value.append_to(bytes),
    });
    large.map(|(value, at)| ZeroCopyValue { value, trailing_len: (out.bytes().len() - at) as u8 })
}

/// The CAS token of a version. It has 32 bits, because some clients keep no more. Two versions of a
/// key share a token only if they are about four billion changes apart.
#[inline]
fn cas_token(version: Version) -> u64 {
    let epoch = (version.0 >> 32) as u32;
    // The odd factor separates epochs; 0 is reserved for "no token".
    u64::from((version.0 as u32).wrapping_add(epoch.wrapping_mul(0x9e37_79b1)).max(1))
}

/// The client flags that memcached clients see. They would misread the HTTP type flags as their own
/// serialisation flags.
#[inline]
fn visible_flags(client_flags: u32) -> u32 {
    if matches!(client_flags, IS_JSON | IS_TEXT) { 0 } else { client_flags }
}

/// The item metadata that replies can include.
#[inline]
fn item_info(item: &Item<'_>, now_ms: u64) -> ItemInfo {
    ItemInfo {
        version: cas_token(item.version),
        client_flags: visible_flags(item.client_flags),
        value_len: item.value.len(),
        expires_at_ms: item.expires_at_ms,
        now_ms,
        was_read: item.tag & FETCHED != 0,
        stale: item.tag & STALE != 0,
        win_taken: item.tag & WIN_SENT != 0,
        ..ItemInfo::default()
    }
}

/// A memcached read that may also change the item: sets its TTL (`gat`), creates a placeholder on a
/// miss (`mg N`), or grants this client the right to recache it (the `W` flag).
#[inline(never)]
fn get_with_side_effects(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    options: &Get,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> RequestResult {
    let now_ms = ctx.now_ms;
    let idle_s = engine.idle_ms(key, now_ms).unwrap_or(0) / 1000;
    let found = match options.no_lru_bump {
        true => engine.peek(key, now_ms),
        false => engine.get(key, now_ms),
    };
    let found = found.filter(|item| is_visible(item.tag)).map(|it| (it.tag, it.expires_at_ms));
    let (hit, miss) = match options.expiry {
        Some(_) => (Event::TouchHit, Event::TouchMiss),
        None => (Event::GetHit, Event::GetMiss),
    };
    engine.effects_mut().counts().add(if found.is_some() { hit } else { miss });
    let Some((tag, expires_at_ms)) = found else {
        let fill = options.vivify.filter(|_| engine.peek(key, now_ms).is_none());
        let Some(expiry) = fill.map(|expiry| options.expiry.unwrap_or(expiry)) else {
            return fail(request, Failure::Missing, out);
        };
        let item_expiry = item_expiry(expiry, ctx);
        let placeholder = Write { expiry: item_expiry, tag: WIN_SENT, ..Write::plain(b"") };
        let info = ItemInfo {
            won: true,
            ..info_after_write(engine.set(key, placeholder, now_ms)?, item_expiry, now_ms)
        };
        request.encode_success(&info, out.bytes(), |_| {});
        return Ok(None);
    };
    let new_expiry_ms = options.expiry.map(|expiry| memcached_expiry_time(expiry, ctx));
    let is_expired =
        new_expiry_ms.flatten().is_some_and(|new_expiry_ms| new_expiry_ms.get() <= now_ms);
    if let Some(new_expiry_ms) = new_expiry_ms.filter(|_| !is_expired) {
        engine.set_expiry(key, new_expiry_ms, now_ms)?;
    }
    let expires_at_ms = new_expiry_ms.unwrap_or(expires_at_ms);
    let expires_within = |recache_s: i64| {
        let soon_ms = now_ms.saturating_add_signed(recache_s.saturating_mul(1000));
        expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms.get() < soon_ms)
    };
    let needs_recache = tag & STALE != 0 || options.recache_s.is_some_and(expires_within);
    let won = options.reports_stale && needs_recache && tag & WIN_SENT == 0;
    let new_tag =
        tag | if won { WIN_SENT } else { 0 } | if options.wants_access_info { FETCHED } else { 0 };
    if new_tag != tag {
        // Tags are not replicated, so after a failover a second client may win the recache, which
        // costs one redundant computation.
        engine.retag(key, new_tag, now_ms)?;
    }
    let restore_prior_state = |info: &mut ItemInfo| {
        (info.idle_s, info.won) = (idle_s, won);
        (info.win_taken, info.was_read) = (tag & WIN_SENT != 0, tag & FETCHED != 0);
    };
    let tail = write_current(engine, request, key, ctx, restore_prior_state, out);
    if is_expired {
        engine.delete(key, now_ms);
    }
    Ok(tail)
}

/// Replies with the key's current item. `adjust` modifies the reported metadata.
fn write_current(
    engine: &Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    adjust: impl FnOnce(&mut ItemInfo),
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let found = engine.peek(key, ctx.now_ms).filter(|item| is_visible(item.tag));
    let Some(item) = found else {
        request.encode_failure(Failure::Missing, out.bytes());
        return None;
    };
    let mut info = item_info(&item, ctx.now_ms);
    info.idle_s = engine.idle_ms(key, ctx.now_ms).unwrap_or(0) / 1000;
    adjust(&mut info);
    write_hit(request, &info, item.value, out)
}

/// The expiry of a write. Items without one get the default TTL.
fn item_expiry(expiry: Expiry, ctx: &ExecContext) -> ExpiryUpdate {
    memcached_expiry_time(expiry, ctx).map_or_else(|| ctx.default_expiry(), ExpiryUpdate::At)
}

/// An item's expiry time on the node's clock.
pub fn memcached_expiry_time(expiry: Expiry, ctx: &ExecContext) -> Option<NonZeroU64> {
    let wall_ms = expiry.expires_at_ms(ctx.wall_ms())?.get();
    Some(clamp_expiry(wall_ms.saturating_add_signed(-ctx.wall_offset_ms)))
}

/// memcached's storage commands: `set`, `add`, `replace`, `cas`, `append`, `prepend` and `ms`.
#[inline]
fn write(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    store: &Storage<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> RequestResult {
    let condition = match (store.mode, store.cas) {
        (Mode::Append | Mode::Prepend, _) => {
            return append_or_prepend(engine, request, store, key, ctx, out);
        }
        (Mode::Add, _) => Condition::Absent,
        (_, Some(token)) => {
            let current = engine.peek(key, ctx.now_ms).map(|item| item.version);
            // No item has version 0.
            Condition::Version(current.filter(|it| cas_token(*it) == token).unwrap_or_default())
        }
        (Mode::Replace, None) => Condition::Present,
        (_, None) => Condition::Always,
    };
    let write = Write {
        expiry: item_expiry(store.expiry, ctx),
        condition,
        client_flags: store.client_flags,
        ..Write::plain(store.value)
    };
    let stored = match engine.set(key, write, ctx.now_ms) {
        Err(error) if store.mode == Mode::Set && store.cas.is_none() => {
            // Delete the old value, so that readers do not mistake it for the new one.
            engine.delete(key, ctx.now_ms);
            return Err(error);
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
        Stored::Written { version, .. } => write_stored(request, version, store.value.len(), out),
        Stored::Unmet { current } => match (condition, current) {
            // Any token that a client can have is older than the current one.
            (Condition::Version(_), Some(_))
                if store.stale_if_outdated && store.cas <= Some(u32::MAX.into()) =>
            {
                return write_stale(engine, request, store, key, ctx, out);
            }
            (Condition::Version(_), Some(_)) => {
                request.encode_failure(Failure::CasMismatch, out.bytes())
            }
            (Condition::Version(_), None) => request.encode_failure(Failure::Missing, out.bytes()),
            _ => request.encode_failure(Failure::NotStored, out.bytes()),
        },
    }
    Ok(None)
}

/// Writes the success reply of a memcached storage command, with the new CAS token.
#[inline]
fn write_stored(
    request: &KeyRequest<'_>,
    version: Version,
    value_len: usize,
    out: &mut Encoder<'_>,
) {
    let info = ItemInfo { version: cas_token(version), value_len, ..ItemInfo::default() };
    request.encode_success(&info, out.bytes(), |_| {});
}

/// memcached's `ms` with the `I` flag and an outdated CAS token: stores the value, marked as stale.
/// The next reader wins the right to recache it, unless a client already has.
fn write_stale(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    store: &Storage<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> RequestResult {
    let before = engine.peek(key, ctx.now_ms).map_or(0, |item| item.tag & WIN_SENT);
    let write = Write {
        expiry: ExpiryUpdate::Keep,
        client_flags: store.client_flags,
        tag: STALE | before,
        ..Write::plain(store.value)
    };
    if let Stored::Written { version, .. } = engine.set(key, write, ctx.now_ms)? {
        write_stored(request, version, store.value.len(), out);
    }
    Ok(None)
}

/// Append and prepend, which keep the item's flags and expiry.
fn append_or_prepend(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    store: &Storage<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> RequestResult {
    let now_ms = ctx.now_ms;
    let Some(item) = engine.peek(key, now_ms).filter(|item| is_visible(item.tag)) else {
        if !store.creates {
            return fail(request, Failure::NotStored, out);
        }
        let new = Storage { mode: Mode::Add, ..*store };
        return write(engine, request, &new, key, ctx, out);
    };
    if store.cas.is_some_and(|token| token != cas_token(item.version)) {
        return fail(request, Failure::CasMismatch, out);
    }
    let len = item.value.len() + store.value.len();
    if store.mode == Mode::Append {
        engine.append(key, store.value, tag_of_patched(len), now_ms)?;
    } else {
        let mut value = Vec::with_capacity(len);
        value.extend_from_slice(store.value);
        item.value.append_to(&mut value);
        let client_flags = item.client_flags;
        let write = Write { expiry: ExpiryUpdate::Keep, client_flags, ..Write::plain(&value) };
        engine.set(key, write, now_ms)?;
    }
    Ok(write_current(engine, request, key, ctx, |_| {}, out))
}

/// memcached's `delete` and `md`. With the `I` or `x` flag the item stays, marked as stale or
/// emptied.
fn remove(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    delete: &Delete,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> RequestResult {
    let now_ms = ctx.now_ms;
    let changes = delete.invalidate || delete.remove_value;
    let found = engine.peek(key, now_ms).filter(|item| !changes || is_visible(item.tag));
    let Some(item) = found else {
        engine.effects_mut().counts().add(Event::DeleteMiss);
        return fail(request, Failure::Missing, out);
    };
    if delete.cas.is_some_and(|token| token != cas_token(item.version)) {
        engine.effects_mut().counts().add(Event::DeleteMiss);
        return fail(request, Failure::CasMismatch, out);
    }
    if changes {
        let keeps_value = !delete.remove_value;
        let value = if keeps_value { item.value.as_bytes().into_owned() } else { Vec::new() };
        let write = Write {
            expiry: match delete.expiry {
                Some(expiry) => item_expiry(expiry, ctx),
                None if keeps_value => ExpiryUpdate::Keep,
                None => ExpiryUpdate::Never,
            },
            client_flags: if keeps_value { item.client_flags } else { 0 },
            tag: if delete.invalidate { STALE } else { 0 },
            ..Write::plain(&value)
        };
        engine.set(key, write, now_ms)?;
    } else {
        engine.delete(key, now_ms);
        engine.effects_mut().counts().add(Event::DeleteHit);
    }
    request.encode_success(&ItemInfo::default(), out.bytes(), |_| {});
    Ok(None)
}

/// memcached's `incr`, `decr` and `ma`. Increments wrap at 64 bits; decrements stop at 0.
fn increment(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    options: &Arithmetic,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> RequestResult {
    let now_ms = ctx.now_ms;
    let (hit, miss) = match options.decrement {
        true => (Event::DecrHit, Event::DecrMiss),
        false => (Event::IncrHit, Event::IncrMiss),
    };
    let Some(item) = engine.peek(key, now_ms) else {
        engine.effects_mut().counts().add(miss);
        let Some((number, expiry)) = options.initial else {
            return fail(request, Failure::Missing, out);
        };
        let item_expiry = item_expiry(options.expiry.unwrap_or(expiry), ctx);
        let text = number.to_string();
        let write = Write { expiry: item_expiry, ..Write::plain(text.as_bytes()) };
        let info = info_after_write(engine.set(key, write, now_ms)?, item_expiry, now_ms);
        request.encode_success(&ItemInfo { number, created: true, ..info }, out.bytes(), |_| {});
        return Ok(None);
    };
    let len = item.value.len();
    if len > 0 && options.cas.is_some_and(|token| token != cas_token(item.version)) {
        return fail(request, Failure::CasMismatch, out);
    }
    let is_short = len <= NUMBER_LEN_MAX && is_visible(item.tag);
    let Some(number) = is_short.then(|| item.value.as_bytes()).and_then(|text| number(&text))
    else {
        return fail(request, Failure::NotANumber, out);
    };
    let sum = match options.decrement {
        true => number.saturating_sub(options.delta),
        false => number.wrapping_add(options.delta),
    };
    // As in memcached, a value does not get shorter.
    let text = format!("{sum:<len$}");
    let item_expiry = match (options.expiry, item.expires_at_ms) {
        (Some(expiry), _) => item_expiry(expiry, ctx),
        (None, Some(expires_at_ms)) => ExpiryUpdate::At(expires_at_ms),
        (None, None) => ExpiryUpdate::Never,
    };
    // Also as in memcached, a value that grows is no longer stale.
    let tag = if text.len() == len { item.tag & META_BITS } else { 0 };
    let client_flags = item.client_flags;
    let write = Write { expiry: item_expiry, client_flags, tag, ..Write::plain(text.as_bytes()) };
    let info = info_after_write(engine.set(key, write, now_ms)?, item_expiry, now_ms);
    engine.effects_mut().counts().add(hit);
    request.encode_success(&ItemInfo { number: sum, ..info }, out.bytes(), |_| {});
    Ok(None)
}

/// An item's metadata after an unconditional write. It may already have expired.
fn info_after_write(stored: Stored, item_expiry: ExpiryUpdate, now_ms: u64) -> ItemInfo {
    let expires_at_ms =
        if let ExpiryUpdate::At(expires_at_ms) = item_expiry { Some(expires_at_ms) } else { None };
    let (Stored::Written { version, .. } | Stored::Unmet { current: Some(version) }) = stored
    else {
        return ItemInfo::default();
    };
    ItemInfo { version: cas_token(version), expires_at_ms, now_ms, ..ItemInfo::default() }
}

/// Parses the number at the start of a value. Only whitespace or the end may follow it.
fn number(text: &[u8]) -> Option<u64> {
    let mut words = text.trim_ascii_start().split(u8::is_ascii_whitespace);
    std::str::from_utf8(words.next()?).ok()?.parse().ok()
}

/// memcached's `touch`: sets an item's TTL.
fn touch(
    engine: &mut Engine<impl CommandEffects>,
    request: &KeyRequest<'_>,
    expiry: Expiry,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> RequestResult {
    let new_expiry_ms = memcached_expiry_time(expiry, ctx);
    let before = engine.peek(key, ctx.now_ms).map(|item| item.client_flags);
    let found = engine.set_expiry(key, new_expiry_ms, ctx.now_ms)?;
    engine.effects_mut().counts().add(if found { Event::TouchHit } else { Event::TouchMiss });
    let Some(client_flags) = before.filter(|_| found) else {
        return fail(request, Failure::Missing, out);
    };
    let version = engine.peek(key, ctx.now_ms).map_or(0, |item| cas_token(item.version));
    let info =
        ItemInfo { version, client_flags: visible_flags(client_flags), ..ItemInfo::default() };
    request.encode_success(&info, out.bytes(), |_| {});
    Ok(None)
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::memcached::RequestParser;
    use velodrome_protocol::resp::{ArgBuf, Parsed, Proto, RequestLimits};

    use super::IS_JSON;
    use crate::test_client::TestClient;

    /// Runs exchanges as a memcached client. `@ n` advances the time by n milliseconds, and an
    /// upper-case request is sent as a Redis command.
    #[track_caller]
    fn check(exchanges: &[(&str, &str)]) {
        let mut client = TestClient::new();
        for (request, expected) in exchanges {
            if request.starts_with(|first: char| first == '@' || first.is_ascii_uppercase()) {
                client.check(&[(request, expected)]);
                continue;
            }
            let reply = send(&mut client, &format!("{}\r\n", request.replace('|', "\r\n")));
            let reply = reply.strip_suffix("\r\n").unwrap_or(&reply).replace("\r\n", "|");
            assert_eq!(reply, *expected, "{request}");
        }
    }

    fn send(client: &mut TestClient, stream: &str) -> String {
        let (mut parser, mut at, mut reply) = (RequestParser::default(), 0, Vec::new());
        while at < stream.len() {
            let (mut args, bytes) = (ArgBuf::new(), &stream.as_bytes()[at..]);
            let parsed = parser.next(bytes, &mut args, &RequestLimits::default());
            let Parsed::Command { consumed } = parsed else { panic!("{stream:?}: {parsed:?}") };
            client.proto = Proto::Memcached(parser.framing().format);
            client.execute(args.args(bytes), &mut reply);
            at += consumed;
        }
        client.proto = Proto::Resp2;
        String::from_utf8(reply).expect("test replies are UTF-8")
    }

    /// The CAS token of a key.
    fn version(client: &mut TestClient, key: &str) -> String {
        send(client, &format!("mg {key} c\r\n")).trim_end().replace("HD c", "")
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
    fn incr_wraps_at_64_bits_and_decr_stops_at_zero() {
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
        let mut client = TestClient::new();
        let mut expect = |request: &str, expected: &str| {
            let version = version(&mut client, "k");
            let reply = send(&mut client, &request.replace('$', &version));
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
        let mut client = TestClient::new();
        send(&mut client, "set k 0 0 1\r\nx\r\n");
        let token: u64 = version(&mut client, "k").parse().unwrap();
        assert!(token <= u64::from(u32::MAX), "some clients keep 32 bits of {token}");
        assert_eq!(send(&mut client, &format!("mg k v C{token}\r\n")), "HD\r\n");
        assert_eq!(send(&mut client, &format!("mg k v C{}\r\n", token + 1)), "VA 1\r\nx\r\n");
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
        let mut client = TestClient::new();
        send(&mut client, "ms k 1\r\na\r\n");
        let early = version(&mut client, "k");
        let stale = ["md k I\r\n", "mg k\r\n", "mg k\r\n"].map(|it| send(&mut client, it));
        assert_eq!(stale, ["HD\r\n", "HD X W\r\n", "HD Z X\r\n"]);
        let late = format!("ms k 1 C{early} I\r\nb\r\n");
        assert_eq!(send(&mut client, &late), "HD\r\n");
        assert_eq!(send(&mut client, "mg k v\r\n"), "VA 1 Z X\r\nb\r\n");
        assert_eq!(send(&mut client, "ms k 1 C99999999999999999 I\r\nc\r\n"), "EX\r\n");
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
