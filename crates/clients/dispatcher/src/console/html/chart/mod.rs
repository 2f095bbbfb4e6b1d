//! Draws charts over time. Horizontal positions are percentages, so the text keeps its size at any width.

pub(in crate::console) mod lines;
pub(in crate::console) mod runs;

/// Returns the top of a scale: a round, even number.
fn round_up(highest: u64) -> u64 {
    let magnitude = 10_u64.pow(highest.max(1).ilog10());
    let tops = [2, 4, 6, 10].map(|step| magnitude.saturating_mul(step));
    tops.into_iter().find(|top| *top >= highest).unwrap_or(highest)
}
