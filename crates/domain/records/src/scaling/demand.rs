//! Computes how much faster than now each vertex has to run.
//!
//! Every value is a multiple of the vertex's measured rate. A vertex inherits the mean of its inputs' values, weighted by
//! their records. So nothing is divided by the rate of a vertex that gets few records.

use super::load::{Load, SourceLoad};
use crate::progress::VertexReading;
use crate::record::Autoscale;

/// From this busy time, a subtask may be what limits the job.
pub(super) const SATURATED: f64 = 0.8;
/// The assumed pause of a rescale, in which the lag grows.
const PAUSE_SECONDS: f64 = 30.0;
/// One step assumes no more than this, because a job that hardly moves says little about its capacity.
const MAX_SPEEDUP: f64 = 10.0;
/// The assumed demand if the lag is unknown, while a subtask is busy all the time.
const GUESSED_SPEEDUP: f64 = 1.5;
pub(super) const ALWAYS_BUSY: f64 = 0.95;

#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    /// To keep up with the input, by the lower and by the higher of its rates in the window.
    pub certain: f64,
    pub likely: f64,
    /// To work off the lag within `catch-up` without a rescale.
    pub in_time: f64,
    /// To work it off after a rescale in half that time. The other half is for noticing it and for the TaskManagers' start.
    pub with_margin: f64,
}

impl Demand {
    fn uniform(value: f64) -> Self {
        Self::from([value; 4])
    }

    fn values(self) -> [f64; 4] {
        [self.certain, self.likely, self.in_time, self.with_margin]
    }

    /// `busiest` is the highest busy time of the subtasks that get the source's records.
    fn of_source(source: SourceLoad, busiest: f64, policy: &Autoscale) -> Self {
        let rate = source.read[0];
        if rate <= 0.0 {
            return Self::uniform(1.0);
        }
        let (arrived, lag) = match source.lag {
            None if busiest >= ALWAYS_BUSY => return Self::uniform(GUESSED_SPEEDUP),
            Some(lag) if busiest >= SATURATED => (source.arrived, lag),
            // Nothing shows that more subtasks would help against this lag.
            _ => ([0, 1].map(|part| source.arrived[part].min(source.read[part])), 0.0),
        };
        let (certain, likely) = (arrived[0].min(arrived[1]), arrived[0].max(arrived[1]));
        let catch_up = policy.catch_up.millis() as f64 / 1000.0;
        let after_pause = if lag > 0.0 { lag + likely * PAUSE_SECONDS } else { 0.0 };
        let rates = [certain, likely, certain + lag / catch_up, likely + after_pause / (catch_up / 2.0)];
        Self::from(rates.map(|needed| (needed / rate).min(MAX_SPEEDUP)))
    }
}

impl From<[f64; 4]> for Demand {
    fn from([certain, likely, in_time, with_margin]: [f64; 4]) -> Self {
        Self { certain, likely, in_time, with_margin }
    }
}

/// Returns the demand on each vertex. `reachable` is how much faster each can become, and no source is asked for more than
/// the vertices behind it can take.
pub(super) fn demands(
    vertices: &[VertexReading],
    loads: &[Load],
    reachable: &[f64],
    policy: &Autoscale,
) -> Vec<Demand> {
    let position = |id: &String| vertices.iter().position(|vertex| vertex.id == *id);
    let inputs: Vec<Vec<usize>> =
        vertices.iter().map(|vertex| vertex.inputs.iter().filter_map(position).collect()).collect();
    let mut busiest: Vec<f64> = loads.iter().map(|load| load.busiest.unwrap_or(0.0)).collect();
    let mut reachable = reachable.to_vec();
    for (at, inputs) in inputs.iter().enumerate().rev() {
        for &input in inputs {
            busiest[input] = busiest[input].max(busiest[at]);
            reachable[input] = reachable[input].min(reachable[at]);
        }
    }
    let mut demands: Vec<Demand> = Vec::new();
    for (at, load) in loads.iter().enumerate() {
        if load.is_firing {
            // Its sources have stood still, and their lag with them.
            // It is idle until its next window even if it is overloaded, so the guess applies to less busy time.
            let guess = |from: f64| if load.busiest >= Some(from) { GUESSED_SPEEDUP } else { 1.0 };
            demands.push(Demand { likely: guess(SATURATED), ..Demand::uniform(guess(ALWAYS_BUSY)) });
            continue;
        }
        let own = load.source.map(|source| {
            let values = Demand::of_source(source, busiest[at], policy).values();
            (source.read[0], values.map(|value| value.min(reachable[at].max(1.0))))
        });
        let inherited = |input: &usize| Some((loads[*input].written, demands.get(*input)?.values()));
        let parts: Vec<_> = inputs[at].iter().filter_map(inherited).chain(own).collect();
        let total: f64 = parts.iter().map(|(weight, _)| weight).sum();
        let mean =
            |kind: usize| parts.iter().map(|(weight, values)| weight * values[kind]).sum::<f64>() / total;
        demands.push(if total > 0.0 { Demand::from([0, 1, 2, 3].map(mean)) } else { Demand::uniform(1.0) });
    }
    demands
}
