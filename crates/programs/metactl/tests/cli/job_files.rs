//! Tests what `apply --dry-run` and `describe` print for deployments and schedules.

use crate::{
    exit,
    test_cluster::{TestCluster, start_with_package, stop_all},
};

/// Each kind of resource, with the additional settings that its file needs.
const KINDS: [(&str, &str); 2] = [("deployment", ""), ("schedule", "cron: '@yearly'")];

fn write(cluster: &TestCluster, name: &str, text: &str) -> String {
    let path = cluster.dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_stores_nothing_and_reports_the_same_differences_as_apply() {
    let (cluster, nodes) = start_with_package().await;
    let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
    for (kind, settings) in KINDS {
        // `dep.jar` differs for each kind, so that no package holds it yet. No node has 99 slots, so no job starts.
        write(&cluster, "dep.jar", kind);
        let apply_line = |packages: &str| {
            let text =
                format!("name: a\n{settings}\nrun: {{jar: {jar}, parallelism: 99, classpath: [{packages}]}}");
            format!("{kind} apply -f {}", write(&cluster, "a.yaml", &text))
        };
        let list_package_keys = "get /icp/unit/ --prefix --keys-only";
        let before = cluster.ok(list_package_keys).await;
        cluster
            .exits(
                &format!("{} --dry-run", apply_line("dep.jar, lib:9")),
                exit::NOT_FOUND,
                "there is no package lib:9",
            )
            .await;
        let line = apply_line("dep.jar, lib:1.0");
        let preview = cluster.json(&format!("{line} --dry-run")).await;
        assert_eq!(cluster.ok(list_package_keys).await, before);
        cluster.exits(&format!("{kind} describe a"), exit::NOT_FOUND, "there is no").await;

        // The preview names the package in which `dep.jar` would be stored.
        assert!(preview.to_string().contains("cp-dep.jar.of-"), "{preview}");
        assert_eq!(cluster.json(&line).await["differences"], preview["differences"]);
        assert_eq!(cluster.json(&format!("{line} --dry-run")).await["differences"], serde_json::json!([]));
    }
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_shows_the_diff_of_a_script_and_describe_shows_the_whole_script() {
    let (cluster, nodes) = start_with_package().await;
    // The script has an escape sequence, which must be escaped.
    let script = |last_line: &str| format!("1\n2\n3\n4\n5 \u{1b}[2J\n{last_line}\n");
    let expected_script = "Script\n  1\n  2\n  3\n  4\n  5 \\u{1b}[2J\n  old\n";
    let expected_diff = "  @@ -3,4 +3,4 @@\n   3\n   4\n   5 \\u{1b}[2J\n  -old\n  +new\n";
    for ((kind, settings), name) in KINDS.into_iter().zip(["a.sql", "a.py"]) {
        let path = write(&cluster, name, &script("old"));
        let file = write(&cluster, "a.yaml", &format!("name: a\n{settings}\nrun: {{jar: {name}}}"));
        let printed = async |line: String| {
            let result = cluster.ctl(&line).await;
            assert_eq!(result.code, 0, "{line}: {result:?}");
            result.stdout
        };
        assert!(printed(format!("{kind} apply -f {file} --dry-run")).await.contains("  +old\n"));
        printed(format!("{kind} apply -f {file}")).await;
        printed(format!("run submit --trigger-id {name} --mode application {path}")).await;
        for line in [format!("{kind} describe a"), format!("run describe {name}")] {
            let description = printed(line).await;
            assert!(description.contains(expected_script), "{description}");
        }
        write(&cluster, name, &script("new"));
        let preview = printed(format!("{kind} apply -f {file} --dry-run")).await;
        assert!(preview.contains(expected_diff), "{preview}");
    }
    stop_all(cluster, nodes).await;
}
