//! Handles `POST /deployments/:name/scale`, which rescales the operators of a running job.

use axum::response::Response;
use client_runtime::now_ms;
use flink_api::query::Query;
use flink_api::respond;
use records::deployments::{Changed, Status};
use records::ownership::Actor;
use records::progress::OperatorSample;
use records::record::{AutoscaleMode, RescaleRequest};
use records::scaling::request_rescale;
use records::{Rejection, Scope};

use crate::error::{ApiError, bad_request};
use crate::params::above_zero;
use crate::services::deployments::{no_deployment, read};
use crate::state::AppState;

/// The most operators that an error lists.
const MAX_LISTED: usize = 10;

pub(super) async fn scale(
    app: &AppState,
    name: &str,
    query: &Query,
    actor: &Actor,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let parallelism =
        above_zero(query, "parallelism")?.ok_or_else(|| bad_request("parallelism is missing"))?;
    let record = read(app, name).await?.ok_or_else(|| no_deployment(name))?;
    let job = record.job().filter(|_| record.is_on_flink());
    let job = job.ok_or_else(|| Rejection::wrong_state(format!("deployment {name} has no Flink job")))?;
    if record.status() != Status::Running {
        let status = record.status().as_str();
        return Err(Rejection::wrong_state(format!(
            "deployment {name} is {status}: try again when it is RUNNING"
        ))
        .into());
    }
    let operator = query.get("operator").map(|text| operator_id(app, name, text)).transpose()?;
    let request = RescaleRequest {
        operator,
        parallelism,
        user: actor.name().map(Into::into),
        extra: Default::default(),
    };
    let (scope, status_route) =
        (Scope::default().and_job(job).and_nodes(), format!("GET /deployments/{name}"));
    app.commit_only_write(&scope, &status_route, |view| request_rescale(view, job, &request)).await?;
    let mut changed =
        Changed { generation: record.desired, starts_from: record.describe_start(), ..Changed::default() };
    if record.policy.autoscale.is_some_and(|autoscale| autoscale.mode == AutoscaleMode::Apply) {
        changed
            .warnings
            .push("the autoscaler may change it again: min-parallelism and max-parallelism last".into());
    }
    Ok(respond::ok(&changed))
}

/// Finds the operator in the latest sample, whose names are those that users see.
fn operator_id(app: &AppState, name: &str, text: &str) -> Result<String, Rejection> {
    let cache = app.mirror.views().borrow().clone();
    let sample = app.named.at(&cache).deployments.sample(name, now_ms()).cloned();
    match sample.filter(|sample| !sample.operators.is_empty()) {
        Some(sample) => find(&sample.operators, text),
        None => flink_api::job_id::parse(text).ok_or_else(|| {
            Rejection::wrong_state("the job has no recent sample: try again, or name the operator by its id")
        }),
    }
}

/// An id or a whole name counts before a part of a name.
fn find(operators: &[OperatorSample], text: &str) -> Result<String, Rejection> {
    let (text, all) = (text.trim(), || operators.iter());
    let mut found: Vec<_> = all().filter(|operator| operator.id == text || operator.name == text).collect();
    if found.is_empty() && !text.is_empty() {
        found =
            all().filter(|operator| operator.name.to_lowercase().contains(&text.to_lowercase())).collect();
    }
    let list = |operators: Vec<&OperatorSample>| {
        let listed =
            operators.iter().take(MAX_LISTED).map(|operator| format!("{} ({})", operator.name, operator.id));
        listed.collect::<Vec<_>>().join(", ")
    };
    match found[..] {
        [operator] => Ok(operator.id.clone()),
        [] => Err(Rejection::not_found(format!(
            "the job has no such operator; it has {}",
            list(all().collect())
        ))),
        _ => Err(Rejection::bad_request(format!(
            "several operators match; name one by its id: {}",
            list(found)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operator_is_named_by_its_id_its_name_or_a_unique_part() {
        let operators =
            [("1", "Source: orders -> parse"), ("2", "enrich"), ("3", "enrich again")].map(|(id, name)| {
                OperatorSample { id: id.into(), name: name.into(), ..OperatorSample::default() }
            });
        for (text, expected) in [("3", "3"), ("enrich", "2"), (" ORDERS", "1")] {
            assert_eq!(find(&operators, text).unwrap(), expected);
        }
        for (text, error) in [("rich", "several operators match"), ("", "the job has no such operator")] {
            assert!(find(&operators, text).unwrap_err().text.starts_with(error), "{text}");
        }
    }
}
