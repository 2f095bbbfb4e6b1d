//! Serves the health probes: `/livez` and `/readyz`, which each run a list of checks, and the older `/health`. Paths,
//! check names, texts and status codes are etcd's.
//!
//! A replica that waits for a quorum is not ready, but must not be restarted. The `serializable_read` check of `/livez`
//! therefore fails only when consensus has stopped permanently.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use etcd_api::status::{NOT_FOR_LEARNER, REQUEST_TIMED_OUT};

use super::{TEXT, only_get};
use crate::context::Context;
use crate::rpc::deadline::Deadline;

/// The deadline of a check that waits for the cluster.
const PROBE: Deadline = Deadline { timeout: Duration::from_secs(3), is_from_client: false };

/// The query parameters of a probe. A name may repeat.
type Params = Query<Vec<(String, String)>>;

/// A condition that a probe tests.
#[derive(Debug, Clone, Copy)]
enum Check {
    /// Consensus is running. It stops after a disk failure.
    Running,
    /// There is no CORRUPT alarm.
    Intact,
    /// This replica has caught up since its start and may serve reads.
    Serving,
    /// A leader with a quorum confirms a read index, and the disk lets this replica be part of that quorum.
    Quorum,
    /// This replica is not a learner.
    Voter,
}

/// The checks of a probe, each with etcd's name for it.
type Checks = &'static [(&'static str, Check)];

const LIVEZ: Checks = &[("serializable_read", Check::Running)];
const READYZ: Checks = &[
    ("data_corruption", Check::Intact),
    ("serializable_read", Check::Serving),
    ("linearizable_read", Check::Quorum),
    ("non_learner", Check::Voter),
];

/// Builds a route for each probe and for each of its checks.
pub(super) fn routes(context: Arc<Context>) -> Router {
    let mut router = Router::new().route("/health", any(health));
    for (path, checks) in [("/livez", LIVEZ), ("/readyz", READYZ)] {
        router = router.route(path, any(move |state, method, params| probe(state, method, params, checks)));
        for check in checks {
            let alone = std::slice::from_ref(check);
            let one = any(move |state, method, params| probe(state, method, params, alone));
            router = router.route(&format!("{path}/{}", check.0), one);
        }
    }
    router.with_state(context)
}

impl Check {
    async fn run(self, context: &Context) -> Result<(), String> {
        let message = |status: tonic::Status| status.message().to_owned();
        match self {
            Self::Running => context.status.borrow().failed.clone().map_or(Ok(()), Err),
            Self::Intact => {
                context.check_alarms().map(drop).map_err(|_| "alarm activated: CORRUPT".to_owned())
            }
            Self::Serving => context.serving(&PROBE).await.map_err(message),
            Self::Quorum => match context.disk_problem() {
                Some(problem) => Err(problem.to_string()),
                None if !*context.has_leader.borrow() => Err(REQUEST_TIMED_OUT.to_owned()),
                None => context.read_index(&PROBE).await.map_err(message),
            },
            Self::Voter if context.is_learner() => Err("not supported for learner".to_owned()),
            Self::Voter => Ok(()),
        }
    }
}

async fn probe(
    State(context): State<Arc<Context>>,
    method: Method,
    Query(params): Params,
    checks: Checks,
) -> Response {
    if method != Method::GET {
        return only_get();
    }
    let excluded = |name: &str| params.iter().any(|(key, value)| key == "exclude" && value == name);
    let (mut report, mut failed) = (String::new(), false);
    for (name, check) in checks.iter().filter(|(name, _)| !excluded(name)) {
        match check.run(&context).await {
            Ok(()) => report += &format!("[+]{name} ok\n"),
            Err(reason) => {
                failed = true;
                report += &format!("[-]{name} failed: {reason}\n");
            }
        }
    }
    if failed {
        return (StatusCode::SERVICE_UNAVAILABLE, [(header::CONTENT_TYPE, TEXT)], report + "\n")
            .into_response();
    }
    if !params.iter().any(|(key, _)| key == "verbose") {
        report.clear();
    }
    ([(header::CONTENT_TYPE, TEXT)], report + "ok\n").into_response()
}

/// Returns the `reason` of a failed `/health` probe in etcd's wording, or `None` if the replica is healthy.
async fn unhealthy_reason(context: &Context, params: &[(String, String)]) -> Option<String> {
    let has_param = |key: &str, value: &str| params.iter().any(|(k, v)| k == key && v == value);
    let alarms = context.check_alarms();
    if alarms.is_err() && !has_param("exclude", "CORRUPT") {
        return Some("ALARM CORRUPT".to_owned());
    }
    if (context.quota.is_alarmed() || alarms.unwrap_or(false)) && !has_param("exclude", "NOSPACE") {
        return Some("ALARM NOSPACE".to_owned());
    }
    // Liveness probes use `serializable=true`, so it must not depend on a quorum.
    let check = if has_param("serializable", "true") { Check::Running } else { Check::Quorum };
    if matches!(check, Check::Quorum) && !*context.has_leader.borrow() && context.disk_problem().is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }
    let mut result = check.run(context).await;
    // A new voter rejects client requests until it is promoted.
    if matches!(check, Check::Quorum) && context.status.borrow().is_joining() {
        result = result.and(Err(NOT_FOR_LEARNER.to_owned()));
    }
    result.err().map(|reason| format!("RANGE ERROR:{reason}"))
}

async fn health(State(context): State<Arc<Context>>, method: Method, Query(params): Params) -> Response {
    if method != Method::GET {
        return only_get();
    }
    let text = [(header::CONTENT_TYPE, TEXT)];
    match unhealthy_reason(&context, &params).await {
        None => (text, r#"{"health":"true","reason":""}"#).into_response(),
        Some(reason) => {
            let reason = serde_json::Value::from(reason);
            let body = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
            (StatusCode::SERVICE_UNAVAILABLE, text, body).into_response()
        }
    }
}
