//! Verifies bearer tokens, including those of sessions, against their records in the store, and derives the rights of
//! a session from the current settings, or from the token that it was created with.
//!
//! A valid token is cached for [`RIGHTS_MAX_AGE`] from the start of a linearizable read, which bounds the delay of a
//! revocation or a withdrawn role even if the store is unreachable. A miss is never cached, so a new token works at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client_runtime::now_ms;
use kv_client::Kv;
use parking_lot::Mutex;
use records::keys::{FrozenKey, SessionKey, TokenKey};
use records::record::Token;
use records::tokens::Secret;
use records::{Scope, View, frozen, logins};
use tokio::time::{Instant, timeout};

use super::caller::Caller;
use super::denial::Denial;
use super::token_logins::TokenLogins;
use crate::error::of_rejection;
use crate::limits::RIGHTS_MAX_AGE;

/// How long a lookup waits for the store. It outlasts a leader election.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(5);

/// A token's record, and when the read of it started. Concurrent requests wait on the lock and share one read.
type Entry = Arc<tokio::sync::Mutex<Option<(Instant, Arc<Known>)>>>;

struct Known {
    token: Token,
    /// Whom it authenticates, or why it is not accepted.
    caller: Result<Arc<Caller>, Denial>,
}

/// The tokens that are in use on this dispatcher.
pub(super) struct TokenCache {
    kv: Arc<dyn Kv>,
    logins: Arc<TokenLogins>,
    entries: Mutex<HashMap<TokenKey, Entry>>,
}

impl TokenCache {
    pub(crate) fn new(kv: Arc<dyn Kv>, logins: Arc<TokenLogins>) -> Self {
        Self { kv, logins, entries: Mutex::default() }
    }

    /// Returns the caller of a token that is valid now.
    pub(crate) async fn verify(&self, secret: &Secret) -> Result<Arc<Caller>, Denial> {
        self.current(secret.key(), |token| secret.matches(token)).await
    }

    /// Like [`Self::verify`], for a token that was verified earlier.
    pub(crate) async fn recheck(&self, key: &TokenKey) -> Result<Arc<Caller>, Denial> {
        self.current(key.clone(), |_| true).await
    }

    /// Makes a change that this dispatcher has committed apply to its next request.
    pub(crate) fn clear(&self) {
        self.entries.lock().clear();
    }

    async fn current(&self, key: TokenKey, matches: impl Fn(&Token) -> bool) -> Result<Arc<Caller>, Denial> {
        let found = timeout(LOOKUP_DEADLINE, self.lookup(key)).await;
        let found =
            found.map_err(|_| Denial::unverifiable(format!("no response within {LOOKUP_DEADLINE:?}")))??;
        let caller =
            found.filter(|known| matches(&known.token)).ok_or_else(Denial::invalid_token)?.caller.clone()?;
        match caller.expires_at_ms {
            Some(expiry) if expiry <= now_ms() => Err(Denial::expired_token(&caller.name, expiry)),
            _ => Ok(caller),
        }
    }

    async fn lookup(&self, key: TokenKey) -> Result<Option<Arc<Known>>, Denial> {
        let requested_at = Instant::now();
        let known = self.entries.lock().get(&key).cloned();
        let entry = known.clone().unwrap_or_default();
        let mut cached = entry.lock().await;
        if let Some((read_at, token)) = &*cached
            && requested_at.saturating_duration_since(*read_at) < RIGHTS_MAX_AGE
        {
            return Ok(Some(token.clone()));
        }
        let read_at = Instant::now();
        let token = Box::pin(self.load(&key)).await?.map(Arc::new);
        *cached = token.clone().map(|token| (read_at, token));
        if known.is_none() && token.is_some() {
            let mut entries = self.entries.lock();
            entries.retain(|_, entry| is_in_use(entry));
            entries.insert(key, entry.clone());
        }
        Ok(token)
    }

    async fn load(&self, key: &TokenKey) -> Result<Option<Known>, Denial> {
        let session_key = SessionKey::new(&key.id);
        // One read: `cluster unfreeze` revokes a token and then deletes the marker, and two reads could miss both.
        let view =
            self.read(Scope::default().and_key(key).and_key(&session_key).and_all::<FrozenKey>()).await?;
        if let Ok(Some(token)) = view.readable(key) {
            let caller = if frozen::is_restored(&view, &token) {
                Err(of_rejection(&frozen::restored_token()).into())
            } else {
                Ok(Arc::new(Caller::of_token(&token)))
            };
            return Ok(Some(Known { token: token.value, caller }));
        }
        let stored = view.readable(&session_key).ok().flatten();
        let record =
            stored.as_ref().map(|it| it.value.clone()).or_else(|| self.logins.unstored(&session_key));
        if let Some((id, session)) = record.and_then(|session| Some((session.token_id.clone()?, session))) {
            // The token is read again, because the age of a cached one would add to that of this entry.
            let Some(token) = Box::pin(self.load(&TokenKey { id })).await? else { return Ok(None) };
            let caller = token.caller.map(|caller| Arc::new(caller.logged_in(&session)));
            return Ok(Some(Known { token: session, caller }));
        }
        let Some(session) = stored else { return Ok(None) };
        // A restore ends all sessions. One that is stored nevertheless has only the restored rules behind it, which no one has reviewed.
        if let Err(rejection) = frozen::reject_if_frozen(&view) {
            return Ok(Some(Known { token: session.value, caller: Err(of_rejection(&rejection).into()) }));
        }
        let view = self.read(logins::rights_scope([&session.name])).await?;
        let caller = match logins::rights_of(&view, &session) {
            Ok(rights) => Ok(Arc::new(Caller::of_session(&session.name, rights))),
            Err(cause) => Err(Denial::ended_session(&session.name, cause)),
        };
        Ok(Some(Known { token: session.value, caller }))
    }

    async fn read(&self, scope: Scope) -> Result<View, Denial> {
        View::load(&*self.kv, scope).await.map_err(|error| Denial::unverifiable(error.to_string()))
    }
}

fn is_in_use(entry: &Entry) -> bool {
    entry
        .try_lock()
        .map_or(true, |cached| cached.as_ref().is_some_and(|(read_at, _)| read_at.elapsed() < RIGHTS_MAX_AGE))
}
