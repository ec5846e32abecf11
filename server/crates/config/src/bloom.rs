//! The properties of Bloom filters that are created without any.

use super::setting::{Setting, field};
use super::settings::parse_integer;

/// What `BF.ADD`, `BF.MADD` and `BF.INSERT` create.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BloomConfig {
    /// The share of false positives; above 0 and below 1.
    pub error_rate: f64,
    /// The capacity of the first layer.
    pub initial_size: u64,
    /// How much larger each further layer is; 0 means that there is none.
    pub expansion_factor: u32,
}

// The error rate is never NaN.
impl Eq for BloomConfig {}

impl Default for BloomConfig {
    fn default() -> Self {
        Self { error_rate: 0.01, initial_size: 100, expansion_factor: 2 }
    }
}

pub(crate) const SETTINGS: [Setting; 3] = [
    Setting::new(
        "bf-error-rate",
        "RATE",
        "False positive rate of Bloom filters that are created without BF.RESERVE; at most 0.25",
        field!(bloom.error_rate, error_rate),
    ),
    Setting::new(
        "bf-initial-size",
        "N",
        "Capacity of Bloom filters that are created without BF.RESERVE",
        field!(bloom.initial_size, |text| parse_integer(text, 1, 1 << 30)),
    ),
    Setting::new(
        "bf-expansion-factor",
        "N",
        "A full Bloom filter adds a layer of this many times the last one's capacity; 0 rejects \
         further items",
        field!(bloom.expansion_factor, |text| parse_integer(text, 0, 1 << 15)),
    ),
];

/// As in Redis, a rate above 0.25 is lowered to that.
fn error_rate(text: &str) -> Result<f64, String> {
    let rate = text.trim().parse::<f64>().ok().filter(|rate| *rate > 0.0 && *rate < 1.0);
    rate.map(|rate| rate.min(0.25)).ok_or_else(|| "expected a number above 0 and below 1".into())
}
