//! Parses and formats the sizes that users write in config values, `metactl` flags and REST fields.

const UNITS: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Parses a number of bytes such as `64MiB`, `1 GB`, `512m` or `1.5Gi`. Every unit is a power of 1024, as in Flink.
pub fn parse(text: &str) -> Option<u64> {
    let text = text.trim().replace('_', "");
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let shift = match unit.to_ascii_lowercase().as_str() {
        "" | "b" | "byte" | "bytes" => 0,
        "k" | "ki" | "kb" | "kib" => 10,
        "m" | "mi" | "mb" | "mib" => 20,
        "g" | "gi" | "gb" | "gib" => 30,
        "t" | "ti" | "tb" | "tib" => 40,
        _ => return None,
    };
    let number = number.trim();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // `1.000` may be a thousand.
    if whole.is_empty() || (shift == 0 && !matches!(fraction, "" | "0")) {
        return None;
    }
    let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from((u128::from(digits) << shift) / scale).ok()
}

/// Formats a number of bytes exactly, in the largest unit that divides it.
pub fn format(bytes: u64) -> String {
    in_largest_unit(bytes, &UNITS)
}

pub(crate) fn in_largest_unit(number: u64, units: &[(&str, u64)]) -> String {
    let fits = |&&(_, size): &&(&str, u64)| number != 0 && number.is_multiple_of(size);
    match units.iter().find(fits).or(units.last()) {
        Some((unit, size)) => format!("{}{unit}", number / size),
        None => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One of each form in the manual, `conf/`, `deploy/` and `examples/`.
    #[test]
    fn the_documented_forms_are_read() {
        for (text, bytes) in [
            ("4096", 4096),
            ("1536KiB", 1536 << 10),
            ("64MiB", 64 << 20),
            ("512m", 512 << 20),
            ("1g", 1 << 30),
            ("1 GB", 1 << 30),
            ("1.5GB", 3 << 29),
            ("2GiB", 2 << 30),
            ("16Gi", 16 << 30),
        ] {
            assert_eq!(parse(text), Some(bytes), "{text}");
        }
    }
}
