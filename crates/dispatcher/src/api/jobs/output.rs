//! Handles `/jobs/:jobid/attempts/:n/{stdout,stderr}` by forwarding to the node that ran the attempt. If that node
//! cannot serve a failed attempt's output, the response is the tail that it stored.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_rest::RestError;
use http::StatusCode;
use records::history::{output_scope, stored_output};
use records::keys::{JobKey, NodeKey};
use records::record::{Attempt, Job, NodeRef, display_wait_reason};
use records::{JobId, Scope, View};

use crate::api::jobs::{output_stream, output_tail};
use crate::api::openapi::Refused;
use crate::error::ApiError;
use crate::params::{job_id_in_path, number_of, parameters_of};
use crate::state::AppState;

/// Reads the stdout or stderr of a job's attempt.
///
/// Output beyond `job.output.max-bytes` is dropped from the middle of the stream. Without `limit`, the response has
/// everything that is retained and skips that gap. If the node of a failed attempt is gone, the response has only the
/// last 4 KiB.
#[utoipa::path(get, path = "/jobs/{jobid}/attempts/{attempt}/{stream}", tag = "runs", operation_id = "job_output",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits"),
        ("attempt" = String, Path, description = "The attempt number, or `latest`"),
        ("stream" = String, Path, description = "`stdout` or `stderr`"),
        ("offset" = Option<i64>, Query, description = "The offset of the first byte. A negative offset counts from the end"),
        ("limit" = Option<u64>, Query, description = "The maximum number of bytes, capped at 4 MiB. Continue at `x-log-offset` plus the number of bytes received")),
    responses((status = 200, description = "The output, as the job wrote it", content_type = "text/plain", body = String, headers(
            ("x-log-offset" = u64, description = "The offset at which the response starts. It is higher than requested if that part was dropped"),
            ("x-log-size" = u64, description = "The current length of the stream in bytes"),
            ("x-log-tail-only" = String, description = "`true` if the node could not serve the output, and the response is from its stored last 4 KiB"))),
        (status = 404, description = "The job or the attempt does not exist", body = Refused),
        (status = 503, description = "The node that has the output is down, and no tail is stored", body = Refused)))]
pub async fn output(
    State(app): State<AppState>,
    Path((id, attempt, stream)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let id = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    let query = parameters_of(&request, &["offset", "limit"])?;
    let offset = number_of::<i64>(&query, "offset", "a number of bytes; a negative one counts from the end")?
        .unwrap_or(0);
    let limit = number_of::<u64>(&query, "limit", "a number of bytes")?;
    if stream != "stdout" && stream != "stderr" {
        let text = format!("unknown output stream \"{stream}\"; use stdout or stderr");
        return Err(RestError::new(StatusCode::NOT_FOUND, text).into());
    }
    let key = JobKey::new(&id);
    let view = app.fresh(Scope::nodes().and_key(&key)).await?;
    let job = view.get(&key)?.ok_or_else(|| no_job(&id))?;
    let attempt = find_attempt(&id, &job, &attempt)?;
    let path = format!("/jobs/{id}/attempts/{}/{stream}", attempt.number);
    let from_node = async {
        let address = address_of(&view, &attempt.owner)?;
        let response = match limit {
            Some(limit) => {
                app.nodes.pass_get(&address, &format!("{path}?offset={offset}&limit={limit}")).await
            }
            None => output_stream::whole(&app.nodes, &address, &path, offset).await,
        };
        Ok::<_, ApiError>(response.map_err(RestError::from)?)
    };
    let from_node = from_node.await;
    if from_node.as_ref().is_ok_and(|response| response.status().is_success()) {
        return from_node;
    }
    let Some(stored) = stored_output(&app.fresh(output_scope(&id, attempt)).await?, &id, attempt)? else {
        return from_node;
    };
    Ok(output_tail::respond(if stream == "stdout" { &stored.stdout } else { &stored.stderr }, offset, limit))
}

fn no_job(id: &JobId) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, format!("there is no job {id}"))
}

fn find_attempt<'a>(id: &JobId, job: &'a Job, wanted: &str) -> Result<&'a Attempt, RestError> {
    let found = match wanted {
        "latest" => job.attempts.last(),
        number => {
            let number: u32 = number.parse().map_err(|_| {
                let text = format!("attempt: expected its number or latest, found \"{number}\"");
                RestError::new(StatusCode::BAD_REQUEST, text)
            })?;
            job.attempts.iter().find(|attempt| attempt.number == number)
        }
    };
    found.ok_or_else(|| {
        let waiting = job
            .waiting
            .as_deref()
            .map(display_wait_reason)
            .map(|reason| format!("; waiting: {reason}"))
            .unwrap_or_default();
        let known: Vec<String> = job.attempts.iter().map(|attempt| attempt.number.to_string()).collect();
        let text = if known.is_empty() {
            format!("job {id} has no attempt yet{waiting}")
        } else {
            format!("job {id} has no attempt {wanted}; it has {}{waiting}", known.join(", "))
        };
        RestError::new(StatusCode::NOT_FOUND, text)
    })
}

/// Returns a node's current address. A restarted node still has the output of its earlier attempts.
fn address_of(view: &View, owner: &NodeRef) -> Result<String, ApiError> {
    let node = view.get(&NodeKey { node: owner.node.clone() })?;
    let address = node.and_then(|node| node.value.node_address);
    address.ok_or_else(|| {
        let text =
            format!("the output is on node {}, which is not alive; start the node to read it", owner.node);
        RestError::new(StatusCode::SERVICE_UNAVAILABLE, text).into()
    })
}
