//! Parses the recorded responses of every supported line. Each is of one run of `Contract.java`, which failed once.

use serde_json::json;

use super::*;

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

/// Fails if any field is unknown, also one that is added later.
#[track_caller]
fn assert_known(value: &impl std::fmt::Debug) {
    let text = format!("{value:?}");
    assert!(!["None", "\"\"", "[]", "{}", "Unknown"].iter().any(|empty| text.contains(empty)), "{text}");
}

#[test]
fn a_cluster_has_its_settings_slots_and_metrics() {
    for flink in Recording::all() {
        let config = WebConfig { flink_version: Some(flink.version.clone()), refresh_interval: Some(500) };
        assert_eq!(flink.get::<WebConfig>("config"), config);
        assert_eq!(
            flink.get::<Vec<Setting>>("settings"),
            [Setting { key: "jobmanager.scheduler".into(), value: "adaptive".into() }]
        );
        assert_eq!(flink.get::<ClusterOverview>("overview").slots_available, Some(30));
        assert_known(&flink.get::<TaskManagers>("taskmanagers"));
        let metric = |name| flink.get::<Vec<Metric>>(name).remove(0);
        assert_known(&(metric("taskmanager-metrics").max, metric("job-metrics").value));
        assert_eq!((metric("vertex-metrics").sum, metric("vertex-metrics").min), (Some(7.0), Some(7.0)));
    }
}

#[test]
fn a_job_has_its_state_graph_and_counters() {
    for flink in Recording::all() {
        assert_eq!(flink.get::<JobList>("jobs").jobs[0].status, JobStatus::Running);
        assert_eq!(flink.get::<Status>("status").status, JobStatus::Running);
        assert_known(&flink.get::<JobsOverview>("jobs-overview"));
        assert_known(&flink.get::<JobConfig>("job-config"));
        assert_known(&flink.get::<VertexDetails>("vertex"));
        assert_known(&flink.get::<ResourceRequirements>("requirements"));
        assert_known(&flink.get::<ExecutionResult>("failed-result"));
        let failure = flink.get::<Exceptions>("exceptions").history.entries.remove(0);
        assert_known(&(failure.exception_name, failure.timestamp));
        assert!(failure.stacktrace.unwrap().contains("the price list is unreachable"));

        let details: JobDetails = flink.get("details");
        assert!(details.is_fully_running() && details.has_layout() && !details.is_batch());
        assert_known(&(&details.name, details.now, &details.timestamps));
        assert_eq!(details.job_type.is_some(), *flink.version >= *"1.20");
        let [source, enrich] = &details.vertices[..] else { panic!("{details:?}") };
        assert_eq!([enrich.parallelism, enrich.tasks.running, enrich.max_parallelism], [2, 2, 128].map(Some));
        assert_eq!(enrich.slot_sharing_group_id.is_some(), *flink.version >= *"1.20");
        assert!(enrich.metrics.read_records_complete);
        let node = details.plan.node(&enrich.id).unwrap();
        assert_known(&(&enrich.name, &enrich.metrics, node, &details.plan.job_type));
        assert!(node.inputs[0].id == source.id && node.inputs[0].is_keyed());
    }
}

#[test]
fn checkpoints_have_their_ids_times_and_paths() {
    for flink in Recording::all() {
        let config: CheckpointConfig = flink.get("checkpoint-config");
        assert_known(&config);
        assert_eq!((config.interval_ms(), config.externalization.enabled), (Some(1000), true));
        let mut details: Checkpoint = flink.get("checkpoint-details");
        assert_eq!(details.failure_message.replace("none".into()), None);
        assert_known(&details);
        let CheckpointStatistics { counts, latest, history } = flink.get("checkpoints");
        assert_known(&(counts, latest.restored));
        let (checkpoint, stop) = (latest.completed.unwrap(), latest.savepoint.unwrap());
        assert!(stop.is_savepoint && stop.stops() && !checkpoint.is_savepoint && checkpoint.id < stop.id);
        assert_eq!(history[0], stop);
    }
}

#[test]
fn every_kind_of_operation_has_its_result_or_its_failure() {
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
fn a_number_that_flink_does_not_know_is_unknown() {
    let metrics = json!({ "accumulated-busy-time": "NaN", "read-records": 0, "write-records": null });
    let vertex = Vertex::deserialize(json!({ "parallelism": -1, "metrics": metrics })).unwrap();
    let metrics = TaskMetrics { read_records: Some(0.0), ..TaskMetrics::default() };
    assert_eq!(vertex, Vertex { metrics, ..Vertex::default() });
    assert!(JobList::deserialize(json!({})).is_err(), "it would say that every job is gone");
}
