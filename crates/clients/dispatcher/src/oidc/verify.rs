//! Verifies a signed token against its issuer's keys.

use client_runtime::now_ms;
use records::logins::Claims;
use serde_json::Value;
use tokio::time::Instant;

use super::issuer::Issuer;
use super::keys::{Header, decode};
use super::{OidcError, lenient};

/// How far the issuer's clock may be from ours.
const LEEWAY_SECONDS: u64 = 60;

fn rejected(reason: &str) -> OidcError {
    OidcError::Rejected(format!("the token is not valid: {reason}"))
}

impl Issuer {
    /// Returns the claims of a token that this issuer has signed for `audience`, and that has not expired.
    pub(crate) async fn verify(&self, token: &str, audience: &str) -> Result<Claims, OidcError> {
        let claims = self.verify_present_claims(token, audience).await?;
        match ["iss", "aud", "exp", "sub"].into_iter().find(|name| !claims.contains_key(*name)) {
            Some(name) => Err(rejected(&format!("it lacks the claim {name}"))),
            None => Ok(claims),
        }
    }

    /// Like [`Self::verify`], but requires no claim, as for signed userinfo.
    pub(super) async fn verify_present_claims(
        &self,
        token: &str,
        audience: &str,
    ) -> Result<Claims, OidcError> {
        let (claims, now) = (self.signed_claims(token).await?, now_ms() / 1000);
        let violates =
            |name: &str, is_valid: &dyn Fn(&Value) -> bool| claims.get(name).is_some_and(|it| !is_valid(it));
        if violates("iss", &|issuer| *issuer == *self.url) {
            return Err(rejected(&format!("its issuer is not {}, but {}", self.url, claims["iss"])));
        }
        if violates("aud", &|found| {
            found == audience || found.as_array().is_some_and(|all| all.contains(&audience.into()))
        }) {
            return Err(rejected(&format!("its audience is not {audience:?}")));
        }
        if violates("exp", &|end| {
            lenient::seconds(end).is_some_and(|end| now <= end.saturating_add(LEEWAY_SECONDS))
        }) {
            return Err(rejected("it has expired, or a clock is wrong"));
        }
        if violates("nbf", &|start| {
            lenient::seconds(start).is_some_and(|start| start <= now + LEEWAY_SECONDS)
        }) {
            return Err(rejected("its time has not begun, or a clock is wrong"));
        }
        Ok(claims)
    }

    async fn signed_claims(&self, token: &str) -> Result<Claims, OidcError> {
        let parse = || {
            let (message, signature) = token.rsplit_once('.')?;
            let (header, payload) = message.split_once('.')?;
            Some((Header::parse(header)?, message, decode(signature)?, decode(payload)?))
        };
        let (header, message, signature, payload) = parse()
            .ok_or_else(|| rejected("it is not a signed JWT, or its algorithm is not RSA, ECDSA or EdDSA"))?;
        // The issuer may have rotated its keys since they were downloaded.
        for not_before in [None, Some(Instant::now())] {
            if self.keys(not_before).await?.has_signed(&header, message, &signature) {
                return serde_json::from_slice(&payload)
                    .map_err(|_| rejected("its claims are not a JSON object"));
            }
        }
        Err(rejected(&format!("no key of {} has signed it", self.url)))
    }
}
