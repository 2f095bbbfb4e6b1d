//! Tests the rates and the problems (stalled checkpoints, restart loops, growing lag) that are derived from a Flink
//! job's metrics. A *reading* is one poll of those metrics.

use records::progress::{CheckpointReading, Judge, Meter, Reading, Totals, VertexReading};
use records::record::ProblemKind::{self, GrowingLag, Restarts, StalledCheckpoints};
use records::record::root_cause;

/// Returns a vertex whose two subtasks have run for `seconds`, at 100 records a second, with these shares of busy and
/// backpressured time.
fn vertex(id: &str, inputs: &[&str], seconds: f64, (busy, backpressured): (f64, f64)) -> VertexReading {
    let (records, ms) = (Some(seconds * 100.0), |share: f64| Some(seconds * 2000.0 * share));
    VertexReading {
        id: id.into(),
        inputs: inputs.iter().map(ToString::to_string).collect(),
        state: "RUNNING".into(),
        running_subtasks: 2,
        records_read: records,
        records_written: records,
        source_records: records.filter(|_| inputs.is_empty()),
        sink_records: records.filter(|_| id == "sink"),
        busy_ms: ms(busy),
        backpressured_ms: ms(backpressured),
        idle_ms: ms(1.0 - busy - backpressured),
        ..VertexReading::default()
    }
}

/// Returns the reading of a source, a map and a sink at the time `now_s`, with counters that cover `run_s` seconds.
fn pipeline(now_s: u64, run_s: f64, shares: [(f64, f64); 3]) -> Reading {
    let vertices = vec![
        vertex("source", &[], run_s, shares[0]),
        vertex("map", &["source"], run_s, shares[1]),
        vertex("sink", &["map"], run_s, shares[2]),
    ];
    Reading { now_ms: now_s * 1000, vertices, restarts: Some(0), ..Reading::default() }
}

const IDLE: [(f64, f64); 3] = [(0.1, 0.0); 3];

#[test]
fn rates_are_exact_although_flink_reports_stale_counters() {
    let mut meter = Meter::default();
    assert_eq!(meter.measure(&pipeline(100, 5.0, IDLE), 0).totals.records_in_per_second, None);
    for (now_s, run_s) in [(110, 7.0), (120, 25.0), (130, 25.0), (140, 44.0)] {
        let sample = meter.measure(&pipeline(now_s, run_s, IDLE), 0);
        for operator in &sample.operators {
            assert_eq!([operator.records_in_per_second, operator.records_out_per_second], [Some(100.0); 2]);
        }
        let totals = sample.totals;
        let found = [totals.records_in_per_second, totals.records_out_per_second, totals.busy];
        assert_eq!(found, [Some(100.0), Some(100.0), Some(0.1)], "at {now_s}");
    }
}

#[test]
fn a_restart_or_a_missing_task_manager_gives_no_rate_instead_of_a_wrong_one() {
    let mut incomplete = pipeline(110, 60.0, IDLE);
    incomplete.vertices[0].records_read = None;
    let restarted = Reading { restarts: Some(1), ..pipeline(110, 51.0, IDLE) };
    for next in [pipeline(110, 2.0, IDLE), incomplete, restarted] {
        let mut meter = Meter::default();
        meter.measure(&pipeline(100, 50.0, IDLE), 0);
        assert_eq!(meter.measure(&next, 0).totals.records_in_per_second, None);
    }
}

#[test]
fn the_bottleneck_is_the_vertex_that_holds_up_the_others() {
    for (shares, expected) in [
        (IDLE, None),
        ([(0.1, 0.9), (0.4, 0.6), (1.0, 0.0)], Some("sink")),
        // One hot key: half of the map's subtasks are idle, and the sink is busier.
        ([(0.1, 0.9), (0.5, 0.0), (0.6, 0.0)], Some("map")),
        ([(0.95, 0.0), (0.2, 0.0), (0.1, 0.0)], Some("source")),
    ] {
        let mut meter = Meter::default();
        meter.measure(&pipeline(100, 50.0, shares), 0);
        let sample = meter.measure(&pipeline(110, 60.0, shares), 0);
        let found = sample.operators.iter().find(|operator| operator.is_bottleneck);
        assert_eq!(found.map(|operator| operator.id.as_str()), expected);
    }
}

