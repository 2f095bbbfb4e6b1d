//! Describes the request for a page: who asks, what they may do, and the URLs under which they reach this dispatcher.

use axum::extract::FromRequestParts;
use client_runtime::now_ms;
use http::request::Parts;
use records::keys::encode_segment;
use records::ownership::Actor;
use records::record::{Engine, Job, UserRole};
use records::{JobId, PackageId};

use super::params::Params;
use crate::access::{Gate, User};
use crate::flink_proxy;
use crate::public_url::PublicUrl;
use crate::state::AppState;

/// The request for a page.
pub(super) struct Context {
    /// Its views lack what the user may not read.
    pub app: AppState,
    pub public: PublicUrl,
    /// The page's path, without a proxy's prefix.
    pub path: String,
    pub params: Params,
    /// `None` without `security.enable`, and before a login.
    pub user: Option<User>,
    pub actor: Actor,
    pub gate: Option<Gate>,
    pub now_ms: u64,
}

impl FromRequestParts<AppState> for Context {
    type Rejection = !;

    async fn from_request_parts(head: &mut Parts, app: &AppState) -> Result<Self, !> {
        Ok(Self {
            app: app.visible_to(&head.extensions),
            public: head.extensions.get().cloned().unwrap_or_default(),
            path: head.uri.path().to_owned(),
            params: Params::parse(head.uri.query().unwrap_or_default()),
            user: head.extensions.get().cloned(),
            actor: head.extensions.get().cloned().unwrap_or(Actor::ANONYMOUS),
            gate: head.extensions.get::<Option<Gate>>().cloned().flatten(),
            now_ms: now_ms(),
        })
    }
}

/// These methods decide what a page offers. The REST API decides what is allowed.
impl Context {
    pub(crate) fn has_role(&self, role: UserRole) -> bool {
        self.user.as_ref().map_or(self.gate.is_none(), |user| user.role >= role)
    }

    /// True for a submitter of the cluster or of any team.
    pub(crate) fn may_create(&self) -> bool {
        self.has_role(UserRole::Submitter) || self.actor.teams().any(|(_, role)| role >= UserRole::Submitter)
    }

    pub(crate) fn may_submit(&self) -> bool {
        self.may_create() && self.app.options.web_submit
    }

    /// True for an admin, and for a submitter who is the owner or is in the team that is.
    pub(crate) fn may_change(&self, owner: Option<&str>) -> bool {
        self.has_role(UserRole::Admin) || (self.user.is_some() && self.actor.may_change(owner))
    }

    /// See [`AppState::may_see_inputs`]. It is false before a login.
    pub(crate) fn may_see_inputs(&self, owner: Option<&str>) -> bool {
        self.has_role(UserRole::Viewer) && self.app.may_see_inputs(&self.actor, owner)
    }
}

impl Context {
    /// Returns the URL of a route, below a proxy's prefix.
    pub(crate) fn url(&self, route: &str) -> String {
        self.public.path(route)
    }

    /// Returns the URL of a route with a query.
    pub(crate) fn url_with(&self, route: &str, pairs: &[(&str, &str)]) -> String {
        pairs
            .iter()
            .fold(Params::default(), |params, (name, value)| params.with(name, value))
            .on(&self.url(route))
    }

    /// Returns this page's URL with one parameter replaced.
    pub(crate) fn here_with(&self, name: &str, value: impl AsRef<[u8]>) -> String {
        self.params.with(name, value).on(&self.url(&self.path))
    }

    pub(crate) fn job_url(&self, job: &JobId) -> String {
        self.url(&format!("/ui/jobs/{job}"))
    }

    pub(crate) fn deployment_url(&self, name: &str) -> String {
        self.url(&format!("/ui/deployments/{}", encode_segment(name)))
    }

    pub(crate) fn schedule_url(&self, name: &str) -> String {
        self.url(&format!("/ui/schedules/{}", encode_segment(name)))
    }

    pub(crate) fn node_url(&self, node: &str) -> String {
        self.url(&format!("/ui/nodes/{}", encode_segment(node)))
    }

    /// Returns the URL of a package below `root`, which is `/ui/packages` or `/icp`.
    pub(crate) fn package_url(&self, root: &str, package: &PackageId) -> String {
        self.url(&format!("{root}/{}/{}", encode_segment(&package.name), encode_segment(&package.version)))
    }

    /// Returns the URL of a job in Flink's web UI, if Flink has the job.
    pub(crate) fn flink_job_url(&self, id: &JobId, job: &Job) -> Option<String> {
        if job.spec.engine != Engine::Flink || !job.is_created() {
            return None;
        }
        let has_ended = job.state.is_terminal();
        if job.is_application() {
            return (!has_ended).then(|| self.url(&format!("/flink-clusters/{id}")));
        }
        let list = if has_ended { "completed" } else { "running" };
        Some(format!("{}#/job/{list}/{id}/overview", self.flink_url()?))
    }

    /// Returns the URL of Flink's web UI: through this dispatcher if it proxies the UI, and otherwise Flink's own.
    pub(crate) fn flink_url(&self) -> Option<String> {
        let flink = self.app.flink.as_ref()?;
        let scheme = if flink.is_https() { "https" } else { "http" };
        Some(match flink_proxy::is_default(&self.app) {
            true => self.url("/"),
            false => format!("{scheme}://{}{}/", flink.current_address().ok()?, flink.path_prefix()),
        })
    }
}
