//! Verifies bearer tokens, including those of sessions, against their records in the store.
//!
//! A valid token is cached for [`MAX_AGE`] from the start of a linearizable read, which bounds the delay of a
//! revocation even if the store is unreachable. A miss is never cached, so a new token works at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_member::now_ms;
use meta_client::{Kv, Stored, TypedKey as _};
use meta_types::RangeRequest;
use parking_lot::Mutex;
use records::keys::{SessionKey, TokenKey};
use records::record::Token;
use records::tokens::Secret;
use tokio::time::{Instant, timeout};

use super::denial::Denial;

/// How long a token is trusted without reading its record again.
const MAX_AGE: Duration = Duration::from_millis(500);
/// How long a lookup waits for the store. It outlasts a leader election.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(5);

/// A token's record, and when the read of it started. Concurrent requests wait on the lock and share one read.
type Entry = Arc<tokio::sync::Mutex<Option<(Instant, Arc<Token>)>>>;

/// The tokens that are in use on this dispatcher.
pub(super) struct TokenCache {
    kv: Arc<dyn Kv>,
    entries: Mutex<HashMap<TokenKey, Entry>>,
}

impl TokenCache {
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        Self { kv, entries: Mutex::default() }
    }

    /// Returns the record of a token that is valid now.
    pub async fn verify(&self, secret: &Secret) -> Result<Arc<Token>, Denial> {
        self.current(secret.key(), |token| secret.matches(token)).await
    }

    /// Fails if a token that was verified earlier has since been revoked or has expired.
    pub async fn recheck(&self, key: &TokenKey) -> Result<(), Denial> {
        self.current(key.clone(), |_| true).await.map(drop)
    }

    async fn current(&self, key: TokenKey, matches: impl Fn(&Token) -> bool) -> Result<Arc<Token>, Denial> {
        let found = timeout(LOOKUP_DEADLINE, self.lookup(key)).await;
        let found =
            found.map_err(|_| Denial::unverifiable(format!("no response within {LOOKUP_DEADLINE:?}")))??;
        let token = found.filter(|token| matches(token)).ok_or_else(Denial::invalid_token)?;
        match token.expires_at_ms {
            Some(expiry) if token.is_expired(now_ms()) => Err(Denial::expired_token(&token.name, expiry)),
            _ => Ok(token),
        }
    }

    async fn lookup(&self, key: TokenKey) -> Result<Option<Arc<Token>>, Denial> {
        let requested_at = Instant::now();
        let known = self.entries.lock().get(&key).cloned();
        let entry = known.clone().unwrap_or_default();
        let mut cached = entry.lock().await;
        if let Some((read_at, token)) = &*cached
            && requested_at.saturating_duration_since(*read_at) < MAX_AGE
        {
            return Ok(Some(token.clone()));
        }
        let read_at = Instant::now();
        let token = match self.read(key.encode()).await? {
            None => self.read(SessionKey::new(&key.id).encode()).await?,
            token => token,
        };
        *cached = token.clone().map(|token| (read_at, token));
        if known.is_none() && token.is_some() {
            let mut entries = self.entries.lock();
            entries.retain(|_, entry| is_in_use(entry));
            entries.insert(key, entry.clone());
        }
        Ok(token)
    }

    async fn read(&self, key: String) -> Result<Option<Arc<Token>>, Denial> {
        let reply = self.kv.range(RangeRequest::get(key)).await;
        let reply = reply.map_err(|error| Denial::unverifiable(error.to_string()))?;
        let stored = reply.value.kvs.first().and_then(|kv| Stored::<Token>::read(kv).ok());
        Ok(stored.map(|stored| Arc::new(stored.value)))
    }
}

fn is_in_use(entry: &Entry) -> bool {
    entry
        .try_lock()
        .map_or(true, |cached| cached.as_ref().is_some_and(|(read_at, _)| read_at.elapsed() < MAX_AGE))
}
