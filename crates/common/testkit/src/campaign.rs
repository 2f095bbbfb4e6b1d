//! Sizes long test campaigns: small in plain `cargo test`, full in `.ci/run --full` and `cargo xtask check`. `ROUNDS` and `SEED` override
//! a campaign's length and seed.

use std::str::FromStr;

/// Set to `full` to run campaigns at their full size.
const SIZE: &str = "METASTORE_CAMPAIGNS";
/// The filter with which CI selects campaigns.
const PREFIX: &str = "campaign_";

/// Returns `quick`, or `full` if `METASTORE_CAMPAIGNS=full`.
///
/// Panics unless the calling test's name starts with `campaign_`, because CI would never run it at its full size.
pub fn campaign_size<T>(quick: T, full: T) -> T {
    let thread = std::thread::current();
    // The test harness names each thread after its test.
    let test = thread.name().unwrap_or_default().rsplit("::").next().unwrap_or_default();
    assert!(test == "main" || test.starts_with(PREFIX), "the name of {test:?} must start with {PREFIX}");
    match std::env::var(SIZE).unwrap_or_default().as_str() {
        "" => quick,
        "full" => full,
        other => panic!("{SIZE} is {other:?}: set it to full, or unset it"),
    }
}

/// Returns the number of rounds, seeds or faults that a test should run: `ROUNDS` if it is set, and otherwise `default`.
pub fn rounds<T: FromStr>(default: T) -> T {
    number("ROUNDS").unwrap_or(default)
}

/// Returns the seed to repeat, if `SEED` is set.
pub fn seed() -> Option<u64> {
    number("SEED")
}

fn number<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}: set it to a number, or unset it")))
}
