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

        assert!(preview.to_string().contains("cp-dep.jar:"), "{preview}");
        assert_eq!(site.json(&line).await["differences"], preview["differences"]);
        assert_eq!(site.json(&format!("{line} --dry-run")).await["differences"], serde_json::json!([]));
    }
    end(site, nodes).await;
}
