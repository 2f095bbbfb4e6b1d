//! Ties a ticket for the web UI of a Flink application to the credential that it was issued for.
//!
//! A ticket ends with its holder: the id of a token, or a certificate's chain, role and name. This module checks that the
//! holder may still read the job, and the handler checks the signature, which covers the holder.

use std::time::UNIX_EPOCH;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use hex::FromHex as _;
use http::StatusCode;
use records::keys::TokenKey;
use records::tokens::Secret;
use server_runtime::serve::Peer;
use tls_kit::{RevocationId, Role};
use tokio::time::Instant;

use super::Gate;
use super::caller::Caller;
use super::in_flight::{Bearer, InFlight};
use super::policy::Rule;
use super::target::Target;
use super::teams;
use crate::flink_proxy::applications::rejected_ticket;
use crate::flink_proxy::tickets::{Holder, expired, holder_in_path};

const TOKEN: &str = "-token-";
const CERTIFICATE: &str = "-cert-";
const USER: &str = "-as-";

/// Names the credential of an authenticated caller.
pub(super) fn holder(secret: Option<&Secret>, peer: &Peer) -> Option<Holder> {
    if let Some(secret) = secret {
        return Some(Holder { name: format!("{TOKEN}{}", secret.key().id), expires_at_ms: None });
    }
    let identity = peer.identity.as_deref()?;
    let chain: Vec<_> = identity.revocation_ids().iter().map(hex::encode).collect();
    let expiry = identity.not_after.duration_since(UNIX_EPOCH).unwrap_or_default();
    Some(Holder {
        name: format!(
            "{CERTIFICATE}{}{USER}{}-{}",
            chain.join("-"),
            identity.role?,
            hex::encode(&identity.common_name)
        ),
        expires_at_ms: Some(expiry.as_secs().saturating_mul(1000)),
    })
}

impl Gate {
    /// Serves a request with a ticket for as long as its holder has access.
    pub(super) async fn serve_with_ticket(&self, request: Request, rule: Rule, next: Next) -> Response {
        let Some(bearer) = self.bearer_of(holder_in_path(request.uri().path())) else {
            return rejected_ticket(expired());
        };
        let served = async {
            let (checked_at, (mut head, body)) = (Instant::now(), request.into_parts());
            let (caller, target) = (bearer.caller().await?, Target::of(&mut head, rule).await);
            let (actor, visibility) = teams::authorize(&self.app, &caller, &target).await?;
            head.extensions.insert(actor.clone());
            let admitted = InFlight {
                app: self.app.clone(),
                bearer,
                target,
                role: caller.user_role(),
                actor,
                visibility,
                checked_at,
            };
            admitted.read(Request::from_parts(head, body), next, drop).await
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
        let (chain, user) = holder.strip_prefix(CERTIFICATE)?.split_once(USER)?;
        let (role, name) = user.split_once('-')?;
        let name = String::from_utf8(hex::decode(name).ok()?).ok()?;
        let caller = Caller::of_certificate(&name, Some(role.parse::<Role>().ok()?));
        let chain = chain.split('-').map(|id| RevocationId::from_hex(id).ok()).collect::<Option<_>>()?;
        Some(Bearer::Chain(caller.into(), self.tls.clone()?, chain))
    }
}
