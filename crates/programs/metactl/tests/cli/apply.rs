//! Tests `metactl apply` on a directory of deployment and schedule files, and the upload of the local files that a job
//! needs.

use std::fs;

use serde_json::json;

use crate::{exit, process_cluster::ProcessCluster};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
const NO_FLAGS: &str = "";

/// Writes a file below the directory `jobs`.
fn write(cluster: &ProcessCluster, name: &str, text: &str) {
    let path = cluster.path("jobs").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Returns the YAML of a deployment whose job keeps running.
fn deployment_yaml(name: &str) -> String {
    deployment_yaml_with(name, "")
}

/// Like [`deployment_yaml`], with additional fields for the `run` section.
fn deployment_yaml_with(name: &str, run: &str) -> String {
    // The arguments `until FILE` make the fake Java wait for a file (`FakeJob::WaitsFor`). This file never appears.
    format!("name: {name}\nhealthy-after: 1s\nrun: {{jar: {JAR}, args: [until, never], {run}}}\n")
}

/// Applies the directory `jobs`, and asserts the exit code and a part of the output.
fn expect_apply(cluster: &ProcessCluster, flags: &str, code: i32, expected: &str) {
    cluster.expect(format!("apply -f {} {flags}", cluster.path("jobs").display()).trim_end(), code, expected);
}

fn apply_succeeds(cluster: &ProcessCluster, flags: &str) {
    expect_apply(cluster, flags, exit::OK, "");
}

#[test]
fn one_invalid_file_prevents_all_changes() {
    let cluster = ProcessCluster::start();
    write(&cluster, "a.yaml", &deployment_yaml("a"));
    for (text, code, expected) in [
        (
            deployment_yaml_with("b", "secret-env: {A: absent}"),
            exit::CONFLICT,
            "deployment b: the job would not start: secret absent does not exist",
        ),
        (deployment_yaml_with("b", "memory: 4000GiB"), exit::CONFLICT, "it needs 4000GiB of memory"),
        (deployment_yaml_with("b", "require: {disk: ssd}"), exit::CONFLICT, "has the labels disk=ssd"),
        (
            deployment_yaml_with("b", "mode: application, flink-version: '1.2'"),
            exit::CONFLICT,
            "no node has Flink 1.2",
        ),
        (deployment_yaml_with("b", "engine: flink"), exit::CONFLICT, "without mode: application"),
        (
            format!("name: b\ncron: '@yearly'\nrun: {{jar: {JAR}, parallelism: 9999}}"),
            exit::CONFLICT,
            "schedule b: the job would not start",
        ),
        (deployment_yaml_with("b", "files: [absent.txt]"), exit::USAGE, "b.yml:3: files: there is no file"),
        (
            deployment_yaml_with("b", "files: [b.yml], secret-files: {b.yml: s}"),
            exit::USAGE,
            "two files would be b.yml",
        ),
        (deployment_yaml_with("b", "classpath: ['s3://jars/a.jar']"), exit::USAGE, "found a URL"),
        (
            deployment_yaml_with("b", "flink-version: v1_20"),
            exit::USAGE,
            "flink-version: expected two numbers",
        ),
        (deployment_yaml("a"), exit::USAGE, "b.yml:1: deployment a is also defined in"),
        ("kind: FlinkDeployment\nspec: {}".into(), exit::USAGE, "a resource of Kubernetes"),
    ] {
        write(&cluster, "b.yml", &text);
        expect_apply(&cluster, NO_FLAGS, code, expected);
    }
    assert_eq!(cluster.ctl.json(&["deployment", "list"]), json!([]));
}

#[test]
fn a_directory_is_applied_compared_and_never_pruned() {
    let cluster = ProcessCluster::start();
    write(
        &cluster,
        "all.yaml",
        &format!(
            "{}---\nname: a\ncron: '@yearly'\nrun: {{jar: {JAR}}}\n---\n",
            deployment_yaml_with("a", "files: [conf]")
        ),
    );
    write(&cluster, "conf/app.yaml", "not: a deployment");
    write(&cluster, ".github/ci.yml", "on: push");
    write(&cluster, "more/b.yaml", &deployment_yaml("b"));
    // Only the two deployments and the schedule are applied. `conf/app.yaml` is skipped because a job uploads
    // it, and `.github` because it is hidden.
    expect_apply(&cluster, "--dry-run --exit-code", exit::DIFFERS, "would be deployed");
    expect_apply(&cluster, "--wait", exit::OK, "deployment b is running");
    apply_succeeds(&cluster, "--dry-run --exit-code");

    // The JAR has no class `Absent`, so b's next generation fails. Each later apply reports that failure, but still applies
    // the other files. Only `--retry` starts another generation.
    write(&cluster, "more/b.yaml", &deployment_yaml_with("b", "class: Absent"));
    expect_apply(&cluster, "--wait", exit::JOB_FAILED, "deployment b: generation 2 failed");
    expect_apply(&cluster, "--dry-run", exit::JOB_FAILED, "generation 2 has failed");
    // Deployment a uploads this file, so the change must give it a second generation despite the failure of b.
    write(&cluster, "conf/app.yaml", "changed: true");
    expect_apply(&cluster, "--wait", exit::JOB_FAILED, "deployment b: generation 2 has failed; pass --retry");
    assert_eq!(
        cluster.ctl.json(&["deployment", "describe", "a"])["generations"][1]["changed"],
        json!(["run.files"])
    );
    expect_apply(&cluster, "--wait --retry", exit::JOB_FAILED, "deployment b: generation 3 failed");

    // A deployment whose file was deleted is reported, but not removed.
    fs::remove_dir_all(cluster.path("jobs/more")).unwrap();
    let result = cluster.ctl.json(&["apply", "-f", cluster.path("jobs").to_str().unwrap()]);
    assert_eq!(result["without-file"], json!([{"kind": "deployment", "name": "b"}]));
    cluster.ctl.ok(&["deployment", "describe", "b"]);
}

#[test]
fn jar_timestamps_and_python_caches_do_not_count_as_changes() {
    let cluster = ProcessCluster::start();
    // As in a Compose file, `apply` ignores a key that starts with `x-`. It only holds a YAML anchor.
    let run = "{jar: job.jar, files: [rules], classpath: [./lib]}";
    write(&cluster, "a.yaml", &format!("x-run: &run {run}\nname: a\ncron: '@yearly'\nrun: *run"));
    write(&cluster, "rules/prices.py", "");
    write(&cluster, "lib/a.properties", "");
    let mut jar = fs::read(JAR).unwrap();
    fs::write(cluster.path("jobs/job.jar"), &jar).unwrap();
    // The directory `lib` is uploaded as a package with the name `cp-lib`.
    expect_apply(&cluster, NO_FLAGS, exit::OK, "cp-lib");

    // Byte 10 of a ZIP file is part of its first entry's modification time.
    jar[10] ^= 1;
    fs::write(cluster.path("jobs/job.jar"), &jar).unwrap();
    write(&cluster, "rules/__pycache__/prices.pyc", "");
    write(&cluster, "rules/deleted/__pycache__/old.pyc", "");
    apply_succeeds(&cluster, "--dry-run --exit-code");

    // A new symbolic link does count as a change.
    std::os::unix::fs::symlink("../lib", cluster.path("jobs/rules/shortcut")).unwrap();
    expect_apply(&cluster, "--dry-run --exit-code", exit::DIFFERS, "shortcut is a symbolic link that leaves");
}

#[test]
fn symlink_loops_and_named_pipes_do_not_hang_the_directory_scan() {
    let cluster = ProcessCluster::start();
    write(&cluster, "a.yaml", &deployment_yaml("a"));
    // With three links to the directory itself, the number of paths triples at each level.
    for name in ["jobs/x", "jobs/y", "jobs/z"] {
        std::os::unix::fs::symlink(".", cluster.path(name)).unwrap();
    }
    apply_succeeds(&cluster, "--dry-run");
    assert!(
        std::process::Command::new("mkfifo").arg(cluster.path("jobs/b.yaml")).status().unwrap().success()
    );
    expect_apply(&cluster, "--dry-run", exit::USAGE, "b.yaml is not a regular file");
}

#[test]
fn a_job_finds_an_uploaded_file_in_its_working_directory() {
    let cluster = ProcessCluster::start();
    write(&cluster, "conf/ready", "");
    let conf = cluster.path("jobs/conf");
    // The arguments `until conf/ready` make the job wait for that file, so it finishes only if it finds the file.
    cluster.ctl.ok(&[
        "run",
        "submit",
        "--wait",
        "--time-limit",
        "60s",
        "--file",
        conf.to_str().unwrap(),
        JAR,
        "until",
        "conf/ready",
    ]);
}

#[test]
fn concurrent_submissions_with_the_same_file_all_succeed() {
    let cluster = ProcessCluster::start();
    write(&cluster, "model", &"weights".repeat(1 << 20));
    let model = cluster.path("jobs/model");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| cluster.ctl.ok(&["run", "submit", "--file", model.to_str().unwrap(), JAR]));
        }
    });
}
