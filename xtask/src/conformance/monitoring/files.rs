//! Reads the alert rules and dashboards in `deploy/monitoring`, and finds the selectors in their queries. Checks that each
//! alert has a runbook and promtool tests, that each metric is documented, and that each panel shows only the chosen cluster.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::tools;

/// Labels that Prometheus adds to each scrape target. They start with `metastore_`, but [`selectors`] must skip them.
const TARGET_LABELS: [&str; 2] = ["metastore_cluster", "metastore_role"];

/// The manual's page that has a section for each alert.
const RUNBOOK: &str = "docs/operate/alerts.md";

pub(crate) const CLUSTER_DASHBOARD: &str = "dashboard.json";
pub(crate) const DEPLOYMENTS_DASHBOARD: &str = "deployments-dashboard.json";

pub(crate) fn directory() -> PathBuf {
    tools::root().join("deploy/monitoring")
}

pub(crate) fn read(name: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(directory().join(name))
        .with_context(|| format!("reading deploy/monitoring/{name}"))
}

/// Returns the name and the text of each rule.
fn rules() -> anyhow::Result<Vec<(String, String)>> {
    let text = read("alerts.yml")?;
    let rules = text.split("- alert: ").skip(1).filter_map(|rule| rule.split_once('\n'));
    Ok(rules.map(|(name, rule)| (name.to_owned(), rule.to_owned())).collect())
}

/// Checks that each rule links to its own section of the manual, which states the rule's severity and delay.
pub(crate) fn check_runbooks() -> anyhow::Result<()> {
    let page = std::fs::read_to_string(tools::root().join(RUNBOOK)).context(RUNBOOK)?;
    let rules = rules()?;
    for (name, rule) in &rules {
        let link = format!("runbook: {RUNBOOK}#{}", name.to_lowercase());
        ensure!(rule.lines().any(|line| line.trim() == link), "{name} needs the annotation {link}");
        let value = |key: &str| rule.split_once(key)?.1.split_whitespace().next();
        let severity = value("severity: ").with_context(|| format!("{name} has no severity"))?;
        let delay = value(" for: ").map_or("at once".to_owned(), |delay| format!("after `{delay}`"));
        let start = format!("\n### {name}\n\n`{severity}` {delay}.");
        ensure!(page.contains(&start), "{RUNBOOK} needs a section that starts with:{start}");
    }
    ensure!(page.matches("\n### ").count() == rules.len(), "{RUNBOOK} has a section without a rule");
    Ok(())
}

/// Returns the queries of all panels of a dashboard, with Grafana's variables still in them.
pub(crate) fn dashboard_queries(file: &str) -> anyhow::Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(&read(file)?)?;
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    targets.map(|target| Ok(target["expr"].as_str().context("a target has no expr")?.to_owned())).collect()
}

pub(crate) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns the PromQL selectors in a text: each metric name, with its `{label matchers}` if it has any.
pub(crate) fn selectors(text: &str) -> Vec<&str> {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let (mut found, mut rest) = (Vec::new(), text);
    while let Some(start) = rest.find(is_name_char) {
        rest = &rest[start..];
        let (name, after) = rest.split_at(rest.find(|c| !is_name_char(c)).unwrap_or(rest.len()));
        let matchers_len = after.find('}').filter(|_| after.starts_with('{')).map_or(0, |end| end + 1);
        let has_prefix =
            ["metastore_", "etcd_", "grpc_", "process_"].iter().any(|prefix| name.starts_with(prefix));
        let (selector, remainder) = rest.split_at(name.len() + matchers_len);
        if matchers_len > 0 || (has_prefix && !TARGET_LABELS.contains(&name)) {
            found.push(selector);
        }
        rest = remainder;
    }
    found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn page(path: &str) -> String {
        std::fs::read_to_string(tools::root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    fn queries_of_both_dashboards() -> Vec<String> {
        [CLUSTER_DASHBOARD, DEPLOYMENTS_DASHBOARD].map(|file| dashboard_queries(file).unwrap()).concat()
    }

    /// Returns the names of all series in the tables of `docs/reference`, and of the two that Prometheus adds.
    fn documented_series() -> BTreeSet<String> {
        let etcd = page("docs/reference/etcd-compat.md");
        let (_, etcd) = etcd.split_once("\n## Metrics\n").unwrap();
        let (etcd, _) = etcd.split_once("\n### Metrics that are not exported").unwrap();
        let mut series = BTreeSet::from(["up", "ALERTS"].map(String::from));
        for row in etcd.lines().chain(page("docs/reference/metrics.md").lines()) {
            let Some((names, rest)) = row.strip_prefix("| `").and_then(|row| row.split_once("` |")) else {
                continue;
            };
            for name in names.split("`, `") {
                // The second column is the metric's type, except in the table of etcd's metrics.
                let suffixes: &[&str] = match rest.split_whitespace().next() {
                    _ if name == "etcd_disk_wal_fsync_duration_seconds" => &["_bucket"],
                    Some("histogram") => &["_bucket", "_sum", "_count"],
                    Some("counter") => &["_total"],
                    Some("info") => &["_info"],
                    _ => &[""],
                };
                series.extend(suffixes.iter().map(|suffix| format!("{name}{suffix}")));
            }
        }
        series
    }

    #[test]
    fn labels_and_functions_are_not_selectors() {
        let query =
            r#"max by (metastore_cluster) (rate(etcd_a_total{b="c"}[5m])) unless up{d!=""} or metastore_e"#;
        assert_eq!(selectors(query), [r#"etcd_a_total{b="c"}"#, r#"up{d!=""}"#, "metastore_e"]);
    }

    #[test]
    fn every_alert_has_a_runbook_and_a_promtool_test() {
        check_runbooks().unwrap();
        let tests = read("alerts.test.yml").unwrap();
        for (name, _) in rules().unwrap() {
            // The first assertion on an alert expects no samples, and defines its query as the YAML anchor `&NAME`.
            // Later assertions refer to the query as `*NAME`. One of them must expect samples, so it has no `[]`.
            let silent = format!(
                "exp_samples: [], expr: &{name} 'count by (metastore_cluster) (ALERTS{{alertname=\"{name}\""
            );
            assert!(tests.contains(&silent), "no test shows that {name} stays silent");
            let fires = |line: &str| line.ends_with(&format!("expr: *{name} }}")) && !line.contains("[]");
            assert!(tests.lines().any(fires), "no test shows that {name} fires");
        }
    }

    #[test]
    fn every_metric_of_the_rules_their_runbooks_and_the_dashboard_is_in_the_reference() {
        let documented = documented_series();
        let mut texts = queries_of_both_dashboards();
        texts.push(page(RUNBOOK));
        for (_, rule) in rules().unwrap() {
            texts.push(rule.lines().filter(|line| !line.trim_start().starts_with('#')).collect());
        }
        for selector in texts.iter().flat_map(|text| selectors(text)) {
            let name = selector.split('{').next().unwrap();
            assert!(documented.contains(name), "{name} is not in docs/reference");
        }
    }

    #[test]
    fn every_selector_of_the_dashboard_is_limited_to_the_chosen_cluster() {
        let queries = queries_of_both_dashboards();
        assert!(!queries.is_empty());
        for selector in queries.iter().flat_map(|query| selectors(query)) {
            assert!(selector.contains(r#"metastore_cluster="$cluster""#), "{selector}");
        }
    }
}
