//! Tests `metactl apply`, and the files that a job brings.

use std::fs;

use serde_json::json;

use crate::runs::Site;

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");

fn write(site: &Site, name: &str, text: &str) {
    let path = site.path("jobs").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Returns the file of a deployment whose job keeps running.
fn service(name: &str, run: &str) -> String {
    format!("name: {name}\nhealthy-after: 1s\nrun: {{jar: {JAR}, args: [until, never], {run}}}\n")
}

fn apply(site: &Site, flags: &str, code: i32, says: &str) {
    site.ends(format!("apply -f {} {flags}", site.path("jobs").display()).trim_end(), code, says);
}

#[test]
fn one_bad_file_changes_nothing() {
    let site = Site::start();
    write(&site, "a.yaml", &service("a", ""));
    for (text, code, says) in [
        (
            service("b", "secret-env: {A: absent}"),
            4,
            "deployment b: the job would not start: secret absent does not exist",
        ),
        (service("b", "memory: 4000GiB"), 4, "it needs 4000GiB of memory"),
        (service("b", "require: {disk: ssd}"), 4, "has the labels disk=ssd"),
        (service("b", "mode: application, flink-version: '1.2'"), 4, "no node has Flink 1.2"),
        (service("b", "engine: flink"), 4, "without mode: application"),
        (
            format!("name: b\ncron: '@yearly'\nrun: {{jar: {JAR}, parallelism: 9999}}"),
            4,
            "schedule b: the job would not start",
        ),
        (service("b", "files: [absent.txt]"), 2, "b.yml:3: files: there is no file"),
        (service("b", "files: [b.yml], secret-files: {b.yml: s}"), 2, "two files would be b.yml"),
        (service("b", "classpath: ['s3://jars/a.jar']"), 2, "found a URL"),
        (service("b", "flink-version: v1_20"), 2, "flink-version: expected two numbers"),
        (service("a", ""), 2, "b.yml:1: deployment a is also defined in"),
        ("kind: FlinkDeployment\nspec: {}".into(), 2, "a resource of Kubernetes"),
    ] {
        write(&site, "b.yml", &text);
        apply(&site, "", code, says);
    }
    assert_eq!(site.ctl.json(&["deployment", "list"]), json!([]));
}

#[test]
fn a_directory_is_applied_compared_and_never_pruned() {
    let site = Site::start();
    write(
        &site,
        "all.yaml",
        &format!(
            "{}---\nname: a\ncron: '@yearly'\nrun: {{jar: {JAR}}}\n---\n",
            service("a", "files: [conf]")
        ),
    );
    write(&site, "conf/app.yaml", "not: a deployment");
    write(&site, ".github/ci.yml", "on: push");
    write(&site, "more/b.yaml", &service("b", ""));
    apply(&site, "--dry-run --exit-code", 7, "would be deployed");
    apply(&site, "--wait", 0, "deployment b is running");
    apply(&site, "--dry-run --exit-code", 0, "");

    write(&site, "more/b.yaml", &service("b", "class: Absent"));
    apply(&site, "--wait", 10, "deployment b: generation 2 failed");
    apply(&site, "--dry-run", 10, "generation 2 has failed");
    write(&site, "conf/app.yaml", "changed: true");
    apply(&site, "--wait", 10, "deployment b: generation 2 has failed; pass --retry");
    assert_eq!(
        site.ctl.json(&["deployment", "describe", "a"])["generations"][1]["changed"],
        json!(["run.files"])
    );
    apply(&site, "--wait --retry", 10, "deployment b: generation 3 failed");

    fs::remove_dir_all(site.path("jobs/more")).unwrap();
    let result = site.ctl.json(&["apply", "-f", site.path("jobs").to_str().unwrap()]);
    assert_eq!(result["without-file"], json!([{"kind": "deployment", "name": "b"}]));
    site.ctl.ok(&["deployment", "describe", "b"]);
}

#[test]
fn a_rebuild_and_a_test_run_change_nothing() {
    let site = Site::start();
    let run = "{jar: job.jar, files: [rules], classpath: [./lib]}";
    write(&site, "a.yaml", &format!("x-run: &run {run}\nname: a\ncron: '@yearly'\nrun: *run"));
    write(&site, "rules/prices.py", "");
    write(&site, "lib/a.properties", "");
    let mut jar = fs::read(JAR).unwrap();
    fs::write(site.path("jobs/job.jar"), &jar).unwrap();
    apply(&site, "", 0, "cp-lib");

    // The time of the first entry.
    jar[10] ^= 1;
    fs::write(site.path("jobs/job.jar"), &jar).unwrap();
    write(&site, "rules/__pycache__/prices.pyc", "");
    write(&site, "rules/deleted/__pycache__/old.pyc", "");
    apply(&site, "--dry-run --exit-code", 0, "");

    std::os::unix::fs::symlink("../lib", site.path("jobs/rules/shortcut")).unwrap();
    apply(&site, "--dry-run --exit-code", 7, "shortcut is a symbolic link that leaves");
}

#[test]
fn neither_a_loop_nor_a_pipe_hangs_the_search() {
    let site = Site::start();
    write(&site, "a.yaml", &service("a", ""));
    for name in ["jobs/x", "jobs/y", "jobs/z"] {
        std::os::unix::fs::symlink(".", site.path(name)).unwrap();
    }
    apply(&site, "--dry-run", 0, "");
    assert!(std::process::Command::new("mkfifo").arg(site.path("jobs/b.yaml")).status().unwrap().success());
    apply(&site, "--dry-run", 2, "b.yaml is not a regular file");
}

#[test]
fn a_process_finds_its_file_in_its_working_directory() {
    let site = Site::start();
    write(&site, "conf/ready", "");
    let conf = site.path("jobs/conf");
    site.ctl.ok(&[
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
fn runs_that_bring_the_same_file_at_once_share_its_upload() {
    let site = Site::start();
    write(&site, "model", &"weights".repeat(1 << 20));
    let model = site.path("jobs/model");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| site.ctl.ok(&["run", "submit", "--file", model.to_str().unwrap(), JAR]));
        }
    });
}