/// Samples a job every 10 seconds for an hour, and returns the first and the last second at which it has the problem.
fn problem_period(kind: ProblemKind, job: impl Fn(u64, &mut Reading, &mut Totals)) -> Option<(u64, u64)> {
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
    seconds.first().copied().zip(seconds.last().copied())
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
    let outage = |change: fn(&mut CheckpointReading)| {
        problem_period(StalledCheckpoints, |second, reading, _| {
            if (100..460).contains(&second) {
                reading.checkpoints.latest_id = Some(101);
            }
            change(&mut reading.checkpoints);
        })
    };
    assert_eq!(outage(|_| {}), Some((140, 450)));
    assert_eq!(outage(|checkpoints| checkpoints.interval_ms = 60_000), Some((290, 450)));
    assert_eq!(
        outage(|checkpoints| (checkpoints.longest_ms, checkpoints.min_pause_ms) = (70_000, 60_000)),
        None
    );
    assert_eq!(outage(|checkpoints| checkpoints.is_taking_savepoint = true), None);
    assert_eq!(outage(|checkpoints| checkpoints.interval_ms = 0), None);
    assert_eq!(outage(|checkpoints| checkpoints.pauses_in_backlog = true), None);
    let hanging =
        outage(|checkpoints| (checkpoints.pauses_in_backlog, checkpoints.in_progress) = (true, Some(102)));
    assert_eq!(hanging, Some((140, 450)));
}

#[test]
fn a_restore_and_the_first_checkpoint_may_take_long() {
    let first = |has_failed: bool| {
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
    assert_eq!((first(false), first(true)), (None, Some((1040, 1490))));
}

#[test]
fn three_failures_in_close_succession_are_a_restart_loop() {
    let failures = |every: u64, until: u64| {
        problem_period(Restarts, |second, reading, _| {
            reading.new_failures = (second % every == 0 && second <= until).into()
        })
    };
    // `failures(every, until)` fails the job every `every` seconds until the second `until`.
    assert_eq!(failures(10, 10), None);
    assert_eq!(failures(10, 300), Some((20, 350)));
    assert_eq!(failures(300, 1500), Some((600, 2090)));
    assert_eq!(failures(600, 3600), None);
}

#[test]
fn only_a_large_lag_that_keeps_growing_is_a_problem() {
    let lag = |of: fn(u64) -> u64| {
        problem_period(GrowingLag, |second, _, totals| totals.lag_records = Some(of(second)))
    };
    // It grows for 20 minutes, and shrinks as fast.
    let (from, until) = lag(|second| 50 * second.min(2400_u64.saturating_sub(second))).unwrap();
    assert!(from == 180 && (1200..1400).contains(&until), "{from} {until}");
    assert_eq!(lag(|second| 1_000_000 - 100 * second), None, "the job is catching up");
    assert_eq!(lag(|second| second), None, "the lag is less than a minute of work");
    assert_eq!(lag(|second| 50_000 + second % 50 * 1000), None, "the input comes in bursts");
}

#[test]
fn a_job_that_reads_nothing_is_stuck_unless_it_is_idle() {
    let silent = |busy, backpressured| {
        problem_period(GrowingLag, |second, _, totals| {
            if (100..1000).contains(&second) {
                totals.records_in_per_second = Some(0.0);
                totals.backpressured = Some(backpressured);
                totals.busy = Some(busy);
            }
        })
    };
    assert_eq!(
        [silent(0.0, 0.0), silent(0.0, 1.0), silent(1.0, 0.0)],
        [None, Some((280, 990)), Some((280, 990))]
    );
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
