//! Tests that a run's parameters reach Flink in the form that the CLI or the REST API of each version needs.
//!
//! The class `settings` fails with the CLI's command line, so that a test can inspect it.

use std::fs;

use records::record::{JobSpec, PackageRef, RestoreMode};
use serde_json::{Value, json};

use super::Fixture;
use crate::common::deploy;

/// Returns two specs with the same restore settings: one has them as parameters, the other as configuration keys.
fn restoring(fixture: &Fixture, program: &PackageRef, class: &str) -> [JobSpec; 2] {
    let plain = fixture.spec(program, class, &[]);
    let keys = [
        ("execution.savepoint.path", "/sp"),
        ("execution.state-recovery.ignore-unclaimed-state", "true"),
        ("execution.state-recovery.claim-mode", "claim"),
        ("$internal.pipeline.job-id", "not-the-id"),
    ];
    let configuration = keys.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let by_parameters = JobSpec {
        savepoint_path: Some("/sp".into()),
        allow_non_restored_state: true,
        restore_mode: Some(RestoreMode::Claim),
        ..plain.clone()
    };
    [by_parameters, JobSpec { configuration, ..plain }]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cli_gets_restore_settings_as_flags_and_the_path_prefix_in_a_url() {
    let fixture = Fixture::new().await;
    let mut options = fixture.options("a");
    let url = format!("http://{}/prefix", fixture.address);
    options.host.flink_rest = vec![format!("{url}/")];
    let node = fixture.cluster.node_with(options).await;
    let program = deploy(&fixture.cluster, &node, "app", "").await;
    for spec in restoring(&fixture, &program, "settings") {
        let command_line = fixture.cluster.until_ended(&fixture.cluster.admit(spec).await).await.1.text;
        assert!(
            command_line.contains(" -s /sp -n -rm CLAIM ") && !command_line.contains("not-the-id"),
            "{command_line}"
        );
        assert!(command_line.contains(&format!(" -m {url} ")), "{command_line}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_manager_gets_restore_settings_in_the_fields_of_flink_1_18() {
    let (fixture, node, program) = Fixture::with_a_node_without_cli().await;
    for spec in restoring(&fixture, &program, "run") {
        fixture.cluster.until_running(&fixture.cluster.admit(spec).await).await;
        let request: Value =
            serde_json::from_slice(&fs::read(fixture.flink.path().join("request")).unwrap()).unwrap();
        let fields =
            ["savepointPath", "allowNonRestoredState", "restoreMode"].map(|name| request[name].clone());
        assert_eq!((fields, request.get("claimMode")), ([json!("/sp"), json!(true), json!("CLAIM")], None));
    }
    node.stop().await;
}

#[tokio::test]
async fn a_path_prefix_is_rejected_for_the_cli_of_flink_1_18() {
    let fixture = Fixture::new().await;
    let mut options = fixture.options("a");
    options.host.flink_home = fixture.flink.path().into();
    fs::create_dir(fixture.flink.path().join("lib")).unwrap();
    fs::write(fixture.flink.path().join("lib/flink-dist-1.18.1.jar"), "").unwrap();
    options.host.flink_rest = vec![format!("http://{}/", fixture.address)];
    options.check().unwrap();
    options.host.flink_rest = vec![format!("{}/prefix", fixture.address)];
    let error = options.check().unwrap_err().to_string();
    assert!(error.contains("path prefix") && error.contains("1.18"), "{error}");
}
