//! Describes why a request was denied, for the client and for the audit log.

use std::net::IpAddr;

use flink_api::RestError;
use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use records::time::rfc3339;

use crate::error::unavailable;

/// A denied request. No text contains a credential.
#[derive(Debug, Clone)]
pub(super) struct Denial {
    pub error: RestError,
    /// A detail for the audit log that the client does not see.
    pub detail: Option<String>,
}

impl From<RestError> for Denial {
    fn from(error: RestError) -> Self {
        Self { error, detail: None }
    }
}

impl Denial {
    pub(crate) fn no_credential() -> Self {
        Self::unauthorized(
            "authentication required: send Authorization: Bearer TOKEN or a client certificate; an admin creates a \
             token with metactl token create",
            r#"Bearer realm="metastore""#,
        )
    }

    pub(crate) fn invalid_token() -> Self {
        Self::unauthorized("the token is invalid or was revoked", INVALID_TOKEN)
    }

    pub(crate) fn expired_token(name: &str, expired_at_ms: u64) -> Self {
        let text = format!("the token of user {name} expired at {}", rfc3339(expired_at_ms));
        Self::unauthorized(&text, INVALID_TOKEN)
    }

    pub(crate) fn ended_session(name: &str, cause: &str) -> Self {
        Self::unauthorized(&format!("the session of user {name} has ended: {cause}"), INVALID_TOKEN)
    }

    /// 503, not 401: a client must not discard a token that may be valid.
    pub(crate) fn unverifiable(cause: String) -> Self {
        let text = "cannot verify the token, because this server cannot read the metastore; try again";
        Self { error: unavailable(text), detail: Some(cause) }
    }

    pub(crate) fn forbidden(text: String) -> Self {
        RestError::new(StatusCode::FORBIDDEN, text).into()
    }

    /// Turns an authentication failure into a 429.
    pub(crate) fn throttled(self, address: IpAddr, retry_after_seconds: u64) -> Self {
        let text = format!(
            "too many failed authentications from {address} (web.auth.max-failures): {}",
            self.error.errors().concat()
        );
        let error = RestError::new(StatusCode::TOO_MANY_REQUESTS, text);
        error.with_header(RETRY_AFTER, retry_after_seconds.into()).into()
    }

    fn unauthorized(text: &str, challenge: &'static str) -> Self {
        let error = RestError::new(StatusCode::UNAUTHORIZED, text);
        error.with_header(WWW_AUTHENTICATE, HeaderValue::from_static(challenge)).into()
    }
}

const INVALID_TOKEN: &str = r#"Bearer realm="metastore", error="invalid_token""#;
