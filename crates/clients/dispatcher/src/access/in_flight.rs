//! Applies a revocation or a withdrawn right to requests that are already in flight: waits, downloads and uploads.
//!
//! Data passes only while the request would still be admitted. While the store is unreachable a transfer stalls, and
//! fails only when the lookup does, so a leader election breaks no upload.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use flink_api::RestError;
use futures_util::StreamExt as _;
use futures_util::stream::unfold;
use http::StatusCode;
use parking_lot::Mutex;
use records::keys::TokenKey;
use records::ownership::Actor;
use records::record::UserRole;
use tls_kit::{RevocationId, Tls};
use tokio::time::{Instant, sleep_until};

use super::caller::Caller;
use super::denial::Denial;
use super::policy::Access;
use super::target::Target;
use super::teams::{self, Visibility};
use super::tokens::TokenCache;
use crate::state::AppState;

/// How often a request's rights are checked again. Together with the age of the caches it stays below one second.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The credential on which a request in flight depends.
pub(super) enum Bearer {
    Token(Arc<TokenCache>, TokenKey),
    /// The certificate of the connection, which the TLS layer closes after a revocation.
    Connection(Arc<Caller>),
    /// The certificate chain for which a ticket was issued.
    Chain(Arc<Caller>, Tls, Vec<RevocationId>),
}

impl Bearer {
    /// Returns whom the credential authenticates now.
    pub(crate) async fn caller(&self) -> Result<Arc<Caller>, Denial> {
        match self {
            Self::Token(tokens, key) => tokens.recheck(key).await,
            Self::Chain(_, tls, chain) if chain.iter().any(|id| tls.is_revoked(id)) => {
                Err(Denial::forbidden("the certificate was revoked".to_owned()))
            }
            Self::Connection(caller) | Self::Chain(caller, ..) => Ok(caller.clone()),
        }
    }
}

/// A request that was admitted.
pub(super) struct InFlight {
    pub app: AppState,
    pub bearer: Bearer,
    pub target: Target,
    /// The caller's role and teams at the admission, with which the handler works.
    pub role: Option<UserRole>,
    pub actor: Actor,
    pub visibility: Visibility,
    /// When the last check of the rights started.
    pub checked_at: Instant,
}

impl InFlight {
    /// Fails if the credential is no longer valid, or has lost a right that the request depends on.
    async fn recheck(&mut self) -> Result<(), Denial> {
        let (started_at, caller) = (Instant::now(), self.bearer.caller().await?);
        if started_at < self.checked_at + RECHECK_INTERVAL {
            return Ok(());
        }
        let (actor, _) = Box::pin(teams::authorize(&self.app, &caller, &self.target)).await?;
        let has_lost_a_role = caller.user_role() < self.role
            || self.actor.teams().any(|(team, role)| !actor.has_team_role(team, role));
        // The handler of a change or a list has decided by all roles. A wait for changes returns no record.
        let is_list = self.target.records().is_empty() && self.target.route() != "/records/changes";
        // Ownership is checked only at the admission.
        let is_for_owner = matches!(self.target.rule.access, Access::Owner(_));
        if has_lost_a_role && (self.target.rule.is_change || is_list || is_for_owner) {
            return Err(Denial::forbidden(format!(
                "user {} has lost a role during this request",
                caller.name
            )));
        }
        self.checked_at = started_at;
        Ok(())
    }

    /// Serves a read. `on_abort` is called if access ends after the response has started.
    pub(crate) async fn read(
        mut self,
        request: Request,
        next: Next,
        on_abort: impl FnOnce(Denial) + Send + 'static,
    ) -> Result<Response, Denial> {
        let response = self.while_valid(next.run(request)).await?;
        if self.visibility == Visibility::Undecided && response.status() != StatusCode::NOT_FOUND {
            let audience = self.actor.audience();
            Box::pin(teams::check_visible(&self.app, &audience, &self.target))
                .await
                .map_err(RestError::from)?;
        }
        let is_stream = response.body().size_hint().exact().is_none();
        Ok(if is_stream { response.map(|body| self.guard(body, on_abort)) } else { response })
    }

    /// Serves a change. Once its body has arrived it runs to the end, so that the client learns the real outcome.
    pub(crate) async fn change(self, request: Request, next: Next) -> Result<Response, Denial> {
        let aborted = Arc::new(Mutex::new(None));
        let slot = aborted.clone();
        let request = request.map(|body| self.guard(body, move |denial| *slot.lock() = Some(denial)));
        let response = next.run(request).await;
        let denial = aborted.lock().take().filter(|_| !response.status().is_success());
        denial.map_or(Ok(response), Err)
    }

    /// Returns the output of `work` if the caller still has access when it completes.
    async fn while_valid<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Denial> {
        let output = tokio::select! {
            biased;
            output = work => output,
            denial = self.invalidated() => return Err(denial),
        };
        self.recheck().await?;
        Ok(output)
    }

    async fn invalidated(&mut self) -> Denial {
        loop {
            sleep_until(self.checked_at + RECHECK_INTERVAL).await;
            if let Err(denial) = self.recheck().await {
                return denial;
            }
        }
    }

    /// Ends the body with an error when access ends, so that a truncated body never looks complete.
    fn guard(self, body: Body, on_abort: impl FnOnce(Denial) + Send + 'static) -> Body {
        let chunks = unfold(Some((self, body.into_data_stream(), on_abort)), |state| async move {
            let (mut request, mut chunks, on_abort) = state?;
            match request.while_valid(chunks.next()).await {
                Ok(chunk) => Some((chunk?, Some((request, chunks, on_abort)))),
                Err(denial) => {
                    let error = axum::Error::new(denial.error.clone());
                    on_abort(denial);
                    Some((Err(error), None))
                }
            }
        });
        Body::from_stream(chunks.fuse())
    }
}
