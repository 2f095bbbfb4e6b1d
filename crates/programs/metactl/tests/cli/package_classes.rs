//! Tests runs, schedules and deployments that have no JAR, and start a class of a package.

use std::fs;

use serde_json::json;

use crate::exit;
use crate::process_cluster::ProcessCluster;

const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");

/// Creates a package in which each of `paths` is a copy of the JAR with the class `Hello`.
fn create(cluster: &ProcessCluster, package: &str, paths: &[&str]) {
    let root = cluster.path(&package.replace(':', "-"));
    for path in paths.iter().map(|path| root.join(path)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::copy(HELLO, path).unwrap();
    }
    cluster.succeeds(&format!("icp create {package} {}", root.display()));
}

#[test]
fn a_class_of_a_package_runs_without_a_jar() {
    let cluster = ProcessCluster::start();
    create(&cluster, "conf:1.0.0", &["no-jar.bin"]);
    create(&cluster, "app:1.0.0", &["bin/app.jar"]);
    create(&cluster, "twice:1.0.0", &["app-1.jar", "app-2.jar"]);

    let submit = "run submit --trigger-id first -C conf -C app -c Hello";
    cluster.expect(&format!("{submit} --follow -- finish -n x"), exit::OK, "-n x");
    cluster.expect(&format!("{submit} -- finish -n x"), exit::OK, "is a replay");
    cluster.expect(&format!("{submit} {HELLO} finish -n x"), exit::CONFLICT, "these fields differ: jar");
    assert_eq!(cluster.status("first")["packages"], json!(["conf:1.0.0", "app:1.0.0"]));
    assert!(!cluster.ctl.ok(&["run", "describe", "first"]).contains("JAR:"));

    for (flags, cause) in [
        ("-C conf -C app -c Helo", "class Helo is not in conf:1.0.0, app:1.0.0"),
        ("-C twice -c Hello", "is in both app-1.jar and app-2.jar of package twice:1.0.0"),
        ("-C app -c Hello -D engine=flink", "engine flink needs the job's JAR"),
    ] {
        cluster.expect(&format!("run submit {flags}"), exit::USAGE, cause);
    }

    let apply = |class: &str, flags: &str| {
        let run = format!("run: {{class: {class}, classpath: [app], args: [until, /never]}}");
        let text =
            format!("name: nightly\ncron: '@yearly'\n{run}\n---\nname: service\nhealthy-after: 1s\n{run}\n");
        fs::write(cluster.path("jobs.yaml"), text).unwrap();
        format!("apply {flags} -f {}", cluster.path("jobs.yaml").display())
    };
    cluster.expect(&apply("Helo", "--dry-run"), exit::USAGE, "class Helo is not in app:1.0.0");
    cluster.succeeds(&apply("Hello", "--wait"));
    cluster.expect("icp remove app:1.0.0", exit::CONFLICT, "schedule nightly");
    create(&cluster, "app:1.1.0", &["app.jar"]);
    cluster.expect(&apply("Hello", "--wait"), exit::OK, "+ run.classpath.app: 1.1.0");
    cluster.succeeds("schedule trigger nightly");
    cluster.succeeds("doctor");
}
