//! Sizes and durations, rounded for people to read. `size` has the exact forms that settings take.

/// Formats a size with a binary unit: `1.5 MiB`.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let (mut amount, mut unit) = (bytes as f64, 0);
    while amount >= 1000.0 && unit + 1 < UNITS.len() {
        (amount, unit) = (amount / 1024.0, unit + 1);
    }
    let decimals = usize::from(amount < 100.0);
    format!("{} {}", format!("{amount:.decimals$}").trim_end_matches(".0"), UNITS[unit])
}

/// Formats a duration as a whole number of a suitable unit: `90 s`.
pub fn duration(ms: u64) -> String {
    match ms {
        1..1000 => format!("{ms} ms"),
        0..120_000 => format!("{} s", ms / 1000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} d", ms / 86_400_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_rounded_to_a_suitable_unit() {
        let sizes = [0, 999, 1_000, 1_572_864, 500 << 20, 7 << 40].map(bytes);
        assert_eq!(sizes, ["0 B", "999 B", "1 KiB", "1.5 MiB", "500 MiB", "7 TiB"]);
        let times = [0, 999, 1999, 90_000, 7_200_000, 200_000_000].map(duration);
        assert_eq!(times, ["0 s", "999 ms", "1 s", "90 s", "2 h", "2 d"]);
    }
}
