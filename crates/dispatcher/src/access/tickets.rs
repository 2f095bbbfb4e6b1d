//! Ties a ticket for the web UI of a Flink application to the credential that it was issued for.
//!
//! A ticket ends with its holder: the id of a token, or those of a certificate chain. This module checks that the
//! holder still has access, and the handler checks the signature, which covers the holder.

use std::time::UNIX_EPOCH;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use hex::FromHex as _;
use http::StatusCode;
use process_kit::serve::Peer;
use records::keys::TokenKey;
use records::tokens::Secret;
use tls_kit::RevocationId;

use super::Gate;
use super::in_flight::Bearer;
use crate::flink_proxy::applications::rejected_ticket;
use crate::flink_proxy::tickets::{Holder, expired, holder_in_path};

const TOKEN: &str = "-token-";
const CERTIFICATE: &str = "-cert-";

/// Names the credential of an authenticated caller.
pub(super) fn holder(secret: Option<&Secret>, peer: &Peer) -> Option<Holder> {
    if let Some(secret) = secret {
        return Some(Holder { name: format!("{TOKEN}{}", secret.key().id), expires_at_ms: None });
    }
    let identity = peer.identity.as_deref()?;
    let chain: Vec<_> = identity.revocation_ids().iter().map(hex::encode).collect();
    let expiry = identity.not_after.duration_since(UNIX_EPOCH).unwrap_or_default();
    Some(Holder {
        name: format!("{CERTIFICATE}{}", chain.join("-")),
        expires_at_ms: Some(expiry.as_secs().saturating_mul(1000)),
    })
}

impl Gate {
    /// Serves a request with a ticket for as long as its holder has access.
    pub(super) async fn serve_with_ticket(&self, request: Request, next: Next) -> Response {
        let Some(bearer) = self.bearer_of(holder_in_path(request.uri().path())) else {
            return rejected_ticket(expired());
        };
        let served = async {
            bearer.recheck().await?;
            bearer.read(request, next, drop).await
        };
        // The signature is not verified yet, so the response must not say whether a token exists.
        served.await.unwrap_or_else(|denial| match denial.error.status() {
            StatusCode::SERVICE_UNAVAILABLE => rejected_ticket(denial.error),
            _ => rejected_ticket(expired()),
        })
    }

    fn bearer_of(&self, holder: &str) -> Option<Bearer> {
        if let Some(id) = holder.strip_prefix(TOKEN) {
            let key = <[u8; 8]>::from_hex(id).ok().map(|_| TokenKey { id: id.to_owned() })?;
            return Some(Bearer::Token(self.tokens.clone(), key));
        }
        let chain = holder.strip_prefix(CERTIFICATE)?.split('-').map(|id| RevocationId::from_hex(id).ok());
        Some(Bearer::Certificate(self.tls.clone()?, chain.collect::<Option<_>>()?))
    }
}
