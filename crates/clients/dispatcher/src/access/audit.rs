//! Writes the audit line of a request that is denied or may change state.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::response::Response;
use flink_api::RestError;
use http::StatusCode;
use http::request::Parts;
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

/// The fields of a request that the audit log records.
#[derive(Debug, Clone)]
pub(super) struct AuditedRequest {
    peer: Option<SocketAddr>,
    method: String,
    resource: String,
    pub caller: Option<Arc<Caller>>,
}

impl AuditedRequest {
    pub(crate) fn new(head: &Parts, peer: Option<SocketAddr>) -> Self {
        let is_logged = |pair: &&str| LOGGED_PARAMETERS.contains(&pair.split('=').next().unwrap_or_default());
        let query: Vec<_> = head.uri.query().unwrap_or_default().split('&').filter(is_logged).collect();
        let separator = if query.is_empty() { "" } else { "?" };
        let resource = without_tokens(&format!("{}{separator}{}", head.uri.path(), query.join("&")));
        Self { peer, method: without_tokens(head.method.as_str()), resource, caller: None }
    }

    /// Describes the request in an error.
    pub(crate) fn action(&self) -> String {
        format!("{} {}", self.method, self.resource)
    }

    pub(crate) fn allowed(&self, detail: &str) {
        self.line().allowed(detail);
    }

    /// Like [`Self::allowed`], for a user who had no credential before the request.
    pub(crate) fn allowed_for(&self, user: &str, role: &str, detail: &str) {
        self.line().by(user, role).allowed(detail);
    }

    pub(crate) fn denied(&self, denial: &Denial) {
        let detail = denial.detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default();
        self.line().denied(&without_tokens(&format!("{}{detail}", denial.error)));
    }

    fn line(&self) -> Audit<'_> {
        let line = Audit::new("rest", self.peer, &self.method, &self.resource);
        self.caller
            .as_ref()
            .map_or(line, |caller| line.by(&caller.name, caller.role.map_or("", |role| role.name())))
    }
}

/// A change in progress. It is logged even if the client disconnects, because the change may still be applied.
pub(super) struct PendingChange(Option<AuditedRequest>);

impl PendingChange {
    pub(crate) fn new(request: AuditedRequest) -> Self {
        Self(Some(request))
    }

    /// Logs the outcome. A 403 from the handler is a denial that depended on the request's body.
    pub(crate) fn finish(mut self, outcome: &Result<Response, Denial>) {
        let Some(request) = self.0.take() else { return };
        match outcome {
            Err(denial) => request.denied(denial),
            Ok(response) if response.status() == StatusCode::FORBIDDEN => {
                let error = response.extensions().get::<RestError>().cloned();
                request.denied(
                    &error.map_or_else(|| Denial::forbidden("no reason given".to_owned()), Denial::from),
                );
            }
            Ok(response) => {
                let created = response.extensions().get::<Created>();
                let object = created.map(|created| format!(": {}", created.0)).unwrap_or_default();
                let code =
                    response.extensions().get::<RunCode>().map(|code| without_tokens(&code.to_string()));
                let detail = without_tokens(&format!("{}{object}", response.status()));
                request.line().with_code(code.as_deref()).allowed(&detail);
            }
        }
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        if let Some(request) = self.0.take() {
            request.line().allowed("outcome unknown: the client disconnected");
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
