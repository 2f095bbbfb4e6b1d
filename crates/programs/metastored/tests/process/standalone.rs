//! Tests `metastored standalone`, which runs all roles in one process: it serves requests, exports the metrics that
//! docs/reference/metrics.md lists, stops cleanly, and restarts.

use std::collections::BTreeSet;

use crate::support::{Standalone, get, wait_until_ok};

/// Returns the `metastore_*` metric names in the `# TYPE` lines of a scrape.
fn exported(text: &str) -> BTreeSet<String> {
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let names = types.filter_map(|line| line.split(' ').next());
    names.filter(|name| name.starts_with("metastore_")).map(str::to_owned).collect()
}

/// Returns each metric name in docs/reference/metrics.md, and whether the metric has labels. A metric with labels is
/// exported only after its first sample.
fn documented() -> Vec<(String, bool)> {
    let page = include_str!("../../../../../docs/reference/metrics.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `metastore_"));
    // metactl exports the metrics of backups.
    let rows = rows.filter(|row| !row.starts_with("backup_"));
    rows.map(|row| {
        let mut cells = row.split('|');
        let name = cells.next().unwrap().trim().trim_end_matches('`');
        let rest = cells.collect::<Vec<_>>().join("|");
        // The page introduces labels with "by `label`".
        let has_labels = rest.contains("by `");
        (format!("metastore_{name}"), has_labels)
    })
    .collect()
}

/// Returns the address of the process's node port, from the node's record in the store.
fn node_address(client: &str) -> String {
    let body = wait_until_ok(client, "/kv//node/?prefix=1");
    let after_field = body.split("node_address").nth(1).unwrap();
    // The address is the first long run of digits, dots and colons after the field's name.
    let is_separator = |c: char| !(c.is_ascii_digit() || c == '.' || c == ':');
    after_field.split(is_separator).find(|word| word.len() > 8).unwrap().to_owned()
}

#[test]
fn standalone_serves_exports_the_documented_metrics_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = Standalone::start(dir.path());
    assert!(
        get(&first.client, "/kv//node/?prefix=1").body.contains("node_address"),
        "the process was ready before its node had registered"
    );
    for address in [&first.client, &first.rest] {
        wait_until_ok(address, "/livez");
        wait_until_ok(address, "/readyz");
    }
    assert_eq!(get(&first.rest, "/run-async").body.trim(), "[]");
    // The three ports together export exactly the documented metrics.
    let node = node_address(&first.client);
    let mut all = BTreeSet::new();
    let page = documented();
    for address in [&first.client, &first.rest, &node] {
        let names = exported(&wait_until_ok(address, "/metrics"));
        assert!(names.contains("metastore_build"), "{names:?}");
        for name in &names {
            assert!(
                page.iter().any(|(known, _)| known == name),
                "{name} is not in docs/reference/metrics.md"
            );
        }
        all.extend(names);
    }
    for (name, has_labels) in &page {
        assert!(
            *has_labels || all.contains(name),
            "docs/reference/metrics.md has {name}, and no process exports it"
        );
    }
    // The process stops cleanly and restarts on the same data.
    assert!(first.stop().success());
    let mut second = Standalone::start(dir.path());
    wait_until_ok(&second.rest, "/readyz");
    assert!(second.stop().success());
}
