//! Names and kinds of a real etcd's metrics beside ours, and beside the page that says which are missing.

use std::collections::BTreeMap;

use crate::etcd::member::{ALONE, Member};
use crate::support::ask;

const RECORDED: &str = include_str!("../../../testdata/etcd-3.7.3/metrics.txt");
const PAGE: &str = include_str!("../../../../../docs/reference/etcd-compat.md");

/// The names in the first column of a table; `*` at the end of one stands for anything.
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
fn what_has_etcds_name_is_what_etcd_has_and_the_page_tells_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let client = &mut Member::start(&[ALONE, &["--data-dir", dir.path().to_str().unwrap()]].concat(), |_| ());
    let (head, text) = ask(&client.ready(), "GET", "/metrics", "*/*");
    assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
    let kinds = |line: &'static str| line.split_once(' ').unwrap();
    let theirs: BTreeMap<_, _> = RECORDED.lines().map(kinds).collect();
    let ours = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let ours: BTreeMap<_, _> = ours.filter(|(name, _)| !name.starts_with("metastore_")).collect();
    for (name, kind) in &ours {
        assert_eq!(theirs.get(name), Some(kind), "{name} is not what etcd has");
    }
    let section = PAGE.split("\n## Metrics\n").nth(1).unwrap();
    let (same, missing) = section.split_once("\n### Metrics that are not exported").unwrap();
    let (same, missing) = (listed(same), listed(missing));
    for name in theirs.keys() {
        assert_eq!(is_in(&same, name), ours.contains_key(name), "{name} in the page's first table");
        assert_eq!(is_in(&missing, name), !ours.contains_key(name), "{name} in the page's second table");
    }
    let gone: Vec<_> = same.iter().filter(|name| !ours.contains_key(*name)).collect();
    assert!(gone.is_empty(), "docs/reference/etcd-compat.md has {gone:?}, which are not exported");
}
