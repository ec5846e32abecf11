//! Bitmap commands. Bit 0 is the most significant bit of the first byte.

use crate::command::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{choice, integer, is};
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::{Args, parse_i64};

/// The number of bits in a 512 MiB string, the maximum in Redis and under any setting here.
const BITS_MAX: i64 = 1 << 32;

const BAD_OFFSET: CommandError =
    CommandError::Static("ERR bit offset is not an integer or out of range");
const BAD_ENCODING: CommandError = CommandError::Static(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 \
     is.",
);

/// The unit of a range's offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BitUnit {
    /// Bytes.
    #[default]
    Byte,
    /// Bits.
    Bit,
}

/// A range within a string. Both offsets are inclusive; negative ones count from the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitRange {
    /// The first byte or bit.
    pub start: i64,
    /// The last one; `None` for the end of the value.
    pub end: Option<i64>,
    /// The unit of both offsets.
    pub unit: BitUnit,
}

/// The operation of `BITOP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitOp {
    /// Bitwise AND.
    And,
    /// Bitwise OR.
    Or,
    /// Bitwise XOR.
    Xor,
    /// Bitwise NOT of a single source.
    Not,
    /// `DIFF`: the bits of the first source that are in no other.
    Diff,
    /// `DIFF1`: the bits of the other sources that are not in the first.
    ReverseDiff,
    /// `ANDOR`: the bits of the first source that are also in another.
    AndOr,
    /// `ONE`: the bits that are in exactly one source.
    One,
}

/// The validated operations of a `BITFIELD` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitFields<'a> {
    args: Args<'a>,
}

/// One `BITFIELD` operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitField {
    /// The offset in bits.
    pub offset: u64,
    /// The width in bits: up to 63, or 64 if signed.
    pub width: u32,
    /// Whether the integer is signed.
    pub signed: bool,
    /// The action to perform.
    pub action: BitAction,
}

/// What `BITFIELD` does with an integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitAction {
    /// Reads it.
    Get,
    /// Sets it and returns the old value.
    Set(i64, Overflow),
    /// Increments it and returns the new value.
    IncrBy(i64, Overflow),
}

/// The overflow behaviour of SET and INCRBY.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// Wrap around.
    #[default]
    Wrap,
    /// Clamp to the minimum or maximum.
    Saturate,
    /// Write nothing and return null.
    Fail,
}

impl<'a> BitFields<'a> {
    /// Validates all operations of a BITFIELD request.
    fn read(args: Args<'a>) -> Result<Self, CommandError> {
        let mut operations = Operations { args, at: 0, overflow: Overflow::default() };
        while operations.read()?.is_some() {}
        Ok(Self { args })
    }

    /// The operations in request order.
    pub fn iter(&self) -> impl Iterator<Item = BitField> + Clone + use<'a> {
        Operations { args: self.args, at: 0, overflow: Overflow::default() }
    }

    /// Whether every operation is a GET.
    #[must_use]
    pub fn is_readonly(&self) -> bool {
        self.iter().all(|operation| operation.action == BitAction::Get)
    }
}

/// Parses `BITFIELD` operations one at a time.
#[derive(Clone, Debug)]
struct Operations<'a> {
    args: Args<'a>,
    at: usize,
    overflow: Overflow,
}

impl Iterator for Operations<'_> {
    type Item = BitField;

    fn next(&mut self) -> Option<BitField> {
        // Decoding has already rejected invalid operations.
        self.read().ok().flatten()
    }
}

