//! Parses responses that were recorded from each supported Flink version. Each recording comes from one run of the job
//! `Contract.java`, which fails once during that run.

use serde_json::json;

use super::*;

/// The recorded responses of one Flink version, by name.
struct Recording {
    version: String,
    responses: Value,
}

impl Recording {
    fn all() -> impl Iterator<Item = Self> {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/responses")).unwrap();
        files.map(|entry| {
            let path = entry.unwrap().path();
            let version = path.file_stem().unwrap().display().to_string();
            println!("Flink {version}");
            Self { version, responses: serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap() }
        })
    }

    fn get<T: DeserializeOwned>(&self, name: &str) -> T {
        T::deserialize(&self.responses[name]).unwrap()
    }
}

/// Asserts that no field of `value` is missing, empty or unknown. It inspects the `Debug` output, so that it also
/// covers fields that are added later.
#[track_caller]
fn assert_fully_parsed(value: &impl std::fmt::Debug) {
    let text = format!("{value:?}");
    assert!(!["None", "\"\"", "[]", "{}", "Unknown"].iter().any(|empty| text.contains(empty)), "{text}");
}

#[test]
fn cluster_settings_slots_and_metrics_are_parsed() {
    for flink in Recording::all() {
        let config = WebConfig { flink_version: Some(flink.version.clone()), refresh_interval: Some(500) };
        assert_eq!(flink.get::<WebConfig>("config"), config);
        assert_eq!(
            flink.get::<Vec<Setting>>("settings"),
            [Setting { key: "jobmanager.scheduler".into(), value: "adaptive".into() }]
        );
        assert_eq!(flink.get::<ClusterOverview>("overview").slots_available, Some(30));
        assert_fully_parsed(&flink.get::<TaskManagers>("taskmanagers"));
        let metric = |name| flink.get::<Vec<Metric>>(name).remove(0);
        assert_fully_parsed(&(metric("taskmanager-metrics").max, metric("job-metrics").value));
        assert_eq!((metric("vertex-metrics").sum, metric("vertex-metrics").min), (Some(7.0), Some(7.0)));
    }
}

#[test]
fn job_state_graph_and_counters_are_parsed() {
    for flink in Recording::all() {
        assert_eq!(flink.get::<JobList>("jobs").jobs[0].status, JobStatus::Running);
        assert_eq!(flink.get::<Status>("status").status, JobStatus::Running);
        assert_fully_parsed(&flink.get::<JobsOverview>("jobs-overview"));
        assert_fully_parsed(&flink.get::<JobConfig>("job-config"));
        assert_fully_parsed(&flink.get::<VertexDetails>("vertex"));
        assert_fully_parsed(&flink.get::<ResourceRequirements>("requirements"));
        assert_fully_parsed(&flink.get::<ExecutionResult>("failed-result"));
        let failure = flink.get::<Exceptions>("exceptions").history.entries.remove(0);
        assert_fully_parsed(&(failure.exception_name, failure.timestamp));
        assert!(failure.stacktrace.unwrap().contains("the price list is unreachable"));

        let details: JobDetails = flink.get("details");
        assert!(details.is_fully_running() && details.has_layout() && !details.is_batch());
        assert_fully_parsed(&(&details.name, details.now, &details.timestamps));
        assert_eq!(details.job_type.is_some(), *flink.version >= *"1.20");
        let [source, enrich] = &details.vertices[..] else { panic!("{details:?}") };
        assert_eq!([enrich.parallelism, enrich.tasks.running, enrich.max_parallelism], [2, 2, 128].map(Some));
        assert_eq!(enrich.slot_sharing_group_id.is_some(), *flink.version >= *"1.20");
        assert!(enrich.metrics.read_records_complete);
        let node = details.plan.node(&enrich.id).unwrap();
        assert_fully_parsed(&(&enrich.name, &enrich.metrics, node, &details.plan.job_type));
        assert!(node.inputs[0].id == source.id && node.inputs[0].is_keyed());
    }
}

#[test]
fn checkpoint_ids_times_and_paths_are_parsed() {
    for flink in Recording::all() {
        let config: CheckpointConfig = flink.get("checkpoint-config");
        assert_fully_parsed(&config);
        assert_eq!((config.interval_ms(), config.externalization.enabled), (Some(1000), true));
        let mut details: Checkpoint = flink.get("checkpoint-details");
        assert_eq!(details.failure_message.replace("none".into()), None);
        assert_fully_parsed(&details);
        let CheckpointStatistics { counts, latest, history } = flink.get("checkpoints");
        assert_fully_parsed(&(counts, latest.restored));
        let (checkpoint, stop) = (latest.completed.unwrap(), latest.savepoint.unwrap());
        assert!(stop.is_savepoint && stop.stops() && !checkpoint.is_savepoint && checkpoint.id < stop.id);
        assert_eq!(history[0], stop);
    }
}

#[test]
fn the_result_or_failure_of_every_kind_of_operation_is_parsed() {
    for flink in Recording::all() {
        for name in ["savepoint", "stop", "checkpoint", "disposal"] {
            let operation: Operation = flink.get(name);
            assert!(operation.has_ended() && operation.failure().is_none(), "{name}");
            assert_eq!(operation.result.location.is_some(), matches!(name, "savepoint" | "stop"), "{name}");
        }
        for name in ["failed-savepoint", "failed-checkpoint", "failed-disposal"] {
            let operation: Operation = flink.get(name);
            assert!(
                operation.has_ended() && operation.failure().is_some_and(|trace| trace.contains("Exception")),
                "{name}"
            );
        }
    }
}

#[test]
fn nan_null_and_minus_one_are_parsed_as_unknown_numbers() {
    let metrics = json!({ "accumulated-busy-time": "NaN", "read-records": 0, "write-records": null });
    let vertex = Vertex::deserialize(json!({ "parallelism": -1, "metrics": metrics })).unwrap();
    let metrics = TaskMetrics { read_records: Some(0.0), ..TaskMetrics::default() };
    assert_eq!(vertex, Vertex { metrics, ..Vertex::default() });
    assert!(JobList::deserialize(json!({})).is_err(), "a missing list must not mean that there are no jobs");
}
