//! Turns the rows of a benchmark's `results.jsonl` into chart panels: one for each workload and metric. A panel has
//! one line for each server, such as Metastore or etcd.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Panel;

/// The metrics that are drawn: the field of a row, and its title.
pub const METRICS: [(&str, &str); 3] =
    [("a_second", "operations a second"), ("cpu_us", "server CPU an operation, us"), ("p99_us", "p99, us")];

/// One server's measurements, grouped by their x value.
type Series = BTreeMap<u64, Vec<f64>>;

/// Identifies a panel: the number of replicas, the workload, the field on the x axis, and the index in [`METRICS`].
type PanelKey<'a> = (Option<u64>, &'a str, &'a str, usize);

/// Returns a panel for each metric that was measured at two or more x values.
pub fn panels(rows: &[Value]) -> Vec<Panel> {
    let mut lines: BTreeMap<PanelKey<'_>, BTreeMap<&str, Series>> = BTreeMap::new();
    for row in rows {
        let text = |field: &str| row[field].as_str().unwrap_or_default();
        // The field `over` names the parameter that the benchmark varied. The field `kind` names the workload.
        let x_field = row["over"].as_str().unwrap_or("clients");
        for (column, (metric, _)) in METRICS.iter().enumerate() {
            let (Some(x), Some(value)) = (row[x_field].as_u64(), row[*metric].as_f64()) else { continue };
            let by_server =
                lines.entry((row["members"].as_u64(), text("kind"), x_field, column)).or_default();
            by_server.entry(text("server")).or_default().entry(x).or_default().push(value);
        }
    }
    let is_drawable =
        |(_, by_server): &(_, BTreeMap<&str, Series>)| by_server.values().any(|line| line.len() > 1);
    let panel = |((members, kind, x_field, column), by_server): (PanelKey<'_>, BTreeMap<&str, Series>)| {
        let x_values = || by_server.values().flat_map(|line: &Series| line.keys());
        let (min_x, max_x) = (x_values().min().unwrap_or(&0), x_values().max().unwrap_or(&0));
        let members = members
            .map(|members| format!(", {members} {}", if members == 1 { "replica" } else { "replicas" }))
            .unwrap_or_default();
        let (_, metric_title) = METRICS[column];
        Panel {
            title: format!("{kind}{members}: {metric_title}"),
            x_label: format!("{min_x} to {max_x} {x_field}, logarithmic"),
            lines: by_server.into_iter().map(|(server, line)| (server.to_owned(), points(line))).collect(),
        }
    };
    lines.into_iter().filter(is_drawable).map(panel).collect()
}

/// Returns the median at each x value, on a logarithmic x axis.
fn points(line: Series) -> Vec<(f64, f64)> {
    let median = |(x, mut values): (u64, Vec<f64>)| {
        values.sort_by(f64::total_cmp);
        Some(((x as f64).log2(), *values.get(values.len() / 2)?))
    };
    line.into_iter().filter_map(median).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_panel_has_a_line_of_medians_for_each_server() {
        let row = |clients: u64, rate: f64| json!({"kind": "put", "members": 3, "server": "metastore", "clients": clients, "a_second": rate});
        let rows = [row(1, 10.0), row(64, 9000.0), row(64, 100.0), row(64, 200.0)];
        let panels = panels(&rows);
        assert_eq!(panels[0].lines, [("metastore".to_owned(), vec![(0.0, 10.0), (6.0, 200.0)])]);
        assert_eq!(panels[0].title, "put, 3 replicas: operations a second");
        assert_eq!(panels[0].x_label, "1 to 64 clients, logarithmic");
        assert!(super::panels(&rows[1..]).is_empty(), "a single point gets no panel");
        let row = |keys: u64| json!({"kind": "a put", "server": "metastore", "over": "keys", "keys": keys, "cpu_us": 9.0});
        let panels = super::panels(&[row(1), row(8)]);
        let [Panel { title, .. }] = &panels[..] else { panic!("expected one panel for one metric") };
        assert_eq!(title, "a put: server CPU an operation, us");
    }
}
