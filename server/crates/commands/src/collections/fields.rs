//! Hash field expiration: HEXPIRE, HGETEX and related commands.
//!
//! Field expiry times are stored in wall-clock time, as clients give them.

use hashbrown::HashMap;
use velodrome_collections::{Edits, Kind, Lookup, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{ExpireCondition, Expiry, FieldCommand, Keys, TimeUnit};
use velodrome_protocol::resp::{Args, Encoder};

use super::hashes::write_values;
use super::{apply_edits_with_events, look_up_for_write};
use crate::expire::condition_allows;
use crate::limits::FIELD_EXPIRY_MS_MAX;
use crate::{CommandEffects, ExecContext, Failure, invalid_expire};

/// How a command changes a field's expiry time.
#[derive(Clone, Copy, Debug, PartialEq)]
enum FieldExpiry {
    Keep,
    /// Unix time in milliseconds, or 0 for no expiry.
    At(u64),
    /// The time has passed, so the field is deleted immediately.
    Past,
}

/// Runs HEXPIRE and its variants, HPERSIST, HGETEX, HGETDEL or HSETEX.
pub(super) fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &FieldCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let (expiry, name) = match command {
        FieldCommand::Expire { expiry, .. } => (*expiry, name(*expiry)),
        FieldCommand::GetEx { expiry, .. } => (*expiry, "hgetex"),
        // Writing a field without an expiry option clears its TTL.
        FieldCommand::SetEx { expiry: Expiry::None, .. } => (Expiry::Persist, ""),
        FieldCommand::SetEx { expiry, .. } => (*expiry, "hsetex"),
        FieldCommand::Persist { .. } => (Expiry::Persist, ""),
        FieldCommand::GetDel { .. } => (Expiry::Px(0), ""),
    };
    let found = look_up_for_write(engine, key, Kind::Hash, ctx)?;
    let field_expiry = field_expiry(expiry, ctx).ok_or_else(|| invalid_expire(name))?;
    let names = match command {
        FieldCommand::SetEx { exist: None, .. } if field_expiry != FieldExpiry::Keep => 0,
        FieldCommand::SetEx { pairs, .. } => pairs.len(),
        FieldCommand::Expire { fields, .. }
        | FieldCommand::Persist { fields }
        | FieldCommand::GetEx { fields, .. }
        | FieldCommand::GetDel { fields } => fields.len(),
    };
    let mut fields = FieldOverlay::of(found.view(), names);
    match command {
        FieldCommand::SetEx { pairs, key_exists, exist, .. } => {
            let is_met = |exist| pairs.iter().all(|(name, _)| fields.get(name).is_some() == exist);
            let is_allowed = exist.is_none_or(is_met)
                && key_exists.is_none_or(|exists| exists != found.view().is_empty());
            out.integer(is_allowed.into());
            if !is_allowed {
                return Ok(());
            }
            let edits = fields.write_edits(pairs, field_expiry);
            drop(found);
            return set(engine, key, (&edits, pairs, field_expiry), ctx);
        }
        FieldCommand::Expire { fields: names, condition, .. } => {
            out.array(names.len());
            names
                .iter()
                .for_each(|name| out.integer(fields.expire(name, field_expiry, *condition)));
        }
        FieldCommand::Persist { fields: names } => {
            out.array(names.len());
            names.iter().for_each(|name| out.integer(fields.persist(name)));
        }
        FieldCommand::GetEx { fields: names, .. } | FieldCommand::GetDel { fields: names } => {
            let found = names.iter().map(|name| {
                let row = fields.get(name)?;
                fields.set_expiry(row, field_expiry);
                Some(row.value)
            });
            write_values(found.collect(), ctx, out)?;
        }
    }
    let edits = fields.into_edits();
    drop(found);
    let events: &[&str] = match field_expiry {
        FieldExpiry::Past => &["hdel"],
        FieldExpiry::At(0) => &["hpersist"],
        FieldExpiry::At(_) | FieldExpiry::Keep => &["hexpire"],
    };
    apply_edits_with_events(engine, key, &edits, events, ctx)
}

