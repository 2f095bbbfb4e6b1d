//! Parses the fields of a run request, including its options, from a query, a form or a JSON body.

use flink_rest::{RestError, Route, RunRequest, labels};
use records::Rejection;
use records::record::{Labels, RunOptions};

use crate::error::bad_request;

/// The fields that one or more parts of a request set.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    request: RunRequest,
    options: RunOptions,
}

impl Fields {
    /// Parses the parameters of a query, or the text parts of a form.
    pub fn of_pairs(route: Route, pairs: Vec<(String, String)>) -> Result<Self, RestError> {
        let (items, query) = labels::split_query(pairs)?;
        let (request, mut options) = (RunRequest::from_query(route, &query)?, RunOptions::default());
        let (single, object) = (Labels::parse(&items).map_err(invalid)?, labels::from_query(&query)?);
        options.labels = Labels::new(single.as_map().iter().chain(&object)).map_err(invalid)?.into();
        Ok(Self { request, options })
    }

    /// Parses a JSON body.
    pub fn of_body(route: Route, body: &[u8]) -> Result<Self, RestError> {
        let (request, mut options) = (RunRequest::from_body(route, body)?, RunOptions::default());
        options.labels = labels::from_body(route, body)?;
        Ok(Self { request, options: options.validated().map_err(invalid)? })
    }

    /// Merges `body` into the fields of a query. It takes precedence field by field, and label by label.
    pub fn merge(self, body: Self) -> Result<Self, RestError> {
        let mut options = self.options;
        options.labels.extend(body.options.labels);
        let options = options.validated().map_err(invalid)?;
        Ok(Self { request: RunRequest::merge(self.request, body.request)?, options })
    }

    /// Validates the merged request.
    pub fn checked(self, route: Route) -> Result<(RunRequest, RunOptions), RestError> {
        Ok((self.request.checked(route)?, self.options))
    }
}

fn invalid(rejection: Rejection) -> RestError {
    bad_request(rejection.text)
}
