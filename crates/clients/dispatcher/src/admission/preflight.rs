//! Reads the records that the steps of an admission share, in one request to the store.

use client_runtime::body::SpooledFile;
use kv_client::TypedKey;
use kv_types::KeyRange;
use records::keys::{JarKey, RunOwnerKey};
use records::record::Jar;
use records::runs::Submission;
use records::{Scope, View, quotas};

use super::sharing::user_of;
use crate::error::ApiError;
use crate::state::AppState;
use crate::state::run_queue::RunCount;

/// The records that admission reads first, at one revision.
pub(super) struct Preflight {
    /// The records of the trigger id, and the submitter's quota.
    pub view: View,
    /// The uploaded JAR that the request names, if the submitter may see it.
    pub jar: Option<Jar>,
    /// The number of runs in progress.
    pub counted: RunCount,
}

impl Preflight {
    pub(super) async fn read(app: &AppState, submission: &Submission) -> Result<Self, ApiError> {
        let Submission { trigger, stated, actor, .. } = submission;
        let key = stated.jar_id.clone().map(|jar| JarKey { jar });
        let mut scope = quotas::and_user(Scope::run(trigger), user_of(actor));
        if let Some(key) = &key {
            scope = scope.and_key(key);
        }
        // Each run in progress has one owner key.
        let owners = KeyRange::prefix(RunOwnerKey::PREFIX);
        let returned = app.queue.returned();
        let (view, in_progress) = app.view_and_count(scope, owners).await?;
        let counted = RunCount { in_progress: u64::try_from(in_progress).unwrap_or(0), returned };
        let jar = key.map(|key| view.get(&key)).transpose()?.flatten().map(|jar| jar.value);
        let jar = jar.filter(|jar| actor.audience().shows(jar));
        Ok(Self { view, jar, counted })
    }

    /// Returns the digest of the `attached` JAR, or else of the uploaded one. A retry may match by it.
    pub(super) fn jar_digest(&self, attached: Option<&SpooledFile>) -> Option<String> {
        attached.map(|file| &file.digest).or(self.jar.as_ref().map(|jar| &jar.digest)).cloned()
    }
}
