//! Tests what `apply --dry-run` and `describe` print for deployments and schedules.

use crate::site::{Site, end, with_lib};

/// Each command with the settings that its file needs.
const KINDS: [(&str, &str); 2] = [("deployment", ""), ("schedule", "cron: '@yearly'")];

fn write(site: &Site, name: &str, text: &str) -> String {
    let path = site.dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_stores_nothing_and_reports_what_apply_does() {
    let (site, nodes) = with_lib().await;
    let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");
    for (kind, settings) in KINDS {
        write(&site, "dep.jar", kind);
        let apply = |packages: &str| {
            let text =
                format!("name: a\n{settings}\nrun: {{jar: {jar}, parallelism: 99, classpath: [{packages}]}}");
            format!("{kind} apply -f {}", write(&site, "a.yaml", &text))
        };
        let keys = "get /icp/unit/ --prefix --keys-only";
        let before = site.ok(keys).await;
        site.fails(&format!("{} --dry-run", apply("dep.jar, lib:9")), 5, "there is no package lib:9").await;
        let line = apply("dep.jar, lib:1.0");
        let preview = site.json(&format!("{line} --dry-run")).await;
        assert_eq!(site.ok(keys).await, before);
        site.fails(&format!("{kind} describe a"), 5, "there is no").await;

        assert!(preview.to_string().contains("cp-dep.jar.of-"), "{preview}");
        assert_eq!(site.json(&line).await["differences"], preview["differences"]);
        assert_eq!(site.json(&format!("{line} --dry-run")).await["differences"], serde_json::json!([]));
    }
    end(site, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_shows_the_changed_lines_of_a_script_and_describe_shows_all() {
    let (site, nodes) = with_lib().await;
    let script =
        |password: &str, last: &str| format!("1\n2\n3\n4\n5 \u{1b}[2J\n'password' = '{password}'\n{last}\n");
    let whole = "Script\n  1\n  2\n  3\n  4\n  5 \\u{1b}[2J\n  'password' = '******'\n  old\n";
    let changed = "  @@ -3,5 +3,5 @@\n   3\n   4\n   5 \\u{1b}[2J\n  -'password' = '******'\n  -old\n  \
                   +'password' = '******'\n  +new\n";
    for ((kind, settings), name) in KINDS.into_iter().zip(["a.sql", "a.py"]) {
        let path = write(&site, name, &script("sesame", "old"));
        let file = write(&site, "a.yaml", &format!("name: a\n{settings}\nrun: {{jar: {name}}}"));
        let printed = async |line: String| {
            let did = site.ctl(&line).await;
            assert!(did.code == 0 && !did.out.contains("sesame"), "{line}: {did:?}");
            did.out
        };
        assert!(printed(format!("{kind} apply -f {file} --dry-run")).await.contains("  +old\n"));
        printed(format!("{kind} apply -f {file}")).await;
        printed(format!("run submit --trigger-id {name} --mode application {path}")).await;
        for line in [format!("{kind} describe a"), format!("run describe {name}")] {
            let description = printed(line).await;
            assert!(description.contains(whole), "{description}");
        }
        write(&site, name, &script("sesame2", "new"));
        let preview = printed(format!("{kind} apply -f {file} --dry-run")).await;
        assert!(preview.contains(changed), "{preview}");
    }
    end(site, nodes).await;
}
