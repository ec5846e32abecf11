//! The RDB form of the values of Redis modules, which packed types use too.
//!
//! ```text
//! ID: name 9 × 6 bits, version 10 bits │ fields, each after its opcode │ 0
//! ```

use std::borrow::Cow;

use super::read::RestoreError::Corrupt;
use super::read::{Reader, RestoreError};
use super::write::{push_number, push_string};
use crate::Budget;
use crate::types::{PackedType, TYPES};

/// The RDB type of a module's value.
pub(super) const MODULE: u8 = 7;

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

const NAME_LEN: u32 = 9;
const NAME_LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// A module's value that has been delimited but not yet decoded.
#[derive(Clone, Copy, Debug)]
pub(super) struct ModuleValue<'a> {
    id: u64,
    fields: Reader<'a>,
}

/// Skips what a module has written, and the mark of its end.
pub(super) fn skip_fields(from: &mut Reader<'_>) -> Option<()> {
    loop {
        match from.number()? {
            END => return Some(()),
            SIGNED | UNSIGNED => _ = from.number()?,
            FLOAT => _ = from.take(4)?,
            DOUBLE => _ = from.take(8)?,
            STRING => _ = from.string()?,
            _ => return None,
        }
    }
}

impl<'a> ModuleValue<'a> {
    pub(super) fn parse(from: &mut Reader<'a>) -> Option<Self> {
        let value = Self { id: from.number()?, fields: *from };
        skip_fields(from).map(|()| value)
    }

    /// The name of its type.
    pub(super) fn name(&self) -> String {
        let letter = |at| NAME_LETTERS[(self.id >> (VERSION_BITS + 6 * at)) as usize % 64];
        (0..NAME_LEN).rev().map(|at| char::from(letter(at))).collect()
    }

    pub(super) fn version(&self) -> u16 {
        (self.id % (1 << VERSION_BITS)) as u16
    }

    /// The packed type that reads it, if there is one.
    pub(super) fn packed_type(&self) -> Option<&'static PackedType> {
        let reads = |it: &&PackedType| it.rdb_versions.contains(&self.version());
        TYPES.iter().filter(reads).find(|it| id_of(it.name, self.version()) == self.id)
    }

    /// The tag and the bytes of its packed value.
    pub(super) fn read(self, budget: Budget) -> Result<(u8, Vec<u8>), RestoreError> {
        let packed = self.packed_type().ok_or(Corrupt)?;
        let mut from = ModuleReader { fields: self.fields, budget };
        let value = (packed.from_rdb)(self.version(), &mut from)?;
        from.field(END, |_| Some((packed.tag, value)))
    }
}

/// Reads the fields of a module's value. A field of another kind than expected is corrupt.
#[derive(Debug)]
pub(crate) struct ModuleReader<'a> {
    fields: Reader<'a>,
    /// For whatever can be longer than its encoding. Decompressed strings are charged to it.
    pub(crate) budget: Budget,
}

impl<'a> ModuleReader<'a> {
    /// An integer. Redis writes signed ones in this form too.
    pub(crate) fn unsigned(&mut self) -> Result<u64, RestoreError> {
        self.field(UNSIGNED, Reader::number)
    }

    pub(crate) fn double(&mut self) -> Result<f64, RestoreError> {
        self.field(DOUBLE, Reader::int_le).map(|bits| f64::from_bits(bits.cast_unsigned()))
    }

    pub(crate) fn string(&mut self) -> Result<Cow<'a, [u8]>, RestoreError> {
        self.field(STRING, Reader::string)?.read(&mut self.budget)
    }

    fn field<T>(
        &mut self,
        opcode: u64,
        read: impl FnOnce(&mut Reader<'a>) -> Option<T>,
    ) -> Result<T, RestoreError> {
        let is_expected = self.fields.number() == Some(opcode);
        read(&mut self.fields).filter(|_| is_expected).ok_or(Corrupt)
    }
}

/// Writes the fields of a module's value.
#[derive(Debug)]
pub(crate) struct ModuleWriter<'a>(&'a mut Vec<u8>);

impl ModuleWriter<'_> {
    pub(crate) fn unsigned(&mut self, number: u64) {
        push_number(UNSIGNED, self.0);
        push_number(number, self.0);
    }

    pub(crate) fn double(&mut self, number: f64) {
        push_number(DOUBLE, self.0);
        self.0.extend(number.to_le_bytes());
    }

    pub(crate) fn string(&mut self, string: &[u8]) {
        push_number(STRING, self.0);
        push_string(string, self.0);
    }
}

/// Appends a packed value.
pub(super) fn push_packed(packed: &PackedType, value: &[u8], out: &mut Vec<u8>) {
    push_number(id_of(packed.name, packed.rdb_version), out);
    (packed.to_rdb)(value, &mut ModuleWriter(out));
    push_number(END, out);
}

fn id_of(name: &str, version: u16) -> u64 {
    let code = |letter| NAME_LETTERS.iter().position(|it| *it == letter).expect("a valid name");
    let name = name.bytes().fold(0, |id, letter| id << 6 | code(letter) as u64);
    name << VERSION_BITS | u64::from(version)
}