impl Operations<'_> {
    /// Parses the next GET, SET or INCRBY of BITFIELD, applying any OVERFLOW before it.
    fn read(&mut self) -> Result<Option<BitField>, CommandError> {
        while let Some(token) = self.args.try_get(self.at) {
            let is = |name| is(token, name);
            let values = self.args.len() - self.at - 1;
            if is("OVERFLOW") && values >= 1 {
                let overflows = [
                    ("WRAP", Overflow::Wrap),
                    ("SAT", Overflow::Saturate),
                    ("FAIL", Overflow::Fail),
                ];
                self.overflow = choice(self.args.get(self.at + 1), &overflows)
                    .map_err(|_| CommandError::Static("ERR Invalid OVERFLOW type specified"))?;
                self.at += 2;
                continue;
            }
            let action: fn(i64, Overflow) -> BitAction = match () {
                () if is("GET") && values >= 2 => |_, _| BitAction::Get,
                () if is("SET") && values >= 3 => BitAction::Set,
                () if is("INCRBY") && values >= 3 => BitAction::IncrBy,
                () => return Err(CommandError::Syntax),
            };
            let (signed, width) = encoding(self.args.get(self.at + 1))?;
            let offset = match self.args.get(self.at + 2) {
                [b'#', number @ ..] => offset_of(number, i64::from(width))?,
                number => offset_of(number, 1)?,
            };
            self.at += 3;
            let mut number = 0;
            if !is("GET") {
                number = parse_i64(self.args.get(self.at)).ok_or(CommandError::NotInteger)?;
                self.at += 1;
            }
            let action = action(number, self.overflow);
            return Ok(Some(BitField { offset, width, signed, action }));
        }
        Ok(None)
    }
}

/// Parses an encoding such as `i16` or `u8` into its signedness and width.
fn encoding(token: &[u8]) -> Result<(bool, u32), CommandError> {
    let (signed, digits) = match token {
        [b'i', digits @ ..] => (true, digits),
        [b'u', digits @ ..] => (false, digits),
        _ => return Err(BAD_ENCODING),
    };
    let width = parse_i64(digits).and_then(|width| u32::try_from(width).ok());
    let width_max = if signed { 64 } else { 63 };
    match width {
        Some(width @ 1..) if width <= width_max => Ok((signed, width)),
        _ => Err(BAD_ENCODING),
    }
}

/// Parses an offset in units of `step` bits, and returns it in bits.
fn offset_of(token: &[u8], step: i64) -> Result<u64, CommandError> {
    let offset = parse_i64(token).and_then(|number| number.checked_mul(step));
    let offset = offset.filter(|offset| (0..BITS_MAX).contains(offset));
    offset.map(i64::unsigned_abs).ok_or(BAD_OFFSET)
}

pub(super) const SPECS: &[Spec] = &[
    Spec::new("getbit", 3, READONLY.and(FAST), |args| {
        Ok(Command::GetBit { key: args.get(1), offset: offset_of(args.get(2), 1)? })
    })
    .doc("2.2.0", "Returns the bit at an offset in a string")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key offset:int"),
    Spec::new("setbit", 4, WRITE.and(DENYOOM), setbit)
        .doc("2.2.0", "Sets or clears the bit at an offset and returns its old value")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .syntax("key offset:int value:int")
        .ordered(Order::PARALLEL),
    Spec::new("bitcount", -2, READONLY, bitcount)
        .doc("2.6.0", "Counts the set bits in a string or a range of it")
        .complexity("O(N) with N the bytes scanned")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key [range: start:int [end-unit: end:int [index_unit: BYTE | BIT]@7.0.0]]"),
    Spec::new("bitpos", -3, READONLY, bitpos)
        .doc("2.8.7", "Returns the position of the first set or clear bit in a string")
        .complexity("O(N) with N the bytes scanned")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax(
            "key bit:int [index: start:int [end_index: end:int [index_unit: BYTE | BIT]@7.0.0]]",
        ),
    Spec::new("bitop", -4, WRITE.and(DENYOOM), bitop)
        .doc("2.6.0", "Stores the result of a bitwise operation on strings")
        .complexity("O(N) with N the bytes of all strings")
        .keys(&[KeySpec::one(2, &["OW", "update"]), KeySpec::to_end(3, 1, &["RO", "access"])])
        .syntax(
            "(operation: AND | OR | XOR | NOT | DIFF@8.2.0 | DIFF1@8.2.0 | ANDOR@8.2.0 | \
             ONE@8.2.0) destkey:key key...",
        )
        .ordered(Order::SIGNAL)
        .notifies("set"),
    Spec::new("bitfield", -2, WRITE.and(DENYOOM), |args| {
        Ok(Command::BitField { key: args.get(1), fields: BitFields::read(args.slice(2))? })
    })
    .doc("3.2.0", "Gets, sets and increments integer bit fields in a string")
    .complexity("O(1) for each operation")
    .keys(&[KeySpec::one(1, &["RW", "access", "update", "variable_flags"])])
    .syntax(
        "key [operation: GET (encoding_offset: encoding offset:int) | \
         (write: [OVERFLOW (wrap_sat_fail: WRAP | SAT | FAIL)] \
         (write_operation: SET (encoding_offset_value: encoding offset:int value:int) | \
         INCRBY (encoding_offset_increment: encoding offset:int increment:int)))]...",
    )
    .ordered(Order::PARALLEL)
    .notifies("setbit"),
    Spec::new("bitfield_ro", -2, READONLY.and(FAST), bitfield_ro)
        .doc("6.0.0", "Returns integer bit fields of a string; read-only BITFIELD")
        .complexity("O(1) for each operation")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key [GET (encoding_offset: encoding offset:int)]..."),
];

