//! Writes the audit log: one line for each change and each denial.
//!
//! The lines have the target `audit` and the field `audit=true`. They are never suppressed as repeats. Values are
//! quoted, so a user's text cannot start a line of its own. Never pass a token, a password or a stored value.

use std::net::SocketAddr;

use tokio::net::unix::UCred;

/// Longest value in a line, in characters.
const MAX_VALUE: usize = 512;

/// A request and its sender.
#[derive(Debug, Clone, Copy)]
pub struct Audit<'a> {
    /// The port: `client`, `peer`, `rest` or `node`. It is `schedule` for a run that a schedule admits.
    pub listener: &'static str,
    /// The address of the connection, never that of a forwarding header.
    pub peer: Option<SocketAddr>,
    /// The client's process, if the connection is to a Unix socket.
    pub process: Option<UCred>,
    /// The HTTP or gRPC method.
    pub action: &'a str,
    /// The path, key or name that the request concerns.
    pub resource: &'a str,
    /// The authenticated user; empty if there is none.
    pub user: &'a str,
    /// The user's role; empty if there is none.
    pub role: &'a str,
    /// The names and digests of the code of the run that was admitted, if any.
    pub code: Option<&'a str>,
}

impl<'a> Audit<'a> {
    /// A request without an authenticated user.
    pub fn new(listener: &'static str, peer: Option<SocketAddr>, action: &'a str, resource: &'a str) -> Self {
        Self { listener, peer, process: None, action, resource, user: "", role: "", code: None }
    }

    /// Names the authenticated user.
    #[must_use]
    pub fn by(self, user: &'a str, role: &'a str) -> Self {
        Self { user, role, ..self }
    }

    /// Names the process at the other end of a Unix socket, which has no address.
    #[must_use]
    pub fn with_process(self, process: Option<UCred>) -> Self {
        Self { process, ..self }
    }

    /// Names the code of an admitted run. It is not shortened, so that every package keeps its digest.
    #[must_use]
    pub fn with_code(self, code: Option<&'a str>) -> Self {
        Self { code, ..self }
    }

    /// Logs a permitted change and its result, such as an HTTP status.
    pub fn allowed(self, result: &str) {
        self.log("allowed", result);
    }

    /// Logs a denial.
    pub fn denied(self, reason: &str) {
        self.log("denied", reason);
    }

    fn log(self, decision: &str, detail: &str) {
        let [user, action, resource, detail] = [self.user, self.action, self.resource, detail].map(shorten);
        let (listener, role, peer) = (self.listener, self.role, self.peer.map(tracing::field::display));
        let (peer_uid, peer_pid) = (self.process.map(|it| it.uid()), self.process.and_then(|it| it.pid()));
        tracing::info!(
            target: "audit", audit = true, listener, peer, peer_uid, peer_pid, user, role, action, resource, detail,
            code = self.code, "request {decision}"
        );
    }
}

fn shorten(text: &str) -> &str {
    text.char_indices().nth(MAX_VALUE).map_or(text, |(end, _)| &text[..end])
}
