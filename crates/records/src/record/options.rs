//! Defines what a submitter states about a run beyond Flink's request.

use std::collections::BTreeMap;

use meta_client::{Extra, RecordError};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::unreadable;
use super::labels::Labels;
use crate::refusal::Rejection;

/// What a submitter states about a run beyond Flink's request. A retry must state the same.
// Each field is stored under its JSON name in the `extra` of the run, the job and the token. The functions below work
// on the JSON form, so a new field needs only its line here. Its default must mean "not stated", and it must not have
// `skip_serializing_if`. Every user of the REST API can read these fields.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct RunOptions {
    /// The run's labels: at most 16, with keys and values of 1 to 63 bytes.
    pub labels: BTreeMap<String, String>,
}

impl RunOptions {
    /// Normalizes the options of a request and checks their limits. Stored options are not checked, because a later
    /// release may have other limits.
    pub fn validated(mut self) -> Result<Self, Rejection> {
        self.labels = Labels::new(self.labels)?.into();
        Ok(self)
    }

    /// Returns every option by its JSON name. A token stores all, so that an absent one is known to be unrecorded.
    pub fn fields(&self) -> Extra {
        match serde_json::json!(self) {
            Value::Object(fields) => fields,
            _ => unreachable!("a struct serializes to an object"),
        }
    }

    /// Returns the options that do not have their default, by their JSON names. A run and a job store only these.
    pub fn stated(&self) -> Extra {
        self.differing(&Self::default())
    }

    /// Returns the options whose value differs in `other`.
    pub(crate) fn differing(&self, other: &Self) -> Extra {
        if self == other {
            return Extra::new();
        }
        let other = other.fields();
        self.fields().into_iter().filter(|(name, value)| other.get(name) != Some(value)).collect()
    }

    pub(super) fn read(extra: &Extra) -> Result<Self, RecordError> {
        Self::deserialize(extra).map_err(|error| {
            // serde's error does not name the field.
            let fails =
                |field: &(String, Value)| Self::deserialize(Extra::from_iter([field.clone()])).is_err();
            unreadable(&extra.clone().into_iter().find(fails).unwrap_or_default().0, &error)
        })
    }
}

impl From<Labels> for RunOptions {
    fn from(labels: Labels) -> Self {
        let mut options = Self::default();
        options.labels.extend(BTreeMap::from(labels));
        options
    }
}
