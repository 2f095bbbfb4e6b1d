//! Tests the rates and the problems (stalled checkpoints, restart loops, growing lag) that are derived from a Flink
//! job's metrics. A *reading* is one poll of those metrics.

use std::ops::RangeInclusive;

use records::progress::{CheckpointReading, Judge, Meter, Reading, Totals, VertexReading};
use records::record::ProblemKind::{self, GrowingLag, Restarts, StalledCheckpoints};
use records::record::root_cause;

/// The shares of its time for which a vertex is busy and backpressured.
#[derive(Clone, Copy)]
struct Load {
    busy: f64,
    backpressured: f64,
}

/// Returns a vertex whose two subtasks have run for `seconds`, at 100 records a second.
fn vertex(id: &str, inputs: &[&str], seconds: f64, Load { busy, backpressured }: Load) -> VertexReading {
    let records = Some(seconds * 100.0);
    // Flink sums the times of the subtasks, so each second adds 2000 ms.
    let ms = |share: f64| Some(seconds * 2000.0 * share);
    VertexReading {
        id: id.into(),
        inputs: inputs.iter().map(ToString::to_string).collect(),
        state: "RUNNING".into(),
        running_subtasks: 2,
        records_read: records,
        records_written: records,
        source_records: if inputs.is_empty() { records } else { None },
        sink_records: if id == "sink" { records } else { None },
        busy_ms: ms(busy),
        backpressured_ms: ms(backpressured),
        idle_ms: ms(1.0 - busy - backpressured),
        ..VertexReading::default()
    }
}

/// The time of a reading, and the seconds of running that its counters cover.
struct At {
    now_s: u64,
    run_s: f64,
}

/// Returns the reading of a source, a map and a sink.
fn pipeline(At { now_s, run_s }: At, shares: [Load; 3]) -> Reading {
    let vertices = vec![
        vertex("source", &[], run_s, shares[0]),
        vertex("map", &["source"], run_s, shares[1]),
        vertex("sink", &["map"], run_s, shares[2]),
    ];
    Reading { now_ms: now_s * 1000, vertices, restarts: Some(0), ..Reading::default() }
}

const IDLE: [Load; 3] = [Load { busy: 0.1, backpressured: 0.0 }; 3];

#[test]
fn rates_are_exact_although_flink_reports_stale_counters() {
    let mut meter = Meter::default();
    // One reading gives no rate. The last argument of `measure` is only the sample's timestamp.
    assert_eq!(
        meter.measure(&pipeline(At { now_s: 100, run_s: 5.0 }, IDLE), 0).totals.records_in_per_second,
        None
    );
    // The readings are 10 s apart, but their counters advance irregularly.
    for (now_s, run_s) in [(110, 7.0), (120, 25.0), (130, 25.0), (140, 44.0)] {
        let sample = meter.measure(&pipeline(At { now_s, run_s }, IDLE), 0);
        for operator in &sample.operators {
            assert_eq!([operator.records_in_per_second, operator.records_out_per_second], [Some(100.0); 2]);
        }
        let totals = sample.totals;
        assert_eq!(totals.records_in_per_second, Some(100.0), "at {now_s}");
        assert_eq!(totals.records_out_per_second, Some(100.0), "at {now_s}");
        assert_eq!(totals.busy, Some(0.1), "at {now_s}");
    }
}

#[test]
fn a_restart_or_a_missing_task_manager_gives_no_rate_instead_of_a_wrong_one() {
    let mut incomplete = pipeline(At { now_s: 110, run_s: 60.0 }, IDLE);
    incomplete.vertices[0].records_read = None;
    let restarted = Reading { restarts: Some(1), ..pipeline(At { now_s: 110, run_s: 51.0 }, IDLE) };
    // After a reading with 50 s of running: the counters have gone back, a counter is missing, or Flink reports a
    // restart.
    for next in [pipeline(At { now_s: 110, run_s: 2.0 }, IDLE), incomplete, restarted] {
        let mut meter = Meter::default();
        meter.measure(&pipeline(At { now_s: 100, run_s: 50.0 }, IDLE), 0);
        assert_eq!(meter.measure(&next, 0).totals.records_in_per_second, None);
    }
}

