//! Parses the fields of a run request, including its labels, from a query, a form or a JSON body.

use std::collections::BTreeMap;

use flink_rest::{RestError, Route, RunRequest, labels};
use http::StatusCode;
use records::Rejection;
use records::record::Labels;

/// The fields that one or more parts of a request set.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    request: RunRequest,
    labels: Labels,
}

impl Fields {
    /// Parses the parameters of a query, or the text parts of a form.
    pub fn of_pairs(route: Route, pairs: Vec<(String, String)>) -> Result<Self, RestError> {
        let (items, query) = labels::split_query(pairs)?;
        let request = RunRequest::from_query(route, &query)?;
        let (single, object) = (Labels::parse(&items).map_err(invalid)?, labels::from_query(&query)?);
        Ok(Self { request, labels: Labels::new(single.as_map().iter().chain(&object)).map_err(invalid)? })
    }

    /// Parses a JSON body.
    pub fn of_body(route: Route, body: &[u8]) -> Result<Self, RestError> {
        let request = RunRequest::from_body(route, body)?;
        Ok(Self { request, labels: Labels::new(labels::from_body(route, body)?).map_err(invalid)? })
    }

    /// Merges `body` into the fields of a query. It takes precedence field by field, and label by label.
    pub fn merge(self, body: Self) -> Result<Self, RestError> {
        let labels: BTreeMap<_, _> = self.labels.as_map().iter().chain(body.labels.as_map()).collect();
        let labels = Labels::new(labels).map_err(invalid)?;
        Ok(Self { request: RunRequest::merge(self.request, body.request)?, labels })
    }

    /// Validates the merged request.
    pub fn checked(self, route: Route) -> Result<(RunRequest, Labels), RestError> {
        Ok((self.request.checked(route)?, self.labels))
    }
}

fn invalid(rejection: Rejection) -> RestError {
    RestError::new(StatusCode::BAD_REQUEST, rejection.text)
}
