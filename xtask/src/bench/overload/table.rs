//! Formats the trials of `--overload` as a Markdown table, with one line for each.

use serde_json::Value;

use super::is_generator_late;

/// A heading, and the function that formats a trial's cell. A closed loop lacks the fields of some cells.
type Column = (&'static str, fn(&Value) -> Option<String>);

const COLUMNS: [Column; 20] = [
    ("limit", |row| row["limit"].as_str().map(str::to_owned)),
    ("server", |row| row["server"].as_str().map(str::to_owned)),
    ("offered", |row| Some(row["times"].as_f64().map_or("closed loop".into(), |times| times.to_string()))),
    ("goodput", |row| Some(format!("{:.2}", row["goodput"].as_f64()?))),
    ("sent/s", |row| per_second(row, "sent")),
    ("in time/s", |row| per_second(row, "operations")),
    ("p99, ms", |row| Some(format!("{:.0}", row["p99_us"].as_f64()? / 1e3))),
    ("rejected (in the warm-up)", |row| {
        Some(format!("{} ({})", row["rejected"], row["rejected_in_warm_up"]))
    }),
    ("p50 of a rejection, ms", |row| Some(format!("{:.0}", row["rejection_p50_ms"].as_f64()?))),
    ("timeouts", |row| count(row, "timeouts")),
    ("no leader", |row| count(row, "no_leader")),
    ("other errors", |row| {
        Some(row["errors"].as_object()?.values().filter_map(Value::as_u64).sum::<u64>().to_string())
    }),
    ("next put, s", recovery),
    ("leases lost", |row| share(row, "leases_lost", "leases")),
    ("elections", |row| Some(count(row, "elections").unwrap_or_else(|| "unknown".into()))),
    ("light client's puts", |row| share(row, "light_acknowledged", "light_sent")),
    ("peak of a member, MiB", |row| count(row, "peak_mib")),
    ("CPU, s", |row| Some(format!("{:.2}", row["cpu_seconds"].as_f64()?))),
    ("CPU per response, µs", cpu_per_response),
    ("", |row| is_generator_late(row).then(|| "**the load generator was late**".into())),
];

pub(crate) fn markdown(rows: &[Value]) -> String {
    let headings = COLUMNS.map(|(heading, _)| heading).join(" | ");
    let lines: String = rows.iter().map(line).collect();
    format!("| {headings} |\n{}|\n{lines}", "|---".repeat(COLUMNS.len()))
}

pub(crate) fn line(row: &Value) -> String {
    format!("| {} |\n", COLUMNS.map(|(_, cell)| cell(row).unwrap_or_default()).join(" | "))
}

fn count(row: &Value, field: &str) -> Option<String> {
    Some(row[field].as_u64()?.to_string())
}

fn share(row: &Value, part: &str, whole: &str) -> Option<String> {
    Some(format!("{} of {}", count(row, part)?, count(row, whole)?))
}

fn per_second(row: &Value, field: &str) -> Option<String> {
    Some(format!("{:.1}", row[field].as_f64()? / row["seconds"].as_f64()?))
}

fn recovery(row: &Value) -> Option<String> {
    let recovery_ms = row.get("recovery_ms")?.as_f64();
    Some(recovery_ms.map_or("none".into(), |ms| format!("{:.1}", ms / 1e3)))
}

/// Divides the CPU time of all members by the acknowledgements and rejections that arrived in time.
fn cpu_per_response(row: &Value) -> Option<String> {
    let responses = row["operations"].as_f64()? + row["rejected"].as_f64()?;
    let cpu_us = row["cpu_seconds"].as_f64()? * 1e6;
    (responses > 0.0).then(|| format!("{:.0}", cpu_us / responses))
}
