//! Applies a revocation to requests that are already in flight: waits, downloads and uploads.
//!
//! Data passes only while the token verifies. While the store is unreachable a transfer stalls, and fails only when
//! the lookup does, so a leader election breaks no upload.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use futures_util::stream::unfold;
use parking_lot::Mutex;
use records::keys::TokenKey;
use tls_kit::{RevocationId, Tls};
use tokio::time::sleep;

use super::denial::Denial;
use super::tokens::TokenCache;

/// How often an idle request verifies its token. Together with the cache's age it stays below one second.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The credential on which a request in flight depends.
#[derive(Clone)]
pub(super) enum Bearer {
    Token(Arc<TokenCache>, TokenKey),
    /// The certificate chain for which a ticket was issued. The TLS layer checks that of a connection.
    Certificate(Tls, Vec<RevocationId>),
}

impl Bearer {
    /// Fails if the credential is no longer valid.
    pub async fn recheck(&self) -> Result<(), Denial> {
        match self {
            Self::Token(tokens, key) => tokens.recheck(key).await,
            Self::Certificate(tls, chain) if chain.iter().any(|id| tls.is_revoked(id)) => {
                Err(Denial::forbidden("the certificate was revoked".to_owned()))
            }
            Self::Certificate(..) => Ok(()),
        }
    }

    /// Serves a read. `on_abort` is called if the token becomes invalid after the response has started.
    pub async fn read(
        self,
        request: Request,
        next: Next,
        on_abort: impl FnOnce(Denial) + Send + 'static,
    ) -> Result<Response, Denial> {
        let response = self.while_valid(next.run(request)).await?;
        let is_stream = response.body().size_hint().exact().is_none();
        Ok(if is_stream { response.map(|body| self.guard(body, on_abort)) } else { response })
    }

    /// Serves a change. Once its body has arrived it runs to the end, so that the client learns the real outcome.
    pub async fn change(self, request: Request, next: Next) -> Result<Response, Denial> {
        let aborted = Arc::new(Mutex::new(None));
        let slot = aborted.clone();
        let request = request.map(|body| self.guard(body, move |denial| *slot.lock() = Some(denial)));
        let response = next.run(request).await;
        let denial = aborted.lock().take().filter(|_| !response.status().is_success());
        denial.map_or(Ok(response), Err)
    }

    /// Returns the output of `work` if the token is still valid when it completes.
    async fn while_valid<T>(&self, work: impl Future<Output = T>) -> Result<T, Denial> {
        let output = tokio::select! {
            output = work => output,
            denial = self.invalidated() => return Err(denial),
        };
        self.recheck().await?;
        Ok(output)
    }

    async fn invalidated(&self) -> Denial {
        loop {
            sleep(RECHECK_INTERVAL).await;
            if let Err(denial) = self.recheck().await {
                return denial;
            }
        }
    }

    /// Ends the body with an error when the token becomes invalid, so that a truncated body never looks complete.
    fn guard(self, body: Body, on_abort: impl FnOnce(Denial) + Send + 'static) -> Body {
        let chunks = unfold(Some((self, body.into_data_stream(), on_abort)), |state| async move {
            let (bearer, mut chunks, on_abort) = state?;
            match bearer.while_valid(chunks.next()).await {
                Ok(chunk) => Some((chunk?, Some((bearer, chunks, on_abort)))),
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
