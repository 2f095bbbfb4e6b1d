//! Tests that the autoscaler avoids the known bugs of the autoscaler in Flink's Kubernetes operator. Each test states
//! the upstream bug.

use super::model::{ENRICH, Operator, Pipeline, SOURCE, Stream};

/// FLINK-36018: eager scale-downs rescaled a job more than 20 times a day.
#[test]
fn an_oscillating_load_does_not_cause_repeated_rescales() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 2, records_per_second: 0.0 });
    // The rate changes every ten minutes for a day.
    for period in 0..144 {
        stream.rate = if period % 2 == 0 { 100.0 } else { 20.0 };
        stream.run_secs(600);
    }
    assert!(stream.rescales.len() <= 2, "{:?}", stream.rescales);
}

/// FLINK-39925: an unreachable TaskManager made the counters read zero, so a busy job shrank.
#[test]
fn a_busy_job_does_not_shrink_while_a_task_manager_is_unreachable() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 8, records_per_second: 100.0 });
    stream.run_secs(600);
    // The counters of the unreachable TaskManager are missing for two hours.
    stream.run_secs_with(7200, |reading| {
        reading.vertices[ENRICH].records_read = None;
        reading.vertices[ENRICH].busy_ms = None;
    });
    // A JobManager can also keep serving stale counters, for the whole operator or for one subtask.
    let mut stale = None;
    stream.run_secs_with(7200, |reading| {
        if stale.is_none() {
            stale = Some(reading.vertices[ENRICH].clone());
        }
        reading.vertices[ENRICH] = stale.clone().unwrap();
    });
    stream.run_secs_with_a_frozen_subtask(7200);
    assert!(stream.outcome.is_none(), "the autoscaler must not judge stale counters");
    stream.run_secs(7200);
    assert_eq!(stream.rescales, []);
}

/// FLINK-33429 and FLINK-34906: after a start, metrics are missing and some tasks are not running yet.
#[test]
fn nothing_is_decided_until_all_tasks_have_run_for_a_window() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 1, records_per_second: 100.0 });
    stream.run_secs_with(600, |reading| reading.is_running = false);
    // The job is overloaded, but each restart comes before a whole window of 60 s has been measured.
    for _ in 0..10 {
        stream.run_secs(50);
        stream.restart();
    }
    assert_eq!(stream.rescales, []);
    stream.run_secs(70);
    assert_eq!(stream.rescales.len(), 1);
}

/// FLINK-30575: rates near zero gave absurd ratios of output to input, and idle jobs did not shrink.
#[test]
fn a_job_with_few_or_no_records_shrinks_and_never_grows() {
    for rate in [0.0, 0.001] {
        let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 16, records_per_second: rate });
        // An extreme ratio of output to input, as in the upstream bug.
        stream.operators[ENRICH].selectivity = 1e5;
        stream.run_secs(7200);
        assert_eq!(stream.slots_after_each_rescale(), [8, 4, 2, 1]);
    }
}

/// FLINK-31299: Kafka's lag metric appears only after the first record, and legacy sources have none.
#[test]
fn a_source_without_a_lag_metric_scales_by_busy_time_and_a_late_lag_metric_is_not_a_load_increase() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 1, records_per_second: 100.0 });
    stream.run_secs_with(1800, |reading| {
        reading.vertices[SOURCE].lag_records = None;
        reading.vertices[SOURCE].busy_ms = None;
    });
    assert!(stream.lag < 1.0 && stream.operators[SOURCE].parallelism == 1, "{:?}", stream.rescales);

    // This job keeps up. Its lag metric appears after two minutes, with a constant value.
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 6, records_per_second: 100.0 });
    stream.run_secs_with(120, |reading| reading.vertices[SOURCE].lag_records = None);
    stream.run_secs_with(600, |reading| reading.vertices[SOURCE].lag_records = Some(5000));
    assert_eq!(stream.rescales, []);
}

/// FLINK-33764: garbage collection pauses looked like low capacity, so the job grew.
#[test]
fn a_job_under_gc_pressure_reports_a_lack_of_memory_and_does_not_grow() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 4, records_per_second: 50.0 });
    // Garbage collection takes half of the time, which overloads the job.
    stream.operators[ENRICH].capacity /= 2.0;
    stream.run_secs_with(3600, |reading| reading.garbage_collection = Some(0.5));
    assert_eq!(stream.rescales, []);
    assert!(
        stream.reported_limit().ends_with("50% of its time in garbage collection, and needs more memory")
    );
}

/// Pull request 586 of the operator: capacity is overestimated at low load if slots share a core.
#[test]
fn a_capacity_that_is_overestimated_at_low_load_causes_no_oscillation() {
    for rate in [60.0, 100.0, 150.0] {
        let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 24, records_per_second: rate });
        // A subtask is four times as fast when it is nearly idle as at full load.
        stream.operators[ENRICH].contention = 4.0;
        stream.run_secs(20 * 3600);
        assert!(stream.rescales.len() <= 4 && stream.lag < 1.0, "{:?}", stream.rescales);
    }
}

/// FLINK-39299 and FLINK-33771: the alignment with key groups was inconsistent, and jobs grew beyond the cluster's capacity.
#[test]
fn a_parallelism_fits_the_key_groups_and_the_free_slots() {
    // A subtask processes 20 records a second. The expected parallelism always divides the 12 key groups evenly.
    // 99 available slots are no limit.
    for (rate, available_slots, expected) in
        [(66.0, 99, 6), (50.0, 99, 4), (150.0, 99, 12), (150.0, 11, 6), (150.0, 5, 4)]
    {
        let enrich = Operator { key_groups: Some(12), ..Operator::new("enrich", &[0], 20.0) };
        let mut stream = Stream::new(vec![Operator::new("source", &[], 1e5), enrich], rate);
        stream.available_slots = available_slots;
        stream.run_secs(1200);
        assert_eq!(
            stream.slots_after_each_rescale(),
            [expected],
            "{rate} records a second, {available_slots} slots"
        );
    }
}

// `deployments::scaling` tests FLINK-32589, in which an update of the spec erased the scaled parallelism.
