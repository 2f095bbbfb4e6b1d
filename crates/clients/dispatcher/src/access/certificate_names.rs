//! Records the names of the certificates that have rights by their name, so that no person signs in under one.
//!
//! The store does not know which certificates a CA has issued.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;
use records::users::{self, Credential, FIRST_ADMIN};
use tokio::time::timeout;

use crate::state::AppState;

/// The set is emptied at this size.
const MAX_NAMES: usize = 10_000;
/// How long the write may delay a request. The next request tries again.
const DEADLINE: Duration = Duration::from_secs(2);

/// The names that this dispatcher has recorded.
#[derive(Default)]
pub(super) struct CertificateNames(Mutex<HashSet<String>>);

impl CertificateNames {
    pub(crate) async fn reserve(&self, app: &AppState, name: &str) {
        // A replica serves these routes without a session, and never writes.
        if name == FIRST_ADMIN
            || self.0.lock().contains(name)
            || app.session().is_err()
            || app.online.is_some()
        {
            return;
        }
        let scope = users::scope(name);
        let write = app.commit_plan(&scope, |view| {
            Ok(users::reserve(view, name, Credential::Certificate)?.returning(()))
        });
        if !matches!(timeout(DEADLINE, write).await, Ok(Ok(_))) {
            tracing::warn!(
                user = name,
                "failed to reserve the name of a certificate; its next request will retry"
            );
            return;
        }
        let mut names = self.0.lock();
        if names.len() >= MAX_NAMES {
            names.clear();
        }
        names.insert(name.to_owned());
    }
}
