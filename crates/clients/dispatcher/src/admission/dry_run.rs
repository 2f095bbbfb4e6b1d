//! Checks in a dry run whether the job of a deployment or a schedule could start on this cluster.

use client_runtime::now_ms;
use flink_api::RestError;
use flink_api::query::Query;
use records::deployments::Tick;
use records::keys::PackageKey;
use records::runs::{Trial, admit_run};
use records::{PackageId, Scope, TriggerId};
use server_runtime::audit::Audit;

use super::sharing::Submitter;
use super::template::{StubOf, parse_to_upload};
use crate::error::{ApiError, bad_request};
use crate::params::{QueryParameters as _, above_zero, query_parameters};
use crate::state::AppState;

query_parameters! {
    /// The query parameters of a dry run.
    struct DryRunParameters {
        /// Validate the request, and return what it would change and what would keep its job from starting
        "dry-run" => dry_run: bool,
        /// With `dry-run`: packages of the run that do not exist yet, as `NAME:VERSION` with commas between them
        "to-upload" => to_upload: String,
        /// With `dry-run`: the attached JAR has only a manifest, and stands for the JAR with these BLAKE3 digests: that of its
        /// bytes, a comma, and that of its entries
        "stub-of" => stub_of: String,
        /// With `dry-run`: also submit a run that executes main() and checks the state, without starting the job
        "plan" => plan: bool,
        /// With `dry-run`: the number of slots that the job's graph needs, as such a run has found
        "slots" => slots: String,
    }
}

/// What a dry run asks for.
pub(crate) struct DryRun {
    pub to_upload: Vec<PackageId>,
    pub stub_of: Option<StubOf>,
    pub plans: bool,
    slots: Option<u32>,
}

/// What a dry run adds to its response.
#[derive(Default)]
pub(crate) struct Findings {
    pub obstacles: Vec<String>,
    pub warnings: Vec<String>,
    pub check: Option<TriggerId>,
}

impl DryRun {
    /// Returns `None` for a request that is to be stored.
    pub(crate) fn of(query: &Query) -> Result<Option<Self>, RestError> {
        let DryRunParameters { dry_run, to_upload, stub_of, plan, slots } = DryRunParameters::among(query)?;
        let (to_upload, plans) = (to_upload.filter(|list| !list.is_empty()), plan == Some(true));
        if stub_of.is_some() && (dry_run != Some(true) || plans) {
            return Err(bad_request("stub-of requires dry-run without plan: attach the whole JAR"));
        } else if dry_run != Some(true) && to_upload.is_some() {
            return Err(bad_request("to-upload requires dry-run: create the packages first"));
        } else if dry_run != Some(true) {
            return if plans || slots.is_some() {
                Err(bad_request("plan and slots require dry-run"))
            } else {
                Ok(None)
            };
        } else if plans && to_upload.is_some() {
            return Err(bad_request("plan needs the packages of the run: create them first"));
        }
        let to_upload = to_upload.as_deref().map(parse_to_upload).transpose()?.unwrap_or_default();
        let stub_of = stub_of.as_deref().map(StubOf::parse).transpose()?;
        Ok(Some(Self { to_upload, stub_of, plans, slots: above_zero(query, "slots")? }))
    }

    /// Returns the dispatcher and the time for a [`Trial`].
    pub(crate) async fn tick(app: &AppState) -> Result<Tick, ApiError> {
        let session = app.wait_for_session().await?;
        Ok(Tick::new(session.me, session.lease, now_ms()))
    }

    /// Examines the next run of `name`. For an unchanged run that has worked, what it finds is only a warning.
    pub(crate) async fn examine(
        &self,
        app: &AppState,
        (name, request_id): (&str, &str),
        mut trial: Trial,
        is_changed: bool,
    ) -> Result<Findings, ApiError> {
        if let Some(slots) = self.slots {
            trial.set_graph_slots(slots);
        }
        let (view, mut findings) = (app.fresh(trial.scope()).await?, Findings::default());
        let obstacles = trial.obstacles(&view)?;
        if !is_changed && !trial.is_unproven {
            findings
                .warnings
                .extend(obstacles.iter().map(|cause| format!("its next job could not start: {cause}")));
            return Ok(findings);
        } else if !is_changed || !obstacles.is_empty() {
            return Ok(Findings { obstacles, ..findings });
        }
        let cache = app.mirror.views().borrow().clone();
        findings
            .warnings
            .extend(trial.delay(&cache)?.map(|cause| format!("the job would have to wait: {cause}")));
        if !self.plans {
            return Ok(findings);
        } else if let Some(reason) = trial.why_no_check() {
            findings.warnings.push(format!("the job is not planned: {reason}"));
            return Ok(findings);
        }
        let check = trial.check(&view, name, request_id)?;
        Submitter::new(&view, &check.submission.actor).check_waiting(app).await?;
        let scope = Scope::run(&check.submission.trigger).and_job(&check.job).and_nodes();
        let packages = check.spec.class_path.iter().chain([&check.spec.program]);
        let scope = packages.fold(scope, |scope, package| scope.and_key(&PackageKey::new(&package.id)));
        let status_route = format!("GET /run-async/{}", check.submission.trigger);
        let admitted = app.commit(&scope, &status_route, |view| admit_run(view, &check)).await?;
        let code = admitted.code.map(|code| code.to_string());
        Audit::new("rest", None, "PLAN", name)
            .by(check.submission.actor.name().unwrap_or_default(), "")
            .with_code(code.as_deref())
            .allowed(&format!("run {}, job {}", check.submission.trigger, check.job));
        Ok(Findings { check: Some(check.submission.trigger), ..findings })
    }
}
