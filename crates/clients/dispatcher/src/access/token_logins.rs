//! Creates and ends the session of a browser that has logged in with a token, so that its cookie is not that token.
//!
//! The session is stored, like one of single sign-on, and so works at every dispatcher. An operator also needs the console
//! while the store is full or has no quorum. A session that cannot be stored is therefore kept in this dispatcher's memory.

use std::collections::VecDeque;
use std::time::Duration;

use client_runtime::now_ms;
use parking_lot::Mutex;
use records::keys::{SessionKey, TokenKey};
use records::record::{Token, UserRole};
use records::tokens::Secret;
use records::{Failure, View, logins};
use tokio::time::timeout;

use super::caller::Caller;
use super::cookie::MAX_AGE;
use crate::error::{ApiError, of_failure, unavailable};
use crate::services::logins::end;
use crate::state::AppState;
use crate::state::retention::Retention;

/// How long a login waits for the store. It outlasts a leader election.
const STORE_DEADLINE: Duration = Duration::from_secs(5);
/// Short, because a logout at another dispatcher cannot end such a session.
const UNSTORED_MAX_AGE: Duration = Duration::from_secs(3600);
/// A further session in memory ends the oldest.
const MAX_UNSTORED: usize = 1000;

/// The logins with a token at one dispatcher.
pub(super) struct TokenLogins {
    /// The sessions share leases, so that repeated logins cannot fill the store with them.
    retention: Retention,
    /// Held while a session is stored. Concurrent logins do not conflict, so they would exceed their user's limit.
    storing: tokio::sync::Mutex<()>,
    /// Oldest first.
    unstored: Mutex<VecDeque<(SessionKey, Token)>>,
}

impl TokenLogins {
    pub(crate) fn new() -> Self {
        Self { retention: Retention::new(MAX_AGE), storing: Default::default(), unstored: Mutex::default() }
    }

    /// Creates a session for the caller whom `token` has authenticated, and returns the value of its cookie.
    pub(crate) async fn create(&self, app: &AppState, token: &TokenKey, caller: &Caller) -> Secret {
        let new_session = |max_age: Duration| {
            let (secret, now_ms) = (Secret::from_random(rand::random()), now_ms());
            let end_ms = (now_ms + max_age.as_millis() as u64).min(caller.expires_at_ms.unwrap_or(u64::MAX));
            let user = (caller.name.as_str(), caller.user_role().unwrap_or(UserRole::Viewer));
            (logins::session_of_token(&secret, token, user, now_ms..end_ms), secret)
        };
        let (session, secret) = new_session(MAX_AGE);
        let stored = timeout(STORE_DEADLINE, self.store(app, &secret, &session)).await;
        let Err(error) = stored.unwrap_or_else(|_| Err(unavailable("the store did not respond").into()))
        else {
            return secret;
        };
        tracing::warn!(user = caller.name, %error, "failed to store a login to the console; it is valid only at this dispatcher");
        // The write may still be applied, so its secret is not used.
        let (session, secret) = new_session(UNSTORED_MAX_AGE);
        let mut unstored = self.unstored.lock();
        unstored.retain(|(_, other)| !other.is_expired(session.created_at_ms));
        if unstored.len() >= MAX_UNSTORED {
            unstored.pop_front();
        }
        unstored.push_back((SessionKey { id: secret.key().id }, session));
        secret
    }

    async fn store(&self, app: &AppState, secret: &Secret, session: &Token) -> Result<(), ApiError> {
        let _storing = self.storing.lock().await;
        let lease = self.retention.lease(&*app.kv).await?;
        let planner = |view: &View| logins::store_session(view, secret, session, lease);
        let stored = app.commit_plan(&logins::sessions_scope(), planner).await;
        if matches!(stored, Err(Failure::Store(_))) {
            // An admin may have revoked the lease.
            self.retention.forget(lease).await;
        }
        stored.map(drop).map_err(|failure| of_failure(failure, "a new login"))
    }

    /// Returns a session that only this dispatcher has.
    pub(crate) fn unstored(&self, key: &SessionKey) -> Option<Token> {
        self.unstored.lock().iter().find(|(other, _)| other == key).map(|(_, session)| session.clone())
    }

    /// Ends a session, if it exists.
    pub(crate) async fn end(&self, app: &AppState, key: &SessionKey) -> Result<(), ApiError> {
        if self.unstored(key).is_none() {
            return end(app, key).await;
        }
        self.unstored.lock().retain(|(other, _)| other != key);
        Ok(())
    }
}
