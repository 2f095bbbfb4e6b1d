//! Reads the labels of a run request, which [`crate::RunRequest`] does not hold. The caller validates them.

use std::collections::BTreeMap;

use crate::error::RestError;
use crate::query::Query;
use crate::run_query::json_of;
use crate::run_request::{Route, bad_body};
use crate::{coerce, json};

/// The field, and the query parameter, that holds all labels as a JSON object.
const LABELS: &str = "labels";
/// The query parameter that holds one label as `KEY=VALUE`. It may be repeated.
const LABEL: &str = "label";

/// Splits the pairs of a query or a form into the values of `label` and the other parameters.
pub fn split_query(pairs: Vec<(String, String)>) -> Result<(Vec<String>, Query), RestError> {
    let (labels, others): (Vec<_>, Vec<_>) = pairs.into_iter().partition(|(name, _)| name == LABEL);
    Ok((labels.into_iter().map(|(_, item)| item).collect(), Query::of_pairs(others)?))
}

/// Reads the parameter `labels`.
pub fn from_query(query: &Query) -> Result<BTreeMap<String, String>, RestError> {
    let labels = query.trimmed(LABELS).map(|text| json_of(LABELS, text, coerce::string_map));
    Ok(labels.transpose()?.flatten().unwrap_or_default())
}

/// Reads the field `labels` of a body that [`crate::RunRequest::from_body`] has accepted.
pub fn from_body(route: Route, body: &[u8]) -> Result<BTreeMap<String, String>, RestError> {
    // An empty body is accepted, but is not JSON.
    let fields = json::with_literal_numbers(body).unwrap_or_default();
    let labels = coerce::string_map(&fields[LABELS]).map_err(|mismatch| {
        bad_body(route, &format!("{LABELS}: expected {}, found {}", mismatch.expected, mismatch.found))
    })?;
    Ok(labels.unwrap_or_default())
}
