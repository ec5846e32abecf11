//! Sets of CPUs, in the notation of the kernel: `0,2-5`.

use std::fmt;

use crate::limits::CPUS_MAX;

/// CPU numbers, ascending and distinct.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CpuSet {
    cpus: Vec<usize>,
}

impl CpuSet {
    /// Parses numbers and inclusive ranges, separated by commas. They may be in any order, repeat,
    /// and have spaces around them.
    pub fn parse(text: &str) -> Result<CpuSet, String> {
        if text.trim().is_empty() {
            return Err("empty CPU list: expected a list such as 0,2-5".into());
        }
        let mut cpus = Vec::new();
        for element in text.split(',').map(str::trim) {
            let (low, high) = element.split_once('-').unwrap_or((element, element));
            let (low, high) = (number(low, element)?, number(high, element)?);
            if high < low {
                return Err(format!("'{element}' is a reversed range: expected low-high"));
            }
            cpus.extend(low..=high);
            // Merge often, so that a text that repeats one range cannot make the list grow without
            // bound.
            cpus.sort_unstable();
            cpus.dedup();
        }
        Ok(CpuSet { cpus })
    }

    /// Parses a bit mask in the kernel's notation: hexadecimal groups of 32 bits, separated by
    /// commas, highest first.
    #[must_use]
    pub fn from_mask(text: &str) -> Option<CpuSet> {
        let mut cpus = Vec::new();
        for (group, text) in text.trim().rsplit(',').enumerate().take(CPUS_MAX / 32) {
            let bits = u32::from_str_radix(text, 16).ok()?;
            let set = (0..32).filter(|bit| bits >> bit & 1 == 1);
            cpus.extend(set.map(|bit| group * 32 + bit));
        }
        Some(cpus.into_iter().collect())
    }

    /// The set as a bit mask, in the kernel's notation, without leading zeros.
    #[must_use]
    pub fn to_mask(&self) -> String {
        let highest = self.cpus.last().copied().unwrap_or(0) / 32;
        let mut mask = String::new();
        for group in (0..=highest).rev() {
            let bits = self.iter().filter(|cpu| cpu / 32 == group);
            let bits = bits.fold(0u32, |bits, cpu| bits | 1 << (cpu % 32));
            match mask.is_empty() {
                true => mask = format!("{bits:x}"),
                false => mask.push_str(&format!(",{bits:08x}")),
            }
        }
        mask
    }

    /// The CPUs, ascending.
    pub fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        self.cpus.iter().copied()
    }

    /// Whether `cpu` is in the set.
    #[must_use]
    pub fn contains(&self, cpu: usize) -> bool {
        self.cpus.binary_search(&cpu).is_ok()
    }

    /// Number of CPUs in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.cpus.len()
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cpus.is_empty()
    }

    /// The CPUs that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &CpuSet) -> CpuSet {
        self.iter().filter(|&cpu| other.contains(cpu)).collect()
    }

    /// The CPUs of this set that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &CpuSet) -> CpuSet {
        self.iter().filter(|&cpu| !other.contains(cpu)).collect()
    }
}

/// Ignores CPUs that are not below `CPUS_MAX`.
impl FromIterator<usize> for CpuSet {
    fn from_iter<T: IntoIterator<Item = usize>>(cpus: T) -> CpuSet {
        let mut cpus: Vec<usize> = cpus.into_iter().filter(|&cpu| cpu < CPUS_MAX).collect();
        cpus.sort_unstable();
        cpus.dedup();
        CpuSet { cpus }
    }
}

/// Formats the set in its shortest notation, such as `0,2-5`. The empty set is an empty text.
impl fmt::Display for CpuSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.cpus.chunk_by(|&left, &right| left + 1 == right);
        for (index, range) in ranges.enumerate() {
            let comma = if index == 0 { "" } else { "," };
            match *range {
                [only] => write!(f, "{comma}{only}")?,
                [low, .., high] => write!(f, "{comma}{low}-{high}")?,
                [] => {}
            }
        }
        Ok(())
    }
}

/// Parses one CPU number. `element` is the list element to quote in an error.
fn number(text: &str, element: &str) -> Result<usize, String> {
    let text = text.trim();
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("'{element}' is not a CPU: expected a number or a range, as in 0,2-5"));
    }
    let cpu = text.parse().ok().filter(|&cpu: &usize| cpu < CPUS_MAX);
    cpu.ok_or_else(|| format!("'{element}' is too large: CPU numbers must be below {CPUS_MAX}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_displays() {
        for (text, displayed) in [
            ("0", "0"),
            ("0,2-5", "0,2-5"),
            (" 3 , 1-2\n", "1-3"),
            ("5-5,5,4", "4-5"),
            ("0-1023", "0-1023"),
            ("7,1,0,3", "0-1,3,7"),
        ] {
            let set = CpuSet::parse(text).expect(text);
            assert_eq!(set.to_string(), displayed, "{text}");
            assert_eq!(CpuSet::parse(displayed), Ok(set));
        }
    }

    #[test]
    fn hex_masks_round_trip() {
        for (list, mask, shown) in [
            ("0", "1", "00000001"),
            ("0-3", "f", "f"),
            ("4,32-33", "3,00000010", "00000000,00000003,00000010"),
            ("63", "80000000,00000000", "80000000,00000000"),
        ] {
            let set = CpuSet::parse(list).expect(list);
            assert_eq!(set.to_mask(), mask);
            assert_eq!(CpuSet::from_mask(shown), Some(set));
        }
        assert_eq!(CpuSet::from_mask("0,00000000"), Some(CpuSet::default()));
        assert_eq!(CpuSet::default().to_mask(), "0");
        assert_eq!(CpuSet::from_mask("0-3"), None);
    }

    #[test]
    fn errors_name_the_invalid_element() {
        for (text, expected) in [
            ("", "empty CPU list"),
            (" \n", "empty CPU list"),
            ("0,,1", "'' is not a CPU"),
            ("0,", "'' is not a CPU"),
            ("a", "'a' is not a CPU"),
            ("-1", "'-1' is not a CPU"),
            ("+1", "'+1' is not a CPU"),
            ("1-", "'1-' is not a CPU"),
            ("1-2-3", "'1-2-3' is not a CPU"),
            ("0,5-2", "'5-2' is a reversed range"),
            ("1024", "'1024' is too large"),
            ("0-99999999999999999999", "'0-99999999999999999999' is too large"),
        ] {
            let error = CpuSet::parse(text).expect_err(text);
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn combines_sets() {
        let (left, right): (CpuSet, CpuSet) = ((0..6).collect(), [1, 3, 9].into_iter().collect());
        assert_eq!(left.intersection(&right).to_string(), "1,3");
        assert_eq!(left.difference(&right).to_string(), "0,2,4-5");
        assert!(left.intersection(&CpuSet::default()).is_empty());
        assert!(right.contains(9) && !right.contains(2));
    }
}
