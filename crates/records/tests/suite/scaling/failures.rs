//! Tests that the autoscaler avoids the known bugs of the autoscaler in Flink's Kubernetes operator. Each test cites
//! the upstream report.

use super::model::{Operator, Stream};

/// FLINK-36018.
#[test]
fn an_oscillating_load_does_not_cause_repeated_rescales() {
    let mut stream = Stream::pipeline(2, 0.0);
    for period in 0..144 {
        stream.rate = [100.0, 20.0][period % 2];
        stream.run(600);
    }
    assert!(stream.rescales.len() <= 2, "{:?}", stream.rescales);
}

/// FLINK-39925.
#[test]
fn a_busy_job_does_not_shrink_while_a_task_manager_is_unreachable() {
    let mut stream = Stream::pipeline(8, 100.0);
    stream.run(600);
    stream.run_with(7200, |reading| {
        (reading.vertices[1].records_read, reading.vertices[1].busy_ms) = (None, None)
    });
    // A JobManager can also keep serving the last counters.
    let mut last = None;
    stream.run_with(7200, |reading| {
        reading.vertices[1] = last.get_or_insert(reading.vertices[1].clone()).clone()
    });
    let mut last = None;
    stream.run_with(7200, |reading| {
        let times = &mut reading.vertices[1].subtask_times[0];
        *times = *last.get_or_insert(*times);
    });
    assert!(stream.outcome.is_none());
    stream.run(7200);
    assert_eq!(stream.rescales, []);
}

/// FLINK-33429 and FLINK-34906.
#[test]
fn nothing_is_decided_until_all_tasks_have_run_for_a_window() {
    let mut stream = Stream::pipeline(1, 100.0);
    stream.run_with(600, |reading| reading.is_running = false);
    for _ in 0..10 {
        stream.run(50);
        stream.restart();
    }
    assert_eq!(stream.rescales, []);
    stream.run(70);
    assert_eq!(stream.rescales.len(), 1);
}

/// FLINK-30575.
#[test]
fn a_job_with_few_or_no_records_shrinks_and_never_grows() {
    for rate in [0.0, 0.001] {
        let mut stream = Stream::pipeline(16, rate);
        stream.operators[1].selectivity = 1e5;
        stream.run(7200);
        assert_eq!(stream.slots(), [8, 4, 2, 1]);
    }
}

/// FLINK-31299.
#[test]
fn a_source_without_a_lag_metric_scales_by_busy_time_and_a_late_lag_metric_is_not_a_load_increase() {
    let mut stream = Stream::pipeline(1, 100.0);
    stream.run_with(1800, |reading| {
        (reading.vertices[0].lag_records, reading.vertices[0].busy_ms) = (None, None)
    });
    assert!(stream.lag < 1.0 && stream.operators[0].parallelism == 1, "{:?}", stream.rescales);

    let mut stream = Stream::pipeline(6, 100.0);
    stream.run_with(120, |reading| reading.vertices[0].lag_records = None);
    stream.run_with(600, |reading| reading.vertices[0].lag_records = Some(5000));
    assert_eq!(stream.rescales, []);
}

/// FLINK-33764.
#[test]
fn a_job_under_gc_pressure_reports_a_lack_of_memory_and_does_not_grow() {
    let mut stream = Stream::pipeline(4, 50.0);
    stream.operators[1].capacity /= 2.0;
    stream.run_with(3600, |reading| reading.garbage_collection = Some(0.5));
    assert_eq!(stream.rescales, []);
    assert!(stream.limit().ends_with("50% of its time in garbage collection, and needs more memory"));
}

/// Pull request 586 of the operator.
#[test]
fn a_capacity_that_is_overestimated_at_low_load_causes_no_oscillation() {
    for rate in [60.0, 100.0, 150.0] {
        let mut stream = Stream::pipeline(24, rate);
        stream.operators[1].contention = 4.0;
        stream.run(20 * 3600);
        assert!(stream.rescales.len() <= 4 && stream.lag < 1.0, "{:?}", stream.rescales);
    }
}

/// FLINK-39299 and FLINK-33771.
#[test]
fn a_parallelism_fits_the_key_groups_and_the_free_slots() {
    for (rate, available_slots, expected) in
        [(66.0, 99, 6), (50.0, 99, 4), (150.0, 99, 12), (150.0, 11, 6), (150.0, 5, 4)]
    {
        let enrich = Operator { key_groups: Some(12), ..Operator::new("enrich", &[0], 20.0) };
        let mut stream = Stream::new(vec![Operator::new("source", &[], 1e5), enrich], rate);
        stream.available_slots = available_slots;
        stream.run(1200);
        assert_eq!(stream.slots(), [expected], "{rate} records a second, {available_slots} slots");
    }
}

// FLINK-32589, an update that erases the scaled values, is in `deployments::scaling`.