/// Applies the edits of HSETEX. Already expired fields are written and then deleted, so that both
/// keyspace notifications fire.
fn set(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    (edits, pairs, field_expiry): (&Edits, &Keys<'_>, FieldExpiry),
    ctx: &ExecContext,
) -> Result<(), Failure> {
    let events: &[&str] = match field_expiry {
        FieldExpiry::At(1..) => &["hset", "hexpire"],
        _ => &["hset"],
    };
    apply_edits_with_events(engine, key, edits, events, ctx)?;
    if field_expiry == FieldExpiry::Past {
        let mut removals = Edits::new(Kind::Hash);
        pairs.iter().for_each(|(name, _)| removals.remove(name));
        apply_edits_with_events(engine, key, &removals, &["hdel"], ctx)?;
    }
    Ok(())
}

/// The name of the HEXPIRE variant that takes this kind of expiry, for error messages.
fn name(expiry: Expiry) -> &'static str {
    match expiry {
        Expiry::Px(_) => "hpexpire",
        Expiry::ExAt(_) => "hexpireat",
        Expiry::PxAt(_) => "hpexpireat",
        _ => "hexpire",
    }
}

/// Resolves an expiry option against the current time; `None` if it is too far ahead.
fn field_expiry(expiry: Expiry, ctx: &ExecContext) -> Option<FieldExpiry> {
    let now_ms = ctx.wall_ms();
    Some(match expiry.expires_at_ms(now_ms).ok()? {
        None if expiry == Expiry::Persist => FieldExpiry::At(0),
        None => FieldExpiry::Keep,
        Some(at_ms) => match u64::try_from(at_ms).unwrap_or(0) {
            at_ms if at_ms > FIELD_EXPIRY_MS_MAX => return None,
            at_ms if at_ms <= now_ms => FieldExpiry::Past,
            at_ms => FieldExpiry::At(at_ms),
        },
    })
}

/// A hash overlaid with the command's changes so far, since a command may name a field twice.
struct FieldOverlay<'a> {
    hash: Lookup<'a>,
    /// The new expiry times of changed fields; `None` for deleted ones.
    changed: HashMap<&'a [u8], Option<u64>>,
    edits: Edits,
}

impl<'a> FieldOverlay<'a> {
    fn of(hash: View<'a>, names: usize) -> Self {
        let changed = HashMap::with_capacity(names);
        Self { hash: Lookup::new(hash, names), changed, edits: Edits::new(Kind::Hash) }
    }