#[test]
fn the_bottleneck_is_the_vertex_that_holds_up_the_others() {
    for (shares, expected) in [
        (IDLE, None),
        (
            [
                Load { busy: 0.1, backpressured: 0.9 },
                Load { busy: 0.4, backpressured: 0.6 },
                Load { busy: 1.0, backpressured: 0.0 },
            ],
            Some("sink"),
        ),
        // One hot key: half of the map's subtasks are idle, and the sink is busier.
        (
            [
                Load { busy: 0.1, backpressured: 0.9 },
                Load { busy: 0.5, backpressured: 0.0 },
                Load { busy: 0.6, backpressured: 0.0 },
            ],
            Some("map"),
        ),
        (
            [
                Load { busy: 0.95, backpressured: 0.0 },
                Load { busy: 0.2, backpressured: 0.0 },
                Load { busy: 0.1, backpressured: 0.0 },
            ],
            Some("source"),
        ),
    ] {
        let mut meter = Meter::default();
        meter.measure(&pipeline(At { now_s: 100, run_s: 50.0 }, shares), 0);
        let sample = meter.measure(&pipeline(At { now_s: 110, run_s: 60.0 }, shares), 0);
        let found = sample.operators.iter().find(|operator| operator.is_bottleneck);
        assert_eq!(found.map(|operator| operator.id.as_str()), expected);
    }
}

/// Samples a job every 10 seconds for an hour, and returns the seconds during which it has the problem. `job` edits the
/// healthy reading of each second.
fn problem_period(
    kind: ProblemKind,
    job: impl Fn(u64, &mut Reading, &mut Totals),
) -> Option<RangeInclusive<u64>> {
    let mut judge = Judge::default();
    let mut has_problem = |second: &u64| {
        let checkpoints = CheckpointReading {
            interval_ms: 1000,
            timeout_ms: 600_000,
            latest_id: Some(second + 1),
            completed_at_ms: Some(0),
            ..CheckpointReading::default()
        };
        let (mut reading, mut totals) =
            (Reading { is_running: true, checkpoints, ..Reading::default() }, Totals::default());
        totals.records_in_per_second = Some(100.0);
        job(*second, &mut reading, &mut totals);
        judge.observe(&reading, &totals, None, second * 1000).iter().any(|(found, _)| *found == kind)
    };
    let seconds: Vec<u64> = (0..3600).step_by(10).filter(&mut has_problem).collect();
    assert!(seconds.windows(2).all(|pair| pair[1] - pair[0] == 10), "the problem flaps: {seconds:?}");
    Some(*seconds.first()?..=*seconds.last()?)
}

#[test]
fn checkpoints_that_wait_for_the_store_are_not_stalled() {
    let checkpoints = CheckpointReading {
        interval_ms: 1000,
        timeout_ms: 600_000,
        latest_id: Some(1),
        completed_at_ms: Some(0),
        ..CheckpointReading::default()
    };
    let reading = Reading { is_running: true, checkpoints, ..Reading::default() };
    let mut judge = Judge::default();
    // No new checkpoint ever completes. The store is down for 600 s, and the stall timeout of 60 s starts only afterwards.
    let first_stalled = (0..1200).step_by(10).find(|second| {
        if *second <= 600 {
            judge.excuse_outage(second * 1000);
        }
        !judge.observe(&reading, &Totals::default(), Some(60_000), second * 1000).is_empty()
    });
    assert!(matches!(first_stalled, Some(660..=670)), "{first_stalled:?}");
}

#[test]
fn checkpoints_are_stalled_after_three_missed_checkpoint_cycles() {
    // No checkpoint completes from second 100 to 460. That is a stall after three cycles, but at the earliest after 30 s.
    // A cycle is the interval, or the longest checkpoint plus the minimum pause if that is longer.
    let outage = |change: fn(&mut CheckpointReading)| {
        problem_period(StalledCheckpoints, |second, reading, _| {
            if (100..460).contains(&second) {
                reading.checkpoints.latest_id = Some(101);
            }
            change(&mut reading.checkpoints);
        })
    };
    assert_eq!(outage(|_| {}), Some(140..=450));
    assert_eq!(outage(|checkpoints| checkpoints.interval_ms = 60_000), Some(290..=450));
    assert_eq!(
        outage(|checkpoints| {
            checkpoints.longest_ms = 70_000;
            checkpoints.min_pause_ms = 60_000;
        }),
        None
    );
    assert_eq!(outage(|checkpoints| checkpoints.is_taking_savepoint = true), None);
    // An interval of 0 means that checkpointing is disabled.
    assert_eq!(outage(|checkpoints| checkpoints.interval_ms = 0), None);
    // If Flink may pause checkpoints during a backlog, only a checkpoint that hangs or fails is a stall.
    assert_eq!(outage(|checkpoints| checkpoints.pauses_in_backlog = true), None);
    let hanging = outage(|checkpoints| {
        checkpoints.pauses_in_backlog = true;
        checkpoints.in_progress = Some(102);
    });
    assert_eq!(hanging, Some(140..=450));
}