fn setbit(args: Args<'_>) -> Decoded<'_> {
    let offset = offset_of(args.get(2), 1)?;
    let on = match integer(args.get(3)) {
        Ok(bit @ 0..=1) => bit == 1,
        _ => return Err(CommandError::Static("ERR bit is not an integer or out of range")),
    };
    Ok(Command::SetBit { key: args.get(1), offset, on })
}

fn bitcount(args: Args<'_>) -> Decoded<'_> {
    let range = match args.len() {
        2 => None,
        3..=5 => Some(range(args.slice(2))?),
        _ => return Err(CommandError::Syntax),
    };
    Ok(Command::BitCount { key: args.get(1), range })
}

fn bitpos(args: Args<'_>) -> Decoded<'_> {
    let on = match integer(args.get(2))? {
        bit @ 0..=1 => bit == 1,
        _ => return Err(CommandError::Static("ERR The bit argument must be 1 or 0.")),
    };
    let range = match args.len() {
        3 => None,
        4..=6 => {
            // Unlike BITCOUNT, it reports an invalid unit before an invalid end.
            integer(args.get(3))?;
            bit_unit(args.try_get(5))?;
            Some(range(args.slice(3))?)
        }
        _ => return Err(CommandError::Syntax),
    };
    Ok(Command::BitPos { key: args.get(1), on, range })
}

/// `start [end [BYTE|BIT]]`
fn range(args: Args<'_>) -> Result<BitRange, CommandError> {
    let start = integer(args.get(0))?;
    let end = args.try_get(1).map(integer).transpose()?;
    Ok(BitRange { start, end, unit: bit_unit(args.try_get(2))? })
}

fn bit_unit(token: Option<&[u8]>) -> Result<BitUnit, CommandError> {
    let units = [("BYTE", BitUnit::Byte), ("BIT", BitUnit::Bit)];
    token.map_or(Ok(BitUnit::Byte), |token| choice(token, &units))
}

fn bitop(args: Args<'_>) -> Decoded<'_> {
    let ops = [
        ("AND", BitOp::And),
        ("OR", BitOp::Or),
        ("XOR", BitOp::Xor),
        ("NOT", BitOp::Not),
        ("DIFF", BitOp::Diff),
        ("DIFF1", BitOp::ReverseDiff),
        ("ANDOR", BitOp::AndOr),
        ("ONE", BitOp::One),
    ];
    let op = choice(args.get(1), &ops)?;
    if op == BitOp::Not && args.len() != 4 {
        return Err(CommandError::Static("ERR BITOP NOT must be called with a single source key."));
    }
    if matches!(op, BitOp::Diff | BitOp::ReverseDiff | BitOp::AndOr) && args.len() == 4 {
        let name = args.get(1).to_ascii_uppercase();
        return Err(CommandError::with_argument(
            "ERR BITOP {} must be called with at least two source keys.",
            &name,
        ));
    }
    Ok(Command::BitOp { op, keys: Keys::plain(args.slice(2)) })
}

fn bitfield_ro(args: Args<'_>) -> Decoded<'_> {
    let fields = BitFields::read(args.slice(2))?;
    if !fields.is_readonly() {
        return Err(CommandError::Static("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    Ok(Command::BitField { key: args.get(1), fields })
}
