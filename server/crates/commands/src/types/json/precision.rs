//! The floating-point formats of `JSON.SET … FPHA`, and of the typed arrays in Redis's RDB files.
//!
//! Redis stores an array of numbers in such a format to save memory. Here each number is rounded to
//! it, and kept as the short decimal that Redis would print.

use super::meter::Meter;
use super::node::take_token;
use super::number::Number;
use crate::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precision {
    F16,
    BF16,
    F32,
    F64,
}

impl Precision {
    pub(super) fn parse(name: &[u8]) -> Option<Self> {
        let names =
            [("FP16", Self::F16), ("BF16", Self::BF16), ("FP32", Self::F32), ("FP64", Self::F64)];
        names.into_iter().find(|it| it.0.as_bytes().eq_ignore_ascii_case(name)).map(|it| it.1)
    }

    /// Rounds the arrays of a document that contain only numbers.
    pub(super) async fn round_arrays(
        self,
        mut text: &[u8],
        meter: &mut Meter,
    ) -> Result<Vec<u8>, Failure> {
        let len = text.len();
        let (mut out, mut is_rounding) = (Vec::with_capacity(len), false);
        while let Some(token) = take_token(&mut text, meter).await? {
            meter.budget.check(out.len().saturating_sub(len))?;
            match token[0] {
                b'[' => is_rounding = has_only_numbers(text, meter).await?,
                b']' => is_rounding = false,
                b'-' | b'0'..=b'9' if is_rounding => {
                    let number = self.shortest(Number::of(token).as_f64());
                    number
                        .ok_or_else(|| format!("value out of range for {self:?}"))?
                        .write(&mut out);
                    continue;
                }
                _ => {}
            }
            meter.copy(token, &mut out).await;
        }
        Ok(out)
    }

    /// The number with these bits.
    pub(super) fn decode(self, bits: u64) -> f64 {
        match self {
            Self::F64 => f64::from_bits(bits),
            Self::F32 => f32::from_bits(bits as u32).into(),
            Self::BF16 => f32::from_bits((bits as u32) << 16).into(),
            Self::F16 => {
                let (exponent, fraction) = ((bits >> 10 & 0x1f) as i32, (bits & 0x3ff) as f64);
                let magnitude = match exponent {
                    0 => fraction * 2_f64.powi(-24),
                    0x1f => f64::INFINITY,
                    _ => (1024.0 + fraction) * 2_f64.powi(exponent - 25),
                };
                if bits & 0x8000 == 0 { magnitude } else { -magnitude }
            }
        }
    }

    /// The shortest decimal that rounds like `number`; `None` if the format cannot hold it.
    pub(super) fn shortest(self, number: f64) -> Option<Number> {
        let rounded = self.round(number);
        Number::double(match self {
            _ if rounded == 0.0 || !rounded.is_finite() => rounded,
            Self::F64 => rounded,
            Self::F32 => zmij::Buffer::new().format_finite(rounded as f32).parse().ok()?,
            Self::F16 | Self::BF16 => {
                let fewest = (-rounded.abs().log10().floor() as i32).max(0);
                let scales = (fewest..fewest + 5).map(|decimals| 10_f64.powi(decimals));
                let mut decimals = scales.map(|scale| (rounded * scale).round() / scale);
                decimals.find(|it| self.round(*it) == rounded).unwrap_or(rounded)
            }
        })
    }

    /// The nearest number of the format, or infinity.
    fn round(self, number: f64) -> f64 {
        let (fraction_bits, exponent_max) = match self {
            Self::F16 => (10, 15),
            Self::BF16 => (7, 127),
            Self::F32 => return (number as f32).into(),
            Self::F64 => return number,
        };
        let exponent = (number.to_bits() >> 52 & 0x7ff) as i32 - 1023;
        let unit = 2_f64.powi(exponent.max(1 - exponent_max) - fraction_bits);
        let rounded = (number / unit).round_ties_even() * unit;
        if rounded.abs() < 2_f64.powi(exponent_max + 1) { rounded } else { f64::INFINITY }
    }
}

/// Whether only numbers precede the next `]`.
async fn has_only_numbers(mut text: &[u8], meter: &mut Meter) -> Result<bool, Failure> {
    loop {
        match take_token(&mut text, meter).await? {
            Some([b',' | b'-' | b'0'..=b'9', ..]) => {}
            token => return Ok(matches!(token, Some(b"]"))),
        }
    }
}
