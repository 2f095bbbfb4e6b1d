//! Tests that a run's parameters reach Flink in the form that the CLI or the REST API of each version needs.

use std::fs;

use records::record::{JobSpec, PackageRef, RestoreMode};
use serde_json::Value;

use super::{Fixture, flink_main};
use crate::common::deploy;

/// Returns two specs with the same restore settings: one has them as parameters, the other as configuration keys.
fn specs_that_restore(fixture: &Fixture, program: &PackageRef, class: &str) -> [JobSpec; 2] {
    let plain = fixture.spec(program, class, &[]);
    let keys = [
        ("execution.savepoint.path", "/sp"),
        ("execution.state-recovery.ignore-unclaimed-state", "true"),
        ("execution.state-recovery.claim-mode", "claim"),
        // The node chooses the job's id, so it must drop this key.
        ("$internal.pipeline.job-id", "not-the-id"),
    ];
    let configuration = keys.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let by_parameters = JobSpec {
        savepoint_path: Some("/sp".into()),
        allow_non_restored_state: true,
        restore_mode: Some(RestoreMode::Claim),
        ..plain.clone()
    };
    let by_configuration = JobSpec { configuration, ..plain };
    [by_parameters, by_configuration]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cli_gets_restore_settings_as_flags_and_the_path_prefix_in_a_url() {
    let fixture = Fixture::new().await;
    let mut options = fixture.options("a");
    let url = format!("http://{}/prefix", fixture.address);
    options.config.flink_rest = vec![format!("{url}/")];
    let node = fixture.cluster.node_with(options).await;
    let program = deploy(&fixture.cluster, &node, "app").await;
    for spec in specs_that_restore(&fixture, &program, flink_main::FAILS_WITH_COMMAND_LINE) {
        let job = fixture.cluster.admit(spec).await;
        // The fake CLI fails with its own command line as the error text.
        let command_line = fixture.cluster.until_exit(&job).await.text;
        // The flags are the short forms of `--fromSavepoint`, `--allowNonRestoredState` and `--restoreMode`.
        assert!(command_line.contains(" -s /sp -n -rm CLAIM "), "{command_line}");
        assert!(!command_line.contains("not-the-id"), "{command_line}");
        // `-m` names the JobManager. Its URL keeps the prefix, without the trailing slash.
        assert!(command_line.contains(&format!(" -m {url} ")), "{command_line}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_manager_gets_restore_settings_in_the_fields_of_flink_1_18() {
    let (fixture, node, program) = Fixture::with_a_node_without_cli().await;
    for spec in specs_that_restore(&fixture, &program, flink_main::SUBMITS_JOB) {
        fixture.cluster.until_running(&fixture.cluster.admit(spec).await).await;
        // The fake JobManager saves the body of the last request to run a JAR in the file `request`.
        let request: Value =
            serde_json::from_slice(&fs::read(fixture.flink.path().join("request")).unwrap()).unwrap();
        assert_eq!(request["savepointPath"], "/sp");
        assert_eq!(request["allowNonRestoredState"], true);
        // Every version accepts `restoreMode`. Flink 1.18 rejects the newer name `claimMode`, even if it is null.
        assert_eq!(request["restoreMode"], "CLAIM");
        assert_eq!(request.get("claimMode"), None);
    }
    node.stop().await;
}

#[tokio::test]
async fn a_path_prefix_is_rejected_for_the_cli_of_flink_1_18() {
    let fixture = Fixture::new().await;
    let mut options = fixture.options("a");
    // The node reads the version of its Flink installation from the name of this JAR.
    options.config.flink_home = fixture.flink.path().into();
    fs::create_dir(fixture.flink.path().join("lib")).unwrap();
    fs::write(fixture.flink.path().join("lib/flink-dist-1.18.1.jar"), "").unwrap();
    // A trailing slash is not a prefix.
    options.config.flink_rest = vec![format!("http://{}/", fixture.address)];
    options.check().unwrap();
    options.config.flink_rest = vec![format!("{}/prefix", fixture.address)];
    let error = options.check().unwrap_err().to_string();
    assert!(error.contains("path prefix") && error.contains("1.18"), "{error}");
}
