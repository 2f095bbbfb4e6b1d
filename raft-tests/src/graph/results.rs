//! Turns the rows of a benchmark's `results.jsonl` into panels: one for each measurement, with a line for each server.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Panel;

/// The measurements that are drawn: the field of a row, and its title.
pub const FIGURES: [(&str, &str); 3] =
    [("a_second", "operations a second"), ("cpu_us", "server CPU an operation, us"), ("p99_us", "p99, us")];

/// Values of one server, by what the figure is drawn over.
type Line = BTreeMap<u64, Vec<f64>>;

/// Replicas, work, what it is drawn over, and the figure's place.
type Figure<'a> = (Option<u64>, &'a str, &'a str, usize);

/// The panels of all measurements that were taken at two points or more.
pub fn panels(rows: &[Value]) -> Vec<Panel> {
    let mut lines: BTreeMap<Figure<'_>, BTreeMap<&str, Line>> = BTreeMap::new();
    for row in rows {
        let text = |field: &str| row[field].as_str().unwrap_or_default();
        let over = row["over"].as_str().unwrap_or("clients");
        for (position, (figure, _)) in FIGURES.iter().enumerate() {
            let (Some(at), Some(value)) = (row[over].as_u64(), row[*figure].as_f64()) else { continue };
            let of = lines.entry((row["members"].as_u64(), text("kind"), over, position)).or_default();
            of.entry(text("server")).or_default().entry(at).or_default().push(value);
        }
    }
    let several = |(_, of): &(_, BTreeMap<&str, Line>)| of.values().any(|line| line.len() > 1);
    let panel = |((members, kind, over, position), of): (Figure<'_>, BTreeMap<&str, Line>)| {
        let all = || of.values().flat_map(|line: &Line| line.keys());
        let (least, most) = (all().min().unwrap_or(&0), all().max().unwrap_or(&0));
        let members = members
            .map(|members| format!(", {members} {}", if members == 1 { "replica" } else { "replicas" }))
            .unwrap_or_default();
        let (_, told) = FIGURES[position];
        Panel {
            title: format!("{kind}{members}: {told}"),
            over: format!("{least} to {most} {over}, logarithmic"),
            lines: of.into_iter().map(|(server, line)| (server.to_owned(), points(line))).collect(),
        }
    };
    lines.into_iter().filter(several).map(panel).collect()
}

/// Medians.
fn points(line: Line) -> Vec<(f64, f64)> {
    let median = |(clients, mut values): (u64, Vec<f64>)| {
        values.sort_by(f64::total_cmp);
        Some(((clients as f64).log2(), *values.get(values.len() / 2)?))
    };
    line.into_iter().filter_map(median).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_figure_has_a_line_for_each_server_with_its_medians() {
        let row = |clients: u64, rate: f64| json!({"kind": "put", "members": 3, "server": "metastore", "clients": clients, "a_second": rate});
        let rows = [row(1, 10.0), row(64, 9000.0), row(64, 100.0), row(64, 200.0)];
        let panels = panels(&rows);
        assert_eq!(panels[0].lines, [("metastore".to_owned(), vec![(0.0, 10.0), (6.0, 200.0)])]);
        assert_eq!(panels[0].title, "put, 3 replicas: operations a second");
        assert_eq!(panels[0].over, "1 to 64 clients, logarithmic");
        assert!(super::panels(&rows[1..]).is_empty(), "a point is no graph");
        let row = |keys: u64| json!({"kind": "a put", "server": "metastore", "over": "keys", "keys": keys, "cpu_us": 9.0});
        let panels = super::panels(&[row(1), row(8)]);
        let [Panel { title, .. }] = &panels[..] else { panic!("one figure is one panel") };
        assert_eq!(title, "a put: server CPU an operation, us");
    }
}
