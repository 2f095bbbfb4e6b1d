//! Reads the labels of a job.

use std::collections::BTreeMap;

use super::Job;

/// The field of a job's record that holds its labels, as an object of strings.
const LABELS: &str = "labels";

impl Job {
    /// Returns the labels that the job's run was submitted with.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let labels = self.extra.get(LABELS).and_then(|labels| labels.as_object()).into_iter().flatten();
        labels.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect()
    }
}
