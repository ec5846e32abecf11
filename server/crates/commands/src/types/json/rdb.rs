//! Reads the documents of RDB files and `DUMP` payloads.
//!
//! | version | written by | fields |
//! |---|---|---|
//! | 2 | early releases of Redis's module | the text; a flag; if it is set, two more strings |
//! | 3 | Redis up to 8.6, Valkey, Velodrome | the text |
//! | 4 | Redis 8.8 | CBOR (RFC 8949) with definite lengths and typed arrays (RFC 8746) |

use velodrome_collections::steps::complete;

use super::canonical::Canonical;
use super::meter::Meter;
use super::number::Number;
use super::precision::Precision;
use crate::Budget;
use crate::dump::module::ModuleReader;
use crate::dump::read::RestoreError::{self, Corrupt};
use crate::json_text::escape;
use crate::limits::{JSON_DEPTH_MAX, PACKED_STEP_BYTES};

pub(super) fn read(version: u16, from: &mut ModuleReader<'_>) -> Result<Vec<u8>, RestoreError> {
    let mut text = from.string()?;
    if version == 2 && from.unsigned()? > 0 {
        from.string()?;
        from.string()?;
    }
    if version == 4 {
        text = Cbor { rest: &text, text: Vec::new(), budget: from.budget }.into_text()?.into();
    }
    let mut meter = Meter::new(text.len(), from.budget);
    complete(Canonical::parse(&text, &mut meter)).map(|it| it.text).map_err(|_| Corrupt)
}

/// Turns CBOR into JSON text, which is still to be validated.
struct Cbor<'a> {
    rest: &'a [u8],
    text: Vec<u8>,
    budget: Budget,
}

/// An array or a map whose items, of which a member has two, are being read.
struct Container {
    items_left: u64,
    is_map: bool,
}

#[derive(Clone, Copy)]
enum Element {
    Unsigned,
    Signed,
    Float(Precision),
}

impl<'a> Cbor<'a> {
    fn into_text(mut self) -> Result<Vec<u8>, RestoreError> {
        let mut open: Vec<Container> = Vec::new();
        loop {
            self.budget.check(self.text.len())?;
            if let Some(container) = self.item()? {
                if open.len() == JSON_DEPTH_MAX {
                    return Err(Corrupt);
                }
                open.push(container);
                continue;
            }
            while let Some(ended) = open.pop_if(|it| it.items_left == 1) {
                self.text.push(if ended.is_map { b'}' } else { b']' });
            }
            let Some(Container { items_left, is_map }) = open.last_mut() else {
                return if self.rest.is_empty() { Ok(self.text) } else { Err(Corrupt) };
            };
            *items_left -= 1;
            self.text.push(if *is_map && *items_left % 2 == 1 { b':' } else { b',' });
        }
    }

    /// Converts one item, or only the start of a container with items.
    fn item(&mut self) -> Result<Option<Container>, RestoreError> {
        let (first, argument) = self.head()?;
        match (first >> 5, argument) {
            (0, _) => Number::Integer(argument.into()).write(&mut self.text),
            (1, _) => Number::Integer(-1 - i128::from(argument)).write(&mut self.text),
            (3, len) => {
                self.text.push(b'"');
                for piece in self.take(len)?.chunks(PACKED_STEP_BYTES) {
                    self.budget.check(self.text.len())?;
                    escape(piece, &mut self.text);
                }
                self.text.push(b'"');
            }
            (4, 0) => self.text.extend(b"[]"),
            (5, 0) => self.text.extend(b"{}"),
            (major @ (4 | 5), len) => {
                let is_map = major == 5;
                self.text.push(if is_map { b'{' } else { b'[' });
                let items_left = len.checked_mul(1 + u64::from(is_map)).ok_or(Corrupt)?;
                return Ok(Some(Container { items_left, is_map }));
            }
            (6, tag) => self.typed_array(tag)?,
            _ => self.simple(first, argument)?,
        }
        Ok(None)
    }

    fn simple(&mut self, first: u8, bits: u64) -> Result<(), RestoreError> {
        let word: &[u8] = match first {
            0xf4 => b"false",
            0xf5 => b"true",
            0xf6 => b"null",
            0xf9..=0xfb => {
                let precision = [Precision::F16, Precision::F32, Precision::F64];
                let number = precision[usize::from(first - 0xf9)].decode(bits);
                Number::double(number).ok_or(Corrupt)?.write(&mut self.text);
                return Ok(());
            }
            _ => return Err(Corrupt),
        };
        self.text.extend(word);
        Ok(())
    }

