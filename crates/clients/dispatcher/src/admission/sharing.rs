//! Checks what a run asks of a shared cluster: its resources, its user's quota, and its secrets.

use flink_api::RestError;
use http::StatusCode;
use records::owner_rights::OwnerRights;
use records::ownership::Actor;
use records::record::{Caps, Cpus, Memory, Resources, RunOptions, StatedRequest};
use records::{Rejection, View, quotas, secrets};
use rest_types::ErrorCode;

use super::settings::Settings;
use crate::error::{ApiError, bad_request, no_session_cluster, not_owner, retry_later, with_code};
use crate::state::{AppState, Freshness};

/// The caps that apply to a submitter.
pub(super) struct Submitter<'a> {
    actor: &'a Actor,
    caps: Caps,
}

/// Returns the name under which an actor's runs count against a quota.
pub(super) fn user_of(actor: &Actor) -> &str {
    actor.owner().unwrap_or(quotas::DEFAULT)
}

impl<'a> Submitter<'a> {
    /// Scope: [`quotas::scope`].
    pub(crate) fn new(view: &View, actor: &'a Actor) -> Self {
        Self {
            actor,
            caps: quotas::of_user(view, user_of(actor)).map(|(_, quota)| *quota.caps).unwrap_or_default(),
        }
    }

    pub(crate) fn has_waiting_cap(&self) -> bool {
        self.caps.waiting.is_some()
    }

    /// Rejects resources that the engine cannot apply or that the quota would never allow, and a private team's run on
    /// the session cluster.
    pub(crate) fn check_resources(&self, options: &RunOptions, settings: &Settings) -> Result<(), ApiError> {
        let (memory, cpus) = (options.memory.map_or(0, Memory::bytes), options.cpus.map_or(0, Cpus::millis));
        let process =
            settings.engine.is_process().then(|| Resources::new(settings.parallelism.into(), memory, cpus));
        if let Some(demand) = process.or(settings.application) {
            return Ok(quotas::check_demand(user_of(self.actor), self.caps, demand)?);
        }
        if self.actor.works_in_private() {
            return Err(no_session_cluster().into());
        }
        if memory > 0 || cpus > 0 {
            let text = "memory and cpus apply only to engine process and mode application: a session cluster sizes its own TaskManagers";
            return Err(bad_request(text).into());
        }
        Ok(())
    }

    /// Rejects malformed references with 400, and secrets that the submitter may not use with 403.
    pub(crate) async fn check_secrets(
        &self,
        app: &AppState,
        stated: &StatedRequest,
        options: &RunOptions,
        settings: &Settings,
    ) -> Result<(), ApiError> {
        if options.is_application() && self.actor.name().is_none() {
            check_ports_are_protected(app)?;
        }
        secrets::check_no_reference(stated)?;
        let names = secrets::check_references(options, &settings.configuration, settings.engine)?;
        if names.is_empty() || (!self.actor.is_restricted() && self.actor.team().is_none()) {
            return Ok(());
        }
        secrets::authorize(&app.fresh(secrets::scope(&names)).await?, &names, self.actor).map_err(not_owner)
    }

    /// Returns the cap and the number of the submitter's waiting runs, if they have reached it.
    pub(crate) async fn excess_waiting(&self, app: &AppState) -> Result<Option<(u64, u64)>, ApiError> {
        let Some(cap) = self.caps.waiting else { return Ok(None) };
        let waiting = app.live_jobs(Freshness::Linearizable).await?.waiting_runs(user_of(self.actor));
        Ok((waiting >= cap).then_some((cap, waiting)))
    }

    /// Fails with 429 if the submitter has as many waiting runs as the quota allows.
    pub(crate) async fn check_waiting(&self, app: &AppState) -> Result<(), ApiError> {
        let Some((cap, waiting)) = self.excess_waiting(app).await? else { return Ok(()) };
        let text = format!(
            "{} allows {cap} waiting runs, and {waiting} are waiting; try again when some have started",
            quotas::describe(user_of(self.actor))
        );
        let error = retry_later(RestError::new(StatusCode::TOO_MANY_REQUESTS, text));
        Err(with_code(error, ErrorCode::QuotaReached.code()).into())
    }
}

/// An application's certificates are stored as a secret. Without them, Flink's ports run code for every account of the host.
fn check_ports_are_protected(app: &AppState) -> Result<(), RestError> {
    if app.options.insecure || !app.options.secrets_key_file.as_os_str().is_empty() {
        return Ok(());
    }
    let text = "an application needs a key for secrets, to close Flink's ports to the host's other accounts: run \
                metactl secret key add FILE, and set secrets.key-file on each dispatcher";
    Err(with_code(RestError::new(StatusCode::CONFLICT, text), ErrorCode::NoSecretsKey.code()))
}

/// Fails with 403 if the next job of a deployment or a schedule would need more than its owner's rights.
pub(crate) async fn check_owner_rights(app: &AppState, rights: &OwnerRights<'_>) -> Result<(), ApiError> {
    if rights.owner().is_some()
        && let Some(reason) = rights.missing(&app.fresh(rights.scope()).await?)?
    {
        return Err(not_owner(Rejection::wrong_state(reason)));
    }
    Ok(())
}
