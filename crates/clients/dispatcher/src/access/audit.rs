//! Writes the audit line of a request that is denied or may change state.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::response::Response;
use flink_api::RestError;
use http::request::Parts;
use http::{Method, StatusCode, Uri};
use records::record::RunCode;
use records::tokens::TOKEN_PREFIX;
use server_runtime::audit::Audit;

use super::caller::Caller;
use super::denial::Denial;
use crate::services::created::Created;

/// The query parameters that are logged. Others may hold program arguments or credentials.
const LOGGED_PARAMETERS: [&str; 14] = [
    "adopt",
    "allow",
    "dry-run",
    "force",
    "from",
    "from-savepoint",
    "mode",
    "node",
    "plan",
    "private",
    "repair",
    "role",
    "subject",
    "without-state",
];

/// Describes a request in an error or an audit line. Most requests get neither, so the text is built on demand.
#[derive(Debug, Clone)]
pub(super) struct Action {
    method: Method,
    uri: Uri,
}

impl Action {
    pub(crate) fn of(head: &Parts) -> Self {
        Self { method: head.method.clone(), uri: head.uri.clone() }
    }

    pub(crate) fn query(&self) -> Option<&str> {
        self.uri.query()
    }

    fn method(&self) -> String {
        without_tokens(self.method.as_str())
    }

    fn resource(&self) -> String {
        let is_logged = |pair: &&str| LOGGED_PARAMETERS.contains(&pair.split('=').next().unwrap_or_default());
        let query: Vec<_> = self.query().unwrap_or_default().split('&').filter(is_logged).collect();
        let separator = if query.is_empty() { "" } else { "?" };
        without_tokens(&format!("{}{separator}{}", self.uri.path(), query.join("&")))
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method(), self.resource())
    }
}

/// The fields of a request that the audit log records.
#[derive(Debug, Clone)]
pub(super) struct AuditedRequest {
    peer: Option<SocketAddr>,
    action: Action,
    pub caller: Option<Arc<Caller>>,
}

impl AuditedRequest {
    pub(crate) fn new(head: &Parts, peer: Option<SocketAddr>) -> Self {
        Self { peer, action: Action::of(head), caller: None }
    }

    pub(crate) fn allowed(&self, detail: &str) {
        self.log(|line| line.allowed(detail));
    }

    /// Like [`Self::allowed`], for a user who had no credential before the request.
    pub(crate) fn allowed_for(&self, user: &str, role: &str, detail: &str) {
        self.log(|line| line.by(user, role).allowed(detail));
    }

    pub(crate) fn denied(&self, denial: &Denial) {
        let detail = denial.detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default();
        self.log(|line| line.denied(&without_tokens(&format!("{}{detail}", denial.error))));
    }

    /// Logs a 403 that depended on the request's body, or on what the handler has read.
    pub(crate) fn denied_by_handler(&self, response: &Response) {
        let error = response.extensions().get::<RestError>().cloned();
        self.denied(&error.map_or_else(|| Denial::forbidden("no reason given".to_owned()), Denial::from));
    }

    fn log(&self, write: impl FnOnce(Audit<'_>)) {
        let (method, resource) = (self.action.method(), self.action.resource());
        let line = Audit::new("rest", self.peer, &method, &resource);
        write(match &self.caller {
            Some(caller) => line.by(&caller.name, caller.role.map_or("", |role| role.name())),
            None => line,
        });
    }
}

/// A change in progress. It is logged even if the client disconnects, because the change may still be applied.
pub(super) struct PendingChange(Option<AuditedRequest>);

impl PendingChange {
    pub(crate) fn new(request: AuditedRequest) -> Self {
        Self(Some(request))
    }

    /// Logs the outcome.
    pub(crate) fn finish(mut self, outcome: &Result<Response, Denial>) {
        let Some(request) = self.0.take() else { return };
        match outcome {
            Err(denial) => request.denied(denial),
            Ok(response) if response.status() == StatusCode::FORBIDDEN => request.denied_by_handler(response),
            Ok(response) => {
                let created = response.extensions().get::<Created>();
                let object = created.map(|created| format!(": {}", created.0)).unwrap_or_default();
                let code =
                    response.extensions().get::<RunCode>().map(|code| without_tokens(&code.to_string()));
                let detail = without_tokens(&format!("{}{object}", response.status()));
                request.log(|line| line.with_code(code.as_deref()).allowed(&detail));
            }
        }
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        if let Some(request) = self.0.take() {
            request.allowed("outcome unknown: the client disconnected");
        }
    }
}

/// Masks a token that a client put into a URL by mistake.
fn without_tokens(text: &str) -> String {
    let mut parts = text.split(TOKEN_PREFIX);
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |masked, part| {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_hexdigit());
        let is_token = part.len() - rest.len() >= 16;
        if is_token { masked + TOKEN_PREFIX + "***" + rest } else { masked + TOKEN_PREFIX + part }
    })
}