    /// Its elements are little-endian.
    fn typed_array(&mut self, tag: u64) -> Result<(), RestoreError> {
        let (element, width) = match tag {
            64 | 69..=71 => (Element::Unsigned, 1 << (tag % 4)),
            72 | 77..=79 => (Element::Signed, 1 << (tag % 4)),
            84 => (Element::Float(Precision::F16), 2),
            85 => (Element::Float(Precision::F32), 4),
            86 => (Element::Float(Precision::F64), 8),
            0x1_0000 => (Element::Float(Precision::BF16), 2),
            _ => return Err(Corrupt),
        };
        let (first, len) = self.head()?;
        let bytes = self.take(len)?;
        if first >> 5 != 2 || !bytes.len().is_multiple_of(width) {
            return Err(Corrupt);
        }
        self.text.push(b'[');
        for (index, bytes) in bytes.chunks(width).enumerate() {
            self.budget.check(self.text.len())?;
            self.text.extend((index > 0).then_some(b','));
            let (bits, unused) = (big_endian(bytes.iter().rev()), 64 - 8 * width);
            let number = match element {
                Element::Unsigned => Number::Integer(bits.into()),
                Element::Signed => {
                    Number::Integer(((bits << unused).cast_signed() >> unused).into())
                }
                Element::Float(it) => it.shortest(it.decode(bits)).ok_or(Corrupt)?,
            };
            number.write(&mut self.text);
        }
        self.text.push(b']');
        Ok(())
    }

    /// The first byte of an item, and its argument.
    fn head(&mut self) -> Result<(u8, u64), RestoreError> {
        let first = self.take(1)?[0];
        match first & 0x1f {
            small @ 0..24 => Ok((first, small.into())),
            size @ 24..28 => Ok((first, big_endian(self.take(1 << (size - 24))?.iter()))),
            _ => Err(Corrupt),
        }
    }

    fn take(&mut self, len: u64) -> Result<&'a [u8], RestoreError> {
        usize::try_from(len).ok().and_then(|len| self.rest.split_off(..len)).ok_or(Corrupt)
    }
}

fn big_endian<'a>(bytes: impl Iterator<Item = &'a u8>) -> u64 {
    bytes.fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(hex: &str) -> Option<String> {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let cbor = Cbor { rest: &bytes, text: Vec::new(), budget: Budget::new(1000) };
        String::from_utf8(cbor.into_text().ok()?).ok()
    }

    /// What `DUMP` of Redis 8.8 contains, and what its `JSON.GET` returns.
    #[test]
    fn documents_of_redis_are_read() {
        for (hex, text) in [
            (
                "a2616188016178f6f5f93e0026fb3fb999999999999aa061633b7fffffffffffffff",
                r#"{"a":[1,"x",null,true,1.5,-7,0.1,{}],"c":-9223372036854775808}"#,
            ),
            ("fa3dcccccd", "0.10000000149011612"),
            ("d84842ff02", "[-1,2]"),
            ("d84d442c010200", "[300,2]"),
            ("d84e4870110100feffffff", "[70000,-2]"),
            ("d84748ffffffffffffffff", "[18446744073709551615]"),
            ("d85444003e0041", "[1.5,2.5]"),
            ("d85442662e", "[0.1]"),
            ("da0001000042cd3d", "[0.1]"),
            ("d85544cdcccc3d", "[0.1]"),
            ("d85648ea8ca039593e2946", "[1e30]"),
        ] {
            assert_eq!(text_of(hex).as_deref(), Some(text));
            (0..hex.len()).step_by(2).for_each(|len| assert_eq!(text_of(&hex[..len]), None));
        }
    }

    #[test]
    fn what_json_cannot_hold_is_refused() {
        let too_deep = format!("{}00", "81".repeat(JSON_DEPTH_MAX + 1));
        let too_long = format!("7903e8{}", "00".repeat(1000));
        for hex in ["f97c00", "f7", "4100", "9fff", "0000", "d84d4100", "bbffffffffffffffff"] {
            assert_eq!(text_of(hex), None, "{hex}");
        }
        assert_eq!(text_of(&too_deep), None);
        assert_eq!(text_of(&format!("82{too_long}00")), None);
    }
}
