//! Finds what limits a job that lags although none of its vertices is always busy.
//!
//! Sources such as Kafka's fetch in another thread, and Flink reports the wait for that as idle time. And vertices can take
//! turns: while a window fires, its inputs wait. A *suspect* is a vertex that may limit the job in one of these ways. It
//! counts as always busy, and its first growth is a trial.

use super::autoscaler::Conditions;
use super::demand::{ALWAYS_BUSY, SATURATED};
use super::graph::pipelines;
use super::load::{Load, SourceLoad};
use crate::progress::VertexReading;

/// From this share of the time, backpressure is a cause of a source's lag.
const BACKPRESSURED: f64 = 0.1;
/// A lag of fewer seconds of input may stay, unless a shrink has caused it.
const TOLERATED_LAG_SECONDS: f64 = 60.0;

/// Marks the suspects. `has_shrunk` is true until a job has caught up after a shrink.
pub(super) fn mark_suspects(
    vertices: &[VertexReading],
    loads: &mut [Load],
    conditions: Conditions<'_>,
    has_shrunk: bool,
) {
    let pipelines = pipelines(vertices);
    let always_busy = loads.iter().zip(&pipelines).filter(|(load, _)| load.busiest >= Some(ALWAYS_BUSY));
    let explained: Vec<usize> = always_busy.map(|(_, pipeline)| *pipeline).collect();
    let catch_up = conditions.policy.catch_up.millis() as f64 / 1000.0;
    let stays_behind = |source: SourceLoad| {
        let is_tolerated = !has_shrunk && source.lag < Some(TOLERATED_LAG_SECONDS * source.read[0]);
        let worked_off = (source.read[0] - source.arrived[0]) * catch_up;
        source.has_lagged_throughout && !is_tolerated && source.lag > Some(worked_off)
    };
    let lagging = |load: &Load| {
        load.source.filter(|source| source.read[1] > 0.0 && (source.falls_behind() || stays_behind(*source)))
    };
    let is_its_own_limit = |load: &Load| lagging(load).is_some() && load.backpressured < BACKPRESSURED;
    let is_limited_by_source = loads.iter().any(is_its_own_limit);
    // Otherwise a vertex may just have become always busy.
    let has_lasted =
        explained.is_empty() && loads.iter().filter_map(lagging).any(|source| source.has_lagged_throughout);
    // A source that lags uses all the time in which it is not held up.
    let turn = |load: &Load| match lagging(load) {
        Some(_) => 1.0 - load.backpressured,
        None => load.busiest.unwrap_or(0.0),
    };
    let longest = loads.iter().map(turn).fold(BACKPRESSURED, f64::max);
    let is_stuck = |vertex: &VertexReading| {
        conditions.baselines.get(&vertex.id).is_some_and(|baseline| baseline.has_helped == Some(false))
    };
    let has_stuck_vertex = vertices.iter().any(is_stuck);
    for (at, load) in loads.iter_mut().enumerate().filter(|(_, load)| load.busiest.is_some()) {
        // Beside a vertex that gets no faster, shorter turns of the others gain less and less.
        let is_candidate = !has_stuck_vertex || is_stuck(&vertices[at]);
        let is_suspect = match is_limited_by_source {
            true => is_its_own_limit(load) && load.busiest < Some(SATURATED),
            false => has_lasted && is_candidate && turn(load) >= longest / 2.0,
        };
        if is_suspect && !explained.contains(&pipelines[at]) {
            load.turn = Some(turn(load));
            load.busiest = Some(1.0);
            load.mean_busy = 1.0;
        }
    }
}
