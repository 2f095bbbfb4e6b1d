//! Replays the metrics that were recorded from real jobs on Flink 2.3, and compares the model with them.
//!
//! `system-tests/systest/benchmarks/autoscaling_recordings.py` writes the recordings.
//! Each job can process 40 records a second.

use std::collections::{BTreeMap, BTreeSet};

use records::progress::{Judge, Meter, Reading};
use records::scaling::{Autoscaler, Conditions, Outcome, slots};

use super::model::{Operator, Stream, Work};

/// The names of the recordings in `testdata/readings`. A name says what limits the job: a broker's quota, asynchronous
/// lookups, timers, windows or the sink's database. `bounded` also has inputs that end. `model` describes each job.
const KINDS: [&str; 6] = ["quota", "lookups", "timers", "windows", "sink", "bounded"];

/// Returns the readings of a recorded job, each with the name of its phase.
fn recording(kind: &str) -> Vec<(String, Reading)> {
    let path = format!("{}/testdata/readings/{kind}.jsonl", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(path).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Replays a recording through the autoscaler, and returns its outcomes during one phase.
fn replay(kind: &str, phase: &str) -> Vec<Outcome> {
    let (policy, fixed, baselines) = (&model(kind).policy, &BTreeSet::new(), &BTreeMap::new());
    let (mut autoscaler, mut outcomes) = (Autoscaler::default(), Vec::new());
    for (during, reading) in recording(kind) {
        let outcome = autoscaler
            .observe(&reading, Conditions { policy, fixed, baselines, slots_per_step: 1, now_ms: 0 });
        if during == phase {
            outcomes.extend(outcome);
        }
    }
    assert!(outcomes.len() >= 5, "{kind} {phase}");
    outcomes
}

/// Returns the model of a recorded job. Each operator's id is the start of a vertex's name.
fn model(kind: &str) -> Stream {
    let operator = |id, inputs: &[usize], capacity, work| Operator {
        parallelism: 2,
        work,
        ..Operator::new(id, inputs, capacity)
    };
    let source = operator("Source", &[], 1000.0, Work::Fetches);
    let bounded = |operator| Operator { sharing_group: 1, ..operator };
    let operators = match kind {
        "quota" => {
            vec![Operator { capacity: 20.0, ..source }, operator("enrich", &[0], 1000.0, Work::InTask)]
        }
        "lookups" => vec![source, operator("enrich", &[0], 20.0, Work::Requests)],
        "timers" => vec![source, operator("enrich", &[0], 20.0, Work::Timers)],
        "windows" => vec![source, operator("Window", &[0], 20.0, Work::Windows(10))],
        "sink" => vec![source, operator("enrich", &[0], 20.0, Work::InTask)],
        "bounded" => vec![
            source,
            bounded(operator("Source: ended", &[], 1000.0, Work::Ended)),
            bounded(operator("drained", &[1], 1000.0, Work::InTask)),
            bounded(operator("Source: uneven", &[], 1000.0, Work::OneSplit)),
        ],
        _ => panic!("unknown recording {kind}"),
    };
    Stream::new(operators, 0.0)
}

/// Returns a vertex's shares of busy and of backpressured time, and the growth of its lag as a share of 40 records a second.
fn shares(readings: &[Reading], name: &str) -> [f64; 3] {
    // The first readings of a phase show how the buffers fill.
    let [before, after] = [&readings[readings.len() / 3], readings.last().unwrap()].map(|reading| {
        let vertex = reading.vertices.iter().find(|vertex| vertex.name.starts_with(name)).unwrap();
        let [busy, idle, backpressured] =
            [vertex.busy_ms, vertex.idle_ms, vertex.backpressured_ms].map(Option::unwrap);
        // At 20 records a second for each subtask, a record is 50 ms of work.
        let lag_ms = vertex.lag_records.unwrap_or(0) as f64 * 50.0;
        ([busy, backpressured, lag_ms], busy + idle + backpressured)
    });
    let ((counters_before, total_ms_before), (counters_after, total_ms_after)) = (before, after);
    std::array::from_fn(|at| (counters_after[at] - counters_before[at]) / (total_ms_after - total_ms_before))
}

#[test]
fn the_model_reports_what_flink_does() {
    for kind in KINDS {
        let mut stream = model(kind);
        for lines in recording(kind).chunk_by(|(one, _), (other, _)| one == other) {
            let (phase, _) = &lines[0];
            // Set the input rate of the phase. Only `sink` has the phases `limited` and `down`, in which its database
            // limits operator 1.
            (stream.rate, stream.operators[1].shared_limit) = match phase.as_str() {
                "healthy" => (20.0, f64::INFINITY),
                "overloaded" => (60.0, f64::INFINITY),
                "limited" => (30.0, 20.0),
                // The phase `down`.
                _ => (30.0, 0.0),
            };
            let real: Vec<_> = lines.iter().map(|(_, reading)| reading.clone()).collect();
            let modelled: Vec<_> = lines.iter().map(|_| stream.advance()).collect();
            for Operator { id, .. } in &stream.operators {
                let (real, modelled) = (shares(&real, id), shares(&modelled, id));
                // The lag, which is the third share, is not compared for windows: it stands still while one fires.
                let compared = if kind == "windows" { 2 } else { 3 };
                let is_close = real[..compared]
                    .iter()
                    .zip(modelled)
                    .all(|(real, modelled)| (real - modelled).abs() < 0.15);
                assert!(is_close, "{id} of {kind}, {phase}: Flink has {real:.2?}, the model {modelled:.2?}");
            }
            // The model must also need as many slots as the real job.
            let slots_of = |reading: &Reading| {
                slots(
                    &reading.vertices,
                    &Vec::from_iter(reading.vertices.iter().map(|vertex| vertex.parallelism)),
                )
            };
            assert_eq!(slots_of(&real[0]), slots_of(&modelled[0]), "{kind}");
        }
    }
}

#[test]
fn a_healthy_job_gets_no_problem_and_does_not_grow() {
    for kind in KINDS {
        for Outcome { proposal, limit, .. } in replay(kind, "healthy") {
            assert_eq!(proposal.map(|proposal| proposal.reason()), None, "{kind}");
            assert_eq!(limit, None, "{kind}");
        }
        let (mut meter, mut judge) = (Meter::default(), Judge::default());
        for (_, reading) in recording(kind).iter().filter(|(phase, _)| phase == "healthy") {
            assert_eq!(
                judge.observe(reading, &meter.measure(reading, 0).totals, None, reading.now_ms),
                [],
                "{kind}"
            );
        }
    }
}

#[test]
fn an_overloaded_job_grows_where_it_is_limited() {
    // `limited` is the index of the operator that is too slow.
    for (kind, limited) in [("quota", 0), ("lookups", 1), ("timers", 1), ("windows", 1)] {
        let proposal =
            replay(kind, "overloaded").into_iter().find_map(|outcome| outcome.proposal).expect(kind);
        // 60 records a second need 3 subtasks, and 5 for the target utilization.
        let is_right = proposal.changes().count() == 1 && (3..=6).contains(&proposal.parallelism[limited]);
        assert!(is_right, "{kind}: {}", proposal.reason());
    }
}

#[test]
fn a_sink_that_is_down_is_reported_as_blocked() {
    let outcomes = replay("sink", "down");
    // The sink was too slow before it went down, so the first outcomes may still propose growth.
    assert!(outcomes[2..].iter().all(|outcome| outcome.proposal.is_none()));
    assert!(outcomes[4..].iter().all(|outcome| outcome.limit.as_ref().unwrap().contains("is blocked")));
}
