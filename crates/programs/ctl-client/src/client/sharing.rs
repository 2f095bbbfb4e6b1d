//! Lists and changes quotas and secrets. Every call goes to a dispatcher, because only they have the key for secrets.

use records::keys::encode_segment;
use records::record::Caps;
use reqwest::{Method, RequestBuilder, Response};
use rest_types::{Quotas, Reencrypted, Secrets};

use super::{Client, Dispatchers, rest::parse};
use crate::exit::Failure;

/// Re-encryption commits each secret on its own, so it gets this multiple of the timeout of one request.
const REENCRYPT_TIMEOUTS: u32 = 60;

impl Client<'_> {
    /// Sends an idempotent request to a dispatcher.
    async fn call_idempotent(
        self,
        method: Method,
        path: &str,
        make: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, Failure> {
        let dispatchers = self.dispatchers().await?;
        dispatchers.call(method, path, true, async |request| Ok(make(request.timeout(self.timeout())))).await
    }

    /// Returns the quotas, and what counts against them.
    pub async fn quotas(self) -> Result<Quotas, Failure> {
        parse(self.call_idempotent(Method::GET, "/quotas", |request| request).await?).await
    }

    /// Replaces a user's quota.
    pub async fn set_quota(self, user: &str, caps: Caps) -> Result<(), Failure> {
        let path = format!("/quotas/{}", encode_segment(user));
        self.call_idempotent(Method::PUT, &path, |request| request.json(&caps)).await.map(drop)
    }

    /// Deletes a user's quota.
    pub async fn delete_quota(self, user: &str) -> Result<(), Failure> {
        let path = format!("/quotas/{}", encode_segment(user));
        self.call_idempotent(Method::DELETE, &path, |request| request).await.map(drop)
    }

    /// Returns the secrets, without their values.
    pub async fn secrets(self) -> Result<Secrets, Failure> {
        parse(self.call_idempotent(Method::GET, "/secrets", |request| request).await?).await
    }

    /// Like [`Self::secrets`], from each dispatcher with its URL. They may have different keys.
    pub async fn secrets_by_dispatcher(self) -> Result<Vec<(String, Result<Secrets, Failure>)>, Failure> {
        let ask = async |(url, dispatcher): (String, Dispatchers)| {
            let response = dispatcher.simple(Method::GET, "/secrets", self.timeout()).await;
            (url, async { parse(response?).await }.await)
        };
        let dispatchers = self.dispatchers().await?;
        Ok(futures_util::future::join_all(dispatchers.each().map(ask)).await)
    }

    /// Stores a secret under a valid name. Without `allowed`, the users who may use it stay the same.
    pub async fn put_secret(
        self,
        name: &str,
        value: &[u8],
        allowed: Option<&[String]>,
    ) -> Result<(), Failure> {
        let query = allowed.map(|users| format!("?allow={}", encode_segment(&users.join(","))));
        let path = format!("/secrets/{name}{}", query.unwrap_or_default());
        let with_value = |request: RequestBuilder| {
            request.header(reqwest::header::CONTENT_TYPE, "application/octet-stream").body(value.to_vec())
        };
        self.call_idempotent(Method::PUT, &path, with_value).await.map(drop)
    }

    /// Deletes the secret with a valid name.
    pub async fn delete_secret(self, name: &str) -> Result<(), Failure> {
        self.call_idempotent(Method::DELETE, &format!("/secrets/{name}"), |request| request).await.map(drop)
    }

    /// Encrypts every secret under the newest key.
    pub async fn reencrypt_secrets(self) -> Result<Reencrypted, Failure> {
        let with_timeout = |request: RequestBuilder| request.timeout(self.timeout() * REENCRYPT_TIMEOUTS);
        parse(self.call_idempotent(Method::POST, "/secret-keys/reencrypt", with_timeout).await?).await
    }
}
