//! Step 1: parses an HTTP request into a [`Submission`] and its attached JAR.
//!
//! A client can set a field in the query, in a text part of a form, or in a JSON body. [`query`] and [`body`] read these
//! sources, and [`fields`] merges them. The submission holds only what the client set. Defaults are applied later, so that a
//! retry can be compared field by field.

mod body;
mod fields;
pub(super) mod multipart;
mod options;
mod query;
mod startable;
#[cfg(test)]
mod tests;
pub(crate) mod trigger_id;

use axum::extract::Request;
use client_runtime::body::{Spool, SpooledFile, is_multipart};
use flink_api::RestError;
use flink_api::query::pairs;
use records::TriggerId;
use records::record::{RunOptions, StatedRequest};
use records::runs::Submission;

use self::fields::{Fields, Route};
use self::multipart::Parts;
use self::trigger_id::{idempotency_key, trigger_of};
use crate::body::json_body;
use crate::error::bad_request;
use crate::params::actor_of;

/// Parses a request to `/run-async`.
pub(crate) async fn run_async(
    spool: &Spool,
    request: Request,
) -> Result<(Submission, Option<SpooledFile>), RestError> {
    let (route, actor) = (Route::RunAsync, actor_of(&request));
    let in_query = query::read(route, pairs(request.uri().query())?)?;
    let header = idempotency_key(request.headers())?;
    let (in_body, jar) = if is_multipart(&request) {
        let parts = Parts::read(spool, request).await?;
        let in_json = body::read(route, parts.json.unwrap_or_default().as_bytes())?;
        (query::read(route, parts.pairs)?.overridden_by(in_json)?, parts.jar)
    } else {
        (body::read(route, &json_body(request).await?)?, None)
    };
    let Fields { trigger_id, stated, options, .. } = in_query.overridden_by(in_body)?.checked(route)?;
    let trigger = trigger_of(trigger_id.as_deref(), header.as_deref())?.unwrap_or_else(random_trigger);
    check_one_jar(jar.as_ref(), &stated)?;
    Ok((Submission { trigger, stated, options, actor, hidden: false }, jar))
}

/// Parses a request to `/jars/:jarid/run`.
pub(crate) async fn jars_run(jar_id: String, request: Request) -> Result<Submission, RestError> {
    let (route, actor) = (Route::JarsRun, actor_of(&request));
    if is_multipart(&request) {
        return Err(bad_request("File upload not allowed"));
    }
    let in_query = query::read(route, pairs(request.uri().query())?)?;
    let in_body = body::read(route, &json_body(request).await?)?;
    let Fields { mut stated, options, .. } = in_query.overridden_by(in_body)?.checked(route)?;
    stated.jar_id = Some(jar_id);
    Ok(Submission { trigger: random_trigger(), stated, options, actor, hidden: true })
}

/// Parses the field `run` of a deployment or a schedule, whichever `kind` says. `jar_digests` is the parameter `jar-digest`.
pub(super) fn template_run(
    kind: &str,
    json: &str,
    jar: Option<&SpooledFile>,
    jar_digests: Option<&str>,
) -> Result<(StatedRequest, RunOptions), RestError> {
    let route = Route::RunAsync;
    let Fields { trigger_id, stated, options, .. } = body::read(route, json.as_bytes())?.checked(route)?;
    if jar_digests.is_none() {
        check_one_jar(jar, &stated)?;
    } else if jar.is_some() || stated.jar_id.is_some() {
        return Err(bad_request("the request has both jar-digest and a JAR; send one of them"));
    }
    if trigger_id.is_some() {
        return Err(bad_request(format!("triggerId: a {kind} chooses the trigger ids of its runs")));
    }
    Ok((stated, options))
}

fn random_trigger() -> TriggerId {
    TriggerId::from_random(rand::random())
}

/// Fails unless the request has an attached JAR, the id of one, or a class and the packages in which to find it.
fn check_one_jar(jar: Option<&SpooledFile>, stated: &StatedRequest) -> Result<(), RestError> {
    let has_packages = stated.packages.as_ref().is_some_and(|packages| !packages.is_empty());
    match (jar, &stated.jar_id) {
        (Some(_), Some(_)) => {
            Err(bad_request("the request has both an attached JAR and a jarId; send one of them"))
        }
        (None, None) if stated.entry_class.is_none() || !has_packages => Err(bad_request(
            "the request has neither an attached JAR nor a jarId; upload a JAR with POST /jars/upload \
             and set jarId, attach it as multipart/form-data, or set entryClass and the packages that have it",
        )),
        _ => Ok(()),
    }
}
