//! Sizes a JVM's heap by the node's memory limit, as the JVM would on a host with that much memory.
//!
//! Without a control group it would go by the host's memory, and outgrow the limit with garbage. `-Xmx` is the only flag
//! for this that every JVM has.

/// HotSpot's defaults: the heap's share of the memory in percent, and its larger share while it is below `SMALL_HEAP`.
const SHARE: f64 = 25.0;
const SMALL_SHARE: f64 = 50.0;
const SMALL_HEAP: u64 = 125 << 20;

/// Returns the `-Xmx` option for this limit, unless the job's own `options` set the heap's size.
pub(super) fn max_heap_option(limit: u64, options: &[String]) -> Option<String> {
    let value = |names: &[&str]| {
        options.iter().rev().find_map(|option| names.iter().find_map(|name| option.strip_prefix(name)))
    };
    if value(&["-Xmx", "-XX:MaxHeapSize=", "-XX:MaxRAM="]).is_some() {
        return None;
    }
    let share = |name, default: f64| {
        let percent = value(&[name]).and_then(|text| text.parse().ok()).unwrap_or(default);
        (limit as f64 * percent / 100.0) as u64
    };
    let small = share("-XX:MinRAMPercentage=", SMALL_SHARE).min(SMALL_HEAP);
    // A JVM does not start with an initial heap above the maximum.
    let initial = value(&["-Xms", "-XX:InitialHeapSize=", "-XX:MinHeapSize="]).and_then(bytes).unwrap_or(0);
    let heap = share("-XX:MaxRAMPercentage=", SHARE).max(small).max(initial);
    Some(format!("-Xmx{}m", heap.div_ceil(1 << 20)))
}

/// Parses a size in the JVM's notation, such as `512m`.
fn bytes(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let power =
        ["", "k", "m", "g", "t"].iter().position(|unit| text[number.len()..].eq_ignore_ascii_case(unit))?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heap_follows_the_limit_unless_the_job_sizes_it() {
        for (limit_mib, options, expected) in [
            (1024, "", Some("-Xmx256m")),
            (400, "", Some("-Xmx125m")),
            (100, "", Some("-Xmx50m")),
            (1024, "-XX:MaxRAMPercentage=10 -XX:MaxRAMPercentage=75.0", Some("-Xmx768m")),
            (4096, "-Xms2G", Some("-Xmx2048m")),
            (1024, "-Da=b -Xmx900m", None),
        ] {
            let options: Vec<String> = options.split(' ').map(Into::into).collect();
            assert_eq!(max_heap_option(limit_mib << 20, &options).as_deref(), expected, "{options:?}");
        }
    }
}
