//! Converts a report of the plugin's `MetricsReporter` to Prometheus's text format.
//!
//! A job's code can write any report. So every name gets the prefix `flink_`, the labels of targets are renamed, and the
//! size is limited. The report has the texts unchanged, because a secret would not be found once its characters are
//! replaced.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::rc::Rc;

use flink_api::mask::Mask;
use serde::Deserialize;

const FORMAT_VERSION: u32 = 1;
const MAX_RESPONSE_BYTES: usize = 16 << 20;
const MAX_SAMPLES: usize = 50_000;
const MAX_LABELS: usize = 32;
/// The length at which a name or a label's value is cut, in characters.
const MAX_TEXT_CHARS: usize = 256;
/// The length at which Flink cuts the name of an operator, in UTF-16 units.
const OPERATOR_NAME_UNITS: usize = 80;

/// The variables that change with a restart, a move or an upgrade, each of which would start new series.
const UNSTABLE: [&str; 5] = ["application_id", "host", "job_id", "task_attempt_id", "task_attempt_num"];
/// The labels that only Prometheus, the target and this module may set, besides those that start with `metastore_` or `__`.
const RESERVED: [&str; 7] = ["deployment", "instance", "job", "process", "quantile", "run", "schedule"];

#[derive(Deserialize)]
struct Report {
    v: u32,
    /// Oldest first.
    groups: Vec<Group>,
    /// The number of samples that did not fit into the report.
    omitted: u32,
}

/// The metrics of one of Flink's metric groups.
#[derive(Deserialize)]
struct Group {
    scope: String,
    variables: BTreeMap<String, String>,
    /// Each has a name, a value and, for a histogram, a quantile. A value is text because it may be NaN.
    samples: Vec<(String, String, Option<f64>)>,
}

/// Returns `None` for a malformed report. The parser's error is dropped, because it could quote a secret.
pub(super) fn of_report(report: &[u8], mask: &Mask) -> Option<String> {
    let report = serde_json::from_slice::<Report>(report).ok().filter(|report| report.v == FORMAT_VERSION)?;
    let (mut series, mut bytes, mut omitted) = (BTreeMap::new(), 0, u64::from(report.omitted));
    for group in &report.groups {
        let Some(labels) = labels(&group.variables, mask) else {
            omitted += group.samples.len() as u64;
            continue;
        };
        let scope = identifier(&masked(&group.scope, mask));
        for (name, value, quantile) in &group.samples {
            let name = format!("flink_{scope}_{}", identifier(&masked(name, mask)));
            let quantile = quantile.map(|quantile| format!("quantile=\"{}\"", number(quantile)));
            let value = number(value.parse().ok()?);
            let size = name.len()
                + labels.len()
                + quantile.as_ref().map_or(0, String::len)
                + value.len()
                + "{,} \n".len();
            if series.len() >= MAX_SAMPLES || bytes + size > MAX_RESPONSE_BYTES {
                omitted += 1;
                continue;
            }
            bytes += size;
            // While a task restarts, its new attempt replaces the old one.
            series.insert((name, labels.clone(), quantile), value);
        }
    }
    let mut text = String::with_capacity(bytes);
    for ((name, labels, quantile), value) in &series {
        let quantile = quantile.as_deref().unwrap_or_default();
        let comma = if labels.is_empty() || quantile.is_empty() { "" } else { "," };
        // Writing into a String cannot fail.
        let _ = match labels.is_empty() && quantile.is_empty() {
            true => writeln!(text, "{name} {value}"),
            false => writeln!(text, "{name}{{{labels}{comma}{quantile}}} {value}"),
        };
    }
    let _ = writeln!(text, "metastore_flink_omitted_samples {omitted}");
    Some(text)
}

/// Returns the text between the braces of a sample, or `None` if there are too many labels.
fn labels(variables: &BTreeMap<String, String>, mask: &Mask) -> Option<Rc<str>> {
    let mut labels = BTreeMap::new();
    // To Prometheus, an empty label is an absent one.
    for (key, value) in
        variables.iter().filter(|(key, value)| !value.is_empty() && !UNSTABLE.contains(&key.as_str()))
    {
        let value = match key.as_str() {
            // Masking a short secret here would give it away, and merge the subtasks.
            "subtask_index" if value.len() < 6 => value.clone(),
            "operator_name" if value.encode_utf16().count() == OPERATOR_NAME_UNITS => {
                // Flink's cut may have left the start of a secret, which `take` holds back. A sink keeps its suffix.
                let suffix = [": Writer", ": Committer"].into_iter().find(|suffix| value.ends_with(suffix));
                let (name, suffix) = value.split_at(value.len() - suffix.map_or(0, str::len));
                String::from_utf8_lossy(&mask.take(&mut name.into(), false)).into_owned() + suffix
            }
            _ => masked(value, mask),
        };
        let value = cut(&value).replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        labels.insert(label_name(&masked(key, mask)), value);
    }
    let pairs: Vec<_> = labels.iter().map(|(name, value)| format!("{name}=\"{value}\"")).collect();
    (pairs.len() <= MAX_LABELS).then(|| pairs.join(",").into())
}

fn label_name(key: &str) -> String {
    let name = identifier(key);
    let is_reserved = RESERVED.contains(&name.as_str()) || name.starts_with("metastore_");
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic());
    if is_reserved || !is_valid { format!("exported_{name}") } else { name }
}

/// Hides the secrets in a text. A mask finds a short secret only between quotes.
fn masked(text: &str, mask: &Mask) -> String {
    let quoted = mask.apply(&format!("\"{text}\""));
    let rest = quoted.strip_prefix('"').unwrap_or(&quoted);
    rest.strip_suffix('"').unwrap_or(rest).to_owned()
}

fn identifier(text: &str) -> String {
    cut(text).replace(|character: char| !character.is_ascii_alphanumeric(), "_")
}

fn cut(text: &str) -> &str {
    text.char_indices().nth(MAX_TEXT_CHARS).map_or(text, |(end, _)| &text[..end])
}

fn number(value: f64) -> String {
    match value.abs() {
        f64::INFINITY => if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned(),
        size if size == 0.0 || (1e-6..1e16).contains(&size) => value.to_string(),
        _ => format!("{value:e}"),
    }
}