    fn get(&self, name: &[u8]) -> Option<Row<'a>> {
        let row = self.hash.get(name)?;
        match self.changed.get(name) {
            None => Some(row),
            Some(expires_at_ms) => {
                expires_at_ms.map(|ms| Row::with_expiry(row.name, row.value, ms))
            }
        }
    }

    /// Sets or clears a field's expiry time, or deletes the field if that time has passed.
    fn set_expiry(&mut self, row: Row<'a>, field_expiry: FieldExpiry) {
        let expires_at_ms = match field_expiry {
            FieldExpiry::Keep => return,
            FieldExpiry::At(0) if row.expires_at_ms() == 0 => return,
            FieldExpiry::At(at_ms) => {
                self.edits.set_expiry(row.name, at_ms);
                Some(at_ms)
            }
            FieldExpiry::Past => {
                self.edits.remove(row.name);
                None
            }
        };
        self.changed.insert(row.name, expires_at_ms);
    }

    /// Applies HEXPIRE to a field and returns its result code.
    fn expire(
        &mut self,
        name: &[u8],
        field_expiry: FieldExpiry,
        condition: ExpireCondition,
    ) -> i64 {
        let Some(row) = self.get(name) else { return -2 };
        let before_ms = Some(row.expires_at_ms() as i64).filter(|ms| *ms > 0);
        let new_ms = if let FieldExpiry::At(at_ms) = field_expiry { at_ms as i64 } else { 0 };
        if !condition_allows(condition, before_ms, new_ms) {
            return 0;
        }
        self.set_expiry(row, field_expiry);
        if field_expiry == FieldExpiry::Past { 2 } else { 1 }
    }

    /// Applies HPERSIST to a field and returns its result code.
    fn persist(&mut self, name: &[u8]) -> i64 {
        match self.get(name) {
            None => -2,
            Some(row) if row.expires_at_ms() == 0 => -1,
            Some(row) => {
                self.set_expiry(row, FieldExpiry::At(0));
                1
            }
        }
    }

    fn into_edits(self) -> Edits {
        self.edits
    }

    /// The edits of HSETEX: writes each field with its value and expiry time.
    fn write_edits(self, pairs: &Keys<'_>, field_expiry: FieldExpiry) -> Edits {
        let mut edits = Edits::new(Kind::Hash);
        edits.put_all(pairs.iter().map(|(name, value)| {
            let expires_at_ms = match field_expiry {
                FieldExpiry::Keep => self.get(name).map_or(0, |row| row.expires_at_ms()),
                FieldExpiry::At(at_ms) => at_ms,
                FieldExpiry::Past => 0,
            };
            Row::with_expiry(name, value.unwrap_or_default(), expires_at_ms)
        }));
        edits
    }
}

