//! Reads what admission needs to know about a submitted run, and looks up an earlier run with its trigger id.

use client_runtime::body::SpooledFile;
use kv_client::TypedKey;
use kv_types::KeyRange;
use records::keys::{JarKey, RunOwnerKey};
use records::ownership::Actor;
use records::record::{Jar, RunOptions, StatedRequest};
use records::runs::{Admitted, Lookup, find_admitted};
use records::{Scope, TriggerId, View, quotas};

use super::sharing::user_of;
use super::submission::{AdmissionRequest, Submission};
use crate::error::{ApiError, not_owner};
use crate::state::AppState;
use crate::state::run_queue::RunCount;

/// A run that a client asks to admit.
pub(super) struct Candidate {
    /// The client's trigger id, or a random one if it sent none.
    pub trigger: TriggerId,
    /// Flink's fields of the request, as the client sent them, and the JAR's digest.
    pub stated: StatedRequest,
    /// The fields that Flink's API does not have, such as labels and resources.
    pub options: RunOptions,
    pub attached_jar: Option<SpooledFile>,
    /// The authenticated submitter.
    pub actor: Actor,
    /// True for the internal run behind Flink's synchronous route, which lists omit.
    pub hidden: bool,
}

impl Candidate {
    /// Reads the records that the request refers to, and completes it with a trigger id and the JAR's digest.
    pub(crate) async fn read(
        app: &AppState,
        request: AdmissionRequest,
    ) -> Result<(Self, Preflight), ApiError> {
        let AdmissionRequest { submission, options, actor, hidden } = request;
        let Submission { trigger, mut stated, jar: attached_jar } = submission;
        let trigger = trigger.unwrap_or_else(|| TriggerId::from_random(rand::random()));
        let preflight = Preflight::read(app, &trigger, stated.jar_id.as_deref(), &actor).await?;
        stated.jar_digest = match &attached_jar {
            Some(file) => Some(file.digest.clone()),
            None => preflight.jar.as_ref().map(|jar| jar.digest.clone()),
        };
        Ok((Self { trigger, stated, options, attached_jar, actor, hidden }, preflight))
    }

    /// Returns the run that an equal request has admitted, if there is one. Fails if the trigger id belongs to a different
    /// request or to another user. `view` must include [`Scope::run`].
    pub(crate) fn find_earlier(&self, view: &View) -> Result<Option<Admitted>, ApiError> {
        // Check ownership before the lookup, whose error would confirm guesses about another user's arguments.
        self.actor.check_run(view, &self.trigger).map_err(not_owner)?;
        Ok(find_admitted(
            view,
            Lookup {
                trigger: &self.trigger,
                stated: &self.stated,
                options: &self.options,
                actor: &self.actor,
            },
        )?)
    }
}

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
    pub(crate) async fn read(
        app: &AppState,
        trigger: &TriggerId,
        jar_id: Option<&str>,
        actor: &Actor,
    ) -> Result<Self, ApiError> {
        let key = jar_id.map(|id| JarKey { jar: id.to_owned() });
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
}
