//! Formats the lines of metrics that have the name of a deployment or a schedule as a label.

use std::fmt::{Display, Write as _};
use std::io::Write as _;

use records::audience::Audience;

/// The name and the help text of a metric. The name of a counter ends with `_total`.
pub(super) type Family = (&'static str, &'static str);

/// The lines of one record or sample, for each of `N` families.
pub(super) struct Lines<const N: usize>([String; N]);

impl<const N: usize> Lines<N> {
    /// Formats at most one value of each family.
    pub(crate) fn of(families: &[Family; N], label: &str, values: [Option<f64>; N]) -> Self {
        let mut lines = Self([const { String::new() }; N]);
        for (at, value) in values.into_iter().enumerate() {
            value.into_iter().for_each(|value| lines.add(families, at, label, value));
        }
        lines
    }

    pub(crate) fn add(&mut self, families: &[Family; N], at: usize, labels: impl Display, value: f64) {
        let _ = writeln!(self.0[at], "{}{{{labels}}} {value}", families[at].0);
    }
}

/// Returns `KEY="NAME"`. Names need no escapes, but any client of the store can write a record's key.
fn label(key: &str, name: &str) -> String {
    format!("{key}=\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// Returns the label of a deployment or a schedule, followed by that of its team.
pub(super) fn labels_of(key: &str, name: &str, team: Option<&str>) -> String {
    team.into_iter().fold(label(key, name), |own, team| format!("{own},{}", label("team", team)))
}

pub(super) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

/// The body of a scrape.
pub(super) struct Exposition<'a> {
    pub out: &'a mut Vec<u8>,
    pub is_open_metrics: bool,
    /// Whose deployments and schedules the scraper may read.
    pub audience: Audience,
}

impl Exposition<'_> {
    pub(crate) fn families<const N: usize>(&mut self, families: &[Family; N], all: &[&Lines<N>]) {
        for (at, family) in families.iter().enumerate() {
            self.header(family);
            all.iter().for_each(|lines| self.out.extend_from_slice(lines.0[at].as_bytes()));
        }
    }

    /// Writes a family of ages, in whole seconds, from each label and its time.
    pub(crate) fn ages<'a>(
        &mut self,
        family: &Family,
        all: impl Iterator<Item = (&'a str, u64)>,
        now_ms: u64,
    ) {
        self.header(family);
        for (label, at_ms) in all {
            let _ = writeln!(self.out, "{}{{{label}}} {}", family.0, now_ms.saturating_sub(at_ms) / 1000);
        }
    }

    fn header(&mut self, (name, help): &Family) {
        let (name, kind) = match name.strip_suffix("_total") {
            Some(family) if self.is_open_metrics => (family, "counter"),
            Some(_) => (*name, "counter"),
            None => (*name, "gauge"),
        };
        let _ = write!(self.out, "# HELP {name} {help}.\n# TYPE {name} {kind}\n");
    }
}