/// Replies to HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME.
pub(super) fn write_ttls(
    hash: &View<'_>,
    names: Args<'_>,
    (unit, absolute): (TimeUnit, bool),
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let hash = Lookup::new(*hash, names.len());
    out.array(names.len());
    for name in names.iter() {
        out.integer(match hash.get(name).map(|row| row.expires_at_ms()) {
            None => -2,
            Some(0) => -1,
            Some(expires_at_ms) => {
                let since_ms = if absolute { 0 } else { ctx.wall_ms() };
                let ms = expires_at_ms.saturating_sub(since_ms) as i64;
                if unit == TimeUnit::Seconds { (ms + 999) / 1000 } else { ms }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use crate::test_client::{START_MS, TestClient, check};

    #[test]
    fn field_ttls_are_set_and_removed() {
        let mut client = TestClient::new();
        let at = |ms: u64| format!("*2 :{ms} :-1");
        client.check(&[
            ("HEXPIRE h 10 FIELDS 1 a", "*1 :-2"),
            ("HSET h a 1 b 2 c 3", ":3"),
            ("HEXPIRE h 10 FIELDS 2 a z", "*2 :1 :-2"),
            ("HTTL h FIELDS 3 a b z", "*3 :10 :-1 :-2"),
            ("HPEXPIRETIME h FIELDS 2 a b", &at(START_MS + 10_000)),
            ("HEXPIRETIME h FIELDS 2 a b", &at(START_MS / 1000 + 10)),
            ("HEXPIRE h 20 NX FIELDS 2 a b", "*2 :0 :1"),
            ("HEXPIRE h 5 XX FIELDS 2 a c", "*2 :1 :0"),
            ("HPEXPIRE h 4000 GT FIELDS 2 a c", "*2 :0 :0"),
            ("HPEXPIRE h 4000 FIELDS 2 a c LT", "*2 :1 :1"),
            ("OBJECT ENCODING h", "$10 listpackex"),
            ("TYPE h", "+hash"),
            ("@ 1001", ""),
            ("HPTTL h FIELDS 1 a", "*1 :2999"),
            ("HTTL h FIELDS 1 a", "*1 :3"),
            ("HPERSIST h FIELDS 3 a a z", "*3 :1 :-1 :-2"),
            ("@ 3000", ""),
            ("HLEN h", ":2"),
            ("HGETALL h", "*4 $1 a $1 1 $1 b $1 2"),
            ("HEXISTS h c", ":0"),
            ("HPEXPIRE h 0 FIELDS 3 a b a", "*3 :2 :2 :-2"),
            ("HLEN h", ":0"),
        ]);
        while client.engine.maintain(client.ctx.now_ms, 9).more {}
        client.check(&[("EXISTS h", ":0")]);
    }

    #[test]
    fn writes_clear_ttls_and_increments_keep_them() {
        check(&[
            ("HSETEX h EX 10 FIELDS 2 a 1 b 1", ":1"),
            ("HINCRBY h a 1", ":2"),
            ("HINCRBYFLOAT h b 0.5", "$3 1.5"),
            ("HSETNX h a 9", ":0"),
            ("HTTL h FIELDS 2 a b", "*2 :10 :10"),
            ("RENAME h i", "+OK"),
            ("COPY i h", ":1"),
            ("HTTL h FIELDS 2 a b", "*2 :10 :10"),
            ("HSET h a 1", ":0"),
            ("HMSET h b 1", "+OK"),
            ("HTTL h FIELDS 2 a b", "*2 :-1 :-1"),
            ("HTTL i FIELDS 2 a b", "*2 :10 :10"),
            ("@ 10000", ""),
            ("HINCRBY i a 1", ":1"),
            ("HTTL i FIELDS 2 a b", "*2 :-1 :-2"),
        ]);
    }

    #[test]
    fn hgetex_hgetdel_and_hsetex() {
        check(&[
            ("HSETEX h FXX FIELDS 1 a 1", ":0"),
            ("HSETEX h FNX EX 10 FIELDS 2 a 1 b 2", ":1"),
            ("HSETEX h FNX FIELDS 2 b 1 c 2", ":0"),
            ("HSETEX h FXX KEEPTTL FIELDS 1 a 3", ":1"),
            ("HSETEX h KEEPTTL FIELDS 1 c 3", ":1"),
            ("HTTL h FIELDS 3 a b c", "*3 :10 :10 :-1"),
            ("HSETEX h FIELDS 1 b 4", ":1"),
            ("HTTL h FIELDS 3 a b c", "*3 :10 :-1 :-1"),
            ("HGETEX h FIELDS 2 a z", "*2 $1 3 $-1"),
            ("HGETEX h PX 5000 FIELDS 2 a b", "*2 $1 3 $1 4"),
            ("HGETEX h PERSIST FIELDS 1 a", "*1 $1 3"),
            ("HTTL h FIELDS 3 a b c", "*3 :-1 :5 :-1"),
            ("HGETEX h EX 0 FIELDS 2 a a", "*2 $1 3 $-1"),
            ("HGETDEL h FIELDS 2 b b", "*2 $1 4 $-1"),
            ("HSETEX h PXAT 1 FIELDS 1 d 4", ":1"),
            ("HGETALL h", "*2 $1 c $1 3"),
            ("HGETDEL h FIELDS 1 c", "*1 $1 3"),
            ("EXISTS h", ":0"),
            ("HGETDEL h FIELDS 1 c", "*1 $-1"),
        ]);
    }

    #[test]
    fn errors_match_redis() {
        let late = "-ERR invalid expire time in 'hpexpireat' command";
        check(&[
            ("SET s 1", "+OK"),
            (
                "HEXPIRE s 1 FIELDS 1 a",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            ("HPEXPIREAT h 70368744177664 FIELDS 1 a", late),
            ("HPEXPIREAT h 70368744177663 FIELDS 1 a", "*1 :-2"),
            ("HGETEX h EX 70368744177 FIELDS 1 a", "-ERR invalid expire time in 'hgetex' command"),
            ("HEXPIRE h -1 FIELDS 1 a", "-ERR invalid expire time, must be >= 0"),
            ("HEXPIRE h 1 NX XX FIELDS 1 a", "-ERR Multiple condition flags specified"),
            ("HEXPIRE h 1 FIELDS 0 a", "-ERR Parameter `numFields` should be greater than 0"),
            ("HEXPIRE h 1 FIELDS 2 a", "-ERR wrong number of arguments"),
            ("HEXPIRE h 1 FIELDS 1 a b", "-ERR unknown argument: b"),
            (
                "HTTL h FIELDS 2 a",
                "-ERR The `numfields` parameter must match the number of arguments",
            ),
            (
                "HSETEX h FNX FXX FIELDS 1 a 1",
                "-ERR Only one of FXX or FNX arguments can be specified",
            ),
            ("HSETEX h FIELDS 1 a 1 EX", "-ERR missing expire time"),
        ]);
    }

    #[test]
    fn hrandfield_and_hscan_skip_expired_fields() {
        let mut client = TestClient::new();
        let fields: String = (0..400).map(|n| format!(" {n} v")).collect();
        client.send(&format!("HSETEX h PX 10 FIELDS 400{fields}"));
        client.check(&[
            ("HSET h a 1", ":1"),
            ("@ 10", ""),
            ("HRANDFIELD h", "$1 a"),
            ("HRANDFIELD h 500", "*1 $1 a"),
            ("HRANDFIELD h -3", "*3 $1 a $1 a $1 a"),
            ("HSCAN h 0 COUNT 1000", "*2 $1 0 *2 $1 a $1 1"),
            ("HLEN h", ":1"),
        ]);
    }

    /// The value and optional expiry time of each field.
    type Model = BTreeMap<u32, (i64, Option<u64>)>;

    #[test]
    fn hashes_match_a_model() {
        let mut rng = SmallRng::seed_from_u64(4);
        for fields in [12, 300] {
            let (mut client, mut model) = (TestClient::new(), Model::new());
            for round in 0..6_000 {
                let now_ms = client.ctx.now_ms;
                model.retain(|_, (_, expires_at)| {
                    expires_at.is_none_or(|expires_at| expires_at > now_ms)
                });
                let (field, ms) = (rng.random_range(0..fields), rng.random_range(1..3_000_u64));
                let known = model.get(&field).copied();
                let expires_at = Some(now_ms + ms);
                let (request, expected) = match rng.random_range(0..9) {
                    0 => {
                        model.insert(field, (round, None));
                        (
                            format!("HSET h {field} {round}"),
                            format!(":{}", u8::from(known.is_none())),
                        )
                    }
                    1 => {
                        model.insert(field, (round, expires_at));
                        (format!("HSETEX h PX {ms} FIELDS 1 {field} {round}"), ":1".to_owned())
                    }
                    2 | 3 => {
                        if let Some(known) = model.get_mut(&field) {
                            known.1 = expires_at;
                        }
                        let reply = if known.is_some() { "*1 :1" } else { "*1 :-2" };
                        (format!("HPEXPIRE h {ms} FIELDS 1 {field}"), reply.to_owned())
                    }
                    4 => {
                        let sum = known.map_or(0, |known| known.0) + 1;
                        model.insert(field, (sum, known.and_then(|known| known.1)));
                        (format!("HINCRBY h {field} 1"), format!(":{sum}"))
                    }
                    5 => {
                        model.remove(&field);
                        (format!("HDEL h {field}"), format!(":{}", u8::from(known.is_some())))
                    }
                    6 => {
                        let left = known.map_or(-2, |known| {
                            known.1.map_or(-1, |expires_at| (expires_at - now_ms) as i64)
                        });
                        (format!("HPTTL h FIELDS 1 {field}"), format!("*1 :{left}"))
                    }
                    7 => ("HLEN h".to_owned(), format!(":{}", model.len())),
                    _ => {
                        let value = known.map(|known| known.0.to_string());
                        let reply = value.map(|value| format!("${} {value}", value.len()));
                        (format!("HGET h {field}"), reply.unwrap_or("$-1".to_owned()))
                    }
                };
                assert_eq!(client.send(&request), expected, "{round}: {request}");
                client.ctx.now_ms += rng.random_range(0..20);
                if rng.random_bool(0.2) {
                    client.engine.maintain(client.ctx.now_ms, 2);
                }
            }
        }
    }
}
