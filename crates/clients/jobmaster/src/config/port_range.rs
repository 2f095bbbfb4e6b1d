//! Parses `engine.flink.listen-range`.

use std::ops::RangeInclusive;

use server_runtime::ConfigError;

/// Enough for 16 processes.
const MIN_PORTS: usize = 64;
/// Jobs have no right to bind a lower one.
const LOWEST_PORT: u16 = 1024;

/// Returns `None` for an empty text, with which the kernel chooses the ports.
pub(crate) fn parse(text: &str) -> Result<Option<RangeInclusive<u16>>, ConfigError> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    let port = |text: &str| text.trim().parse::<u16>().ok();
    match text.split_once('-').and_then(|(first, last)| Some(port(first)?..=port(last)?)) {
        Some(range) if *range.start() >= LOWEST_PORT && range.len() >= MIN_PORTS => Ok(Some(range)),
        _ => Err(ConfigError::invalid(
            "engine.flink.listen-range",
            format!(
                "expected a range of at least {MIN_PORTS} ports from {LOWEST_PORT} up, such as 20000-20999, found {text:?}"
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_that_cannot_work_is_rejected() {
        assert_eq!(parse(" 65472 - 65535 ").unwrap(), Some(65472..=65535));
        for text in
            ["20000", "20000-20062", "21000-20000", "0-65535", "20000-70000", "20000-20999,22000-22999"]
        {
            assert!(parse(text).unwrap_err().to_string().contains("such as 20000-20999"), "{text}");
        }
    }
}
