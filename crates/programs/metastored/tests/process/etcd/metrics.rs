//! Compares the names and types of our metrics with those of a real etcd, and with the tables in
//! docs/reference/etcd-compat.md that list which of etcd's metrics we export.

use std::collections::BTreeMap;

use crate::etcd::member::{FREE_PORT_FLAGS, Member};
use crate::support::http_request;

/// The metrics of a real etcd, one `NAME TYPE` on each line.
const RECORDED: &str = include_str!("../../../testdata/etcd-3.7.3/metrics.txt");
const COMPAT_DOC: &str = include_str!("../../../../../../docs/reference/etcd-compat.md");

/// Returns the names in the first column of a Markdown table. A trailing `*` in a name is a wildcard.
fn listed(table: &str) -> Vec<&str> {
    let rows = table.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    rows.flat_map(|cell| cell.split(", ")).map(|name| name.trim_matches('`')).collect()
}

fn is_in(names: &[&str], name: &str) -> bool {
    names.iter().any(|listed| match listed.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => *listed == name,
    })
}

#[test]
fn etcd_metrics_have_etcds_types_and_the_docs_list_which_are_exported() {
    let dir = tempfile::tempdir().unwrap();
    let member =
        &mut Member::start(&[FREE_PORT_FLAGS, &["--data-dir", dir.path().to_str().unwrap()]].concat());
    let (head, text) = http_request(&member.ready(), "GET", "/metrics", "*/*");
    assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
    let name_and_type = |line: &'static str| line.split_once(' ').unwrap();
    let etcds: BTreeMap<_, _> = RECORDED.lines().map(name_and_type).collect();
    let ours = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let ours: BTreeMap<_, _> = ours.filter(|(name, _)| !name.starts_with("metastore_")).collect();
    for (name, metric_type) in &ours {
        assert_eq!(etcds.get(name), Some(metric_type), "{name} is missing in etcd or has another type there");
    }
    let section = COMPAT_DOC.split("\n## Metrics\n").nth(1).unwrap();
    let (exported, missing) = section.split_once("\n### Metrics that are not exported").unwrap();
    let (exported, missing) = (listed(exported), listed(missing));
    for name in etcds.keys() {
        assert_eq!(is_in(&exported, name), ours.contains_key(name), "{name} in the page's first table");
        assert_eq!(is_in(&missing, name), !ours.contains_key(name), "{name} in the page's second table");
    }
    let stale: Vec<_> = exported.iter().filter(|name| !ours.contains_key(*name)).collect();
    assert!(stale.is_empty(), "docs/reference/etcd-compat.md has {stale:?}, which are not exported");
}
