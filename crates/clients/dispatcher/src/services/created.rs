//! Names the object that a request created, for the audit log: its id is not in the request's path.

use axum::response::Response;
use records::record::RunCode;

/// A response extension, such as `run nightly, job 4f9c...`.
#[derive(Debug, Clone)]
pub(crate) struct Created(pub String);

/// Attaches the name of the created object to a response.
pub(crate) fn with_created(mut response: Response, object: String) -> Response {
    response.extensions_mut().insert(Created(object));
    response
}

/// Like [`with_created`], for a run. The audit line also names the run's code.
pub(crate) fn with_admitted(mut response: Response, object: String, code: Option<RunCode>) -> Response {
    if let Some(code) = code {
        response.extensions_mut().insert(code);
    }
    with_created(response, object)
}