#[test]
fn a_restore_and_the_first_checkpoint_may_take_long() {
    // The restore takes 1000 s, and the first checkpoint another 500 s.
    let stall_period = |has_failed: bool| {
        problem_period(StalledCheckpoints, |second, reading, _| {
            reading.is_running = second >= 1000;
            if second < 1500 {
                let checkpoints = &mut reading.checkpoints;
                checkpoints.latest_id = None;
                checkpoints.completed_at_ms = None;
                checkpoints.in_progress = reading.is_running.then_some(1);
                // Flink counts the triggers that it skips during the restore as failures, without a message.
                checkpoints.failed = Some(25);
                checkpoints.failure = has_failed.then(|| "Checkpoint expired".to_owned());
            }
        })
    };
    // The first checkpoint gets Flink's whole timeout of 600 s. After a failure, the usual 30 s apply.
    let [while_in_progress, after_a_failure] = [false, true].map(stall_period);
    assert_eq!(while_in_progress, None);
    assert_eq!(after_a_failure, Some(1040..=1490));
}

#[test]
fn three_failures_in_close_succession_are_a_restart_loop() {
    // Fails the job every `every` seconds, until the second `until`.
    let failures = |every: u64, until: u64| {
        problem_period(Restarts, |second, reading, _| {
            reading.new_failures = (second % every == 0 && second <= until).into()
        })
    };
    // A loop is three failures within 15 minutes. It ends after a quiet time as long as the span of the last three
    // failures, but at least 60 s.
    assert_eq!(failures(10, 10), None);
    assert_eq!(failures(10, 300), Some(20..=350));
    assert_eq!(failures(300, 1500), Some(600..=2090));
    assert_eq!(failures(600, 3600), None);
}

#[test]
fn only_a_large_lag_that_keeps_growing_is_a_problem() {
    let lag = |of: fn(u64) -> u64| {
        problem_period(GrowingLag, |second, _, totals| totals.lag_records = Some(of(second)))
    };
    // It grows for 20 minutes, and shrinks as fast.
    let period = lag(|second| 50 * second.min(2400_u64.saturating_sub(second))).unwrap();
    assert_eq!(*period.start(), 180, "the lag is judged over three minutes");
    assert!((1200..1400).contains(period.end()), "{period:?}");
    assert_eq!(lag(|second| 1_000_000 - 100 * second), None, "the job is catching up");
    assert_eq!(lag(|second| second), None, "the lag is less than a minute of work");
    assert_eq!(lag(|second| 50_000 + second % 50 * 1000), None, "the input comes in bursts");
}

#[test]
fn a_job_that_reads_nothing_is_stuck_unless_it_is_idle() {
    // The job reads nothing from second 100 to 1000.
    let silent = |Load { busy, backpressured }| {
        problem_period(GrowingLag, |second, _, totals| {
            if (100..1000).contains(&second) {
                totals.records_in_per_second = Some(0.0);
                totals.backpressured = Some(backpressured);
                totals.busy = Some(busy);
            }
        })
    };
    // The job is reported after three minutes, and only if it is busy or backpressured meanwhile.
    assert_eq!(silent(Load { busy: 0.0, backpressured: 0.0 }), None);
    assert_eq!(silent(Load { busy: 0.0, backpressured: 1.0 }), Some(280..=990));
    assert_eq!(silent(Load { busy: 1.0, backpressured: 0.0 }), Some(280..=990));
}

#[test]
fn the_root_cause_is_one_line() {
    for (failure, expected) in [
        (
            "a.Outer: x\nCaused by: a.Middle\n\tat a.B.c\nCaused by: a.Root: y\nsecond line of its message",
            "a.Root: y",
        ),
        ("a.Root: y\n  reported as a.Outer", "a.Root: y"),
        (
            "starting\nException in thread \"main\" a.Root\n\tat a.B.c\n",
            "Exception in thread \"main\" a.Root",
        ),
        ("a.Handled\nCaused by: a.Earlier\n\tat a.B.c\nerror: no input\n", "error: no input"),
        ("", ""),
    ] {
        assert_eq!(root_cause(failure), expected);
    }
}
