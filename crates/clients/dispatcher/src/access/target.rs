//! Describes what a request asks for, so that its rights can be checked at its start and again while it is in flight.

use std::borrow::Cow;

use axum::extract::{FromRequestParts as _, MatchedPath, RawPathParams};
use flink_api::query::Query;
use flink_api::upload;
use http::request::Parts;
use records::keys::{
    DeploymentKey, FlinkJobKey, JarKey, JobKey, PackageKey, RunKey, RunTokenKey, ScheduleKey, SecretKey,
};
use records::ownership::OwnedKey;
use records::{PackageId, Scope, TriggerId};

use super::audit::Action;
use super::policy::{self, Object, Rule};
use crate::params::{job_id_in_path, path_parameter};
use crate::state::Freshness;

const RUN_STATUS: &str = "/run-async/{triggerid}";

pub(super) struct Target {
    route: Cow<'static, str>,
    parameters: Option<RawPathParams>,
    pub rule: Rule,
    pub action: Action,
    /// True if the request is made for a team or for its user.
    pub creates: bool,
}

pub(super) struct NamedRecord {
    pub key: String,
    pub scope: Scope,
    pub description: String,
}

impl Target {
    pub(crate) async fn of(head: &mut Parts, rule: Rule) -> Self {
        Self {
            parameters: parameters(head).await,
            route: route_of(head).unwrap_or_default().to_owned().into(),
            rule,
            action: Action::of(head),
            creates: policy::creates(&head.method, route_of(head).unwrap_or_default()),
        }
    }

    /// Describes a request for which [`Self::is_plain_run_status`] holds, and which has not been routed.
    pub(crate) fn of_run_status(head: &Parts) -> Self {
        let rule = policy::rule(&head.method, Some(RUN_STATUS), head.uri.path());
        Self { route: RUN_STATUS.into(), parameters: None, rule, action: Action::of(head), creates: false }
    }

    /// True for a query of a run's status without parameters. Its handler checks the run's team, which saves a read.
    pub(crate) fn is_plain_run_status(&self) -> bool {
        self.route == RUN_STATUS && !self.rule.is_change && self.action.query().is_none()
    }

    /// Returns the template that matched, or nothing for the fallback.
    pub(crate) fn route(&self) -> &str {
        &self.route
    }

    /// Returns the records that can stand for the object in the path. The first that exists has its owner.
    pub(crate) fn records(&self) -> Vec<NamedRecord> {
        let object = policy::object_of(self.route()).zip(self.parameters.as_ref());
        object.and_then(|(object, parameters)| records_of(object, parameters)).unwrap_or_default()
    }

    pub(crate) fn freshness(&self) -> Freshness {
        Query::parse(self.action.query()).map_or(Freshness::Linearizable, |query| Freshness::of(&query))
    }
}

pub(super) fn route_of(head: &Parts) -> Option<&str> {
    head.extensions.get::<MatchedPath>().map(MatchedPath::as_str)
}

/// A malformed path names no object, and gets its error from the handler.
pub(super) async fn parameters(head: &mut Parts) -> Option<RawPathParams> {
    RawPathParams::from_request_parts(head, &()).await.ok()
}

fn named(key: &impl OwnedKey) -> NamedRecord {
    NamedRecord { key: key.encode(), scope: Scope::default().and_key(key), description: key.describe() }
}

fn records_of(object: Object, parameters: &RawPathParams) -> Option<Vec<NamedRecord>> {
    let parameter = |name: &str| path_parameter(parameters, name);
    let name = parameter("name").to_owned();
    Some(match object {
        Object::Job => {
            let job = job_id_in_path(parameter("jobid")).ok()?;
            vec![named(&JobKey::new(&job)), named(&FlinkJobKey { job })]
        }
        Object::Run => {
            let trigger: TriggerId = [parameter("triggerid"), parameter("trigger")].concat().parse().ok()?;
            vec![named(&RunKey::new(&trigger)), named(&RunTokenKey { trigger })]
        }
        Object::Package | Object::NewPackage => {
            vec![named(&PackageKey { package: PackageId::new(&name, parameter("version")).ok()? })]
        }
        Object::Jar => vec![named(&JarKey { jar: upload::jar_id(parameter("jarid")).to_owned() })],
        Object::Secret => vec![named(&SecretKey { name })],
        Object::Deployment => vec![named(&DeploymentKey { name })],
        Object::Schedule => vec![named(&ScheduleKey { name })],
        Object::Team => Vec::new(),
    })
}
