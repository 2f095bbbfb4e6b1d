//! Serves the fake Flink's routes for job details, asynchronous operations (savepoints and checkpoints) and
//! TaskManagers.

use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Json, Response};
use client_runtime::now_ms;
use flink_api::query::Query;
use records::JobId;
use serde_json::{Value, json};

use super::responses::{ENRICH, SOURCE};
use super::{CACHE_MS, FakeFlink, Memory, Shared, local};

/// Middleware that handles these routes, and passes every other request on to the router.
pub(crate) async fn serve(State(flink): Shared, request: Request, next: Next) -> Response {
    while flink.memory().is_hung {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let (head, body) = request.into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    let path: Vec<_> = head.uri.path().split('/').skip(1).collect();
    let found = {
        let mut memory = flink.memory();
        let mut found = match head.method.as_str() {
            "GET" => memory.read(&flink, &path, &Query::parse(head.uri.query()).unwrap()),
            method => {
                memory.change(&flink, method, &path, &serde_json::from_slice(&body).unwrap_or_default())
            }
        };
        if let (Some(response), Some(field)) = (&mut found, memory.omitted_field) {
            omit(response, field);
        }
        found
    };
    match found {
        Some(response) => Json(response).into_response(),
        None => next.run(Request::from_parts(head, body.into())).await,
    }
}

/// Removes `field` from a JSON value, at every depth.
fn omit(value: &mut Value, field: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| omit(item, field)),
        Value::Object(fields) => {
            fields.remove(field);
            fields.values_mut().for_each(|item| omit(item, field));
        }
        _ => {}
    }
}

fn failure(trace: &str) -> Value {
    json!({ "failure-cause": { "stack-trace": trace } })
}

impl Memory {
    /// Handles a GET request. Returns `None` for an unknown route.
    fn read(&mut self, flink: &FakeFlink, path: &[&str], query: &Query) -> Option<Value> {
        Some(match *path {
            ["overview"] => {
                let running = self.executions.values().filter(|execution| flink.is_running(&execution.id));
                let used: usize = running.map(|execution| execution.placement.len()).sum();
                json!({ "slots-available": self.task_managers.values().sum::<u32>().saturating_sub(used as u32) })
            }
            ["taskmanagers"] => {
                json!({ "taskmanagers": self.task_managers.keys().map(|id| json!({ "id": id })).collect::<Value>() })
            }
            ["taskmanagers", "metrics"] => json!([{ "id": query.get("get"), "max": 1.0 }]),
            ["jobmanager", "thread-dump"] => json!({ "threadInfos": [] }),
            // The status of an asynchronous operation. `checkpoints/config` is another route.
            ["jobs", _, "savepoints" | "checkpoints", trigger] | ["savepoint-disposal", trigger]
                if trigger != "config" =>
            {
                let result = self.operations.get(trigger)?;
                if self.withholds_results || now_ms() < self.hangs_until_ms {
                    json!({ "status": { "id": "IN_PROGRESS" }, "operation": null })
                } else {
                    json!({ "status": { "id": "COMPLETED" }, "operation": result })
                }
            }
            ["jobs", job, ref rest @ ..] => {
                let fresh = self.read_job(flink, &job.parse().ok()?, rest, query)?;
                // Like Flink, cache a job's details, its checkpoint statistics and its exceptions.
                let is_cached = matches!(rest, [] | ["checkpoints" | "exceptions"]);
                if !is_cached {
                    return Some(fresh);
                }
                self.cache.retain(|_, (at_ms, _)| now_ms() < *at_ms + CACHE_MS);
                let (_, cached) = self.cache.entry(format!("{path:?}{query:?}")).or_insert((now_ms(), fresh));
                cached.clone()
            }
            _ => return None,
        })
    }

    fn read_job(&self, flink: &FakeFlink, job: &JobId, path: &[&str], query: &Query) -> Option<Value> {
        let execution = self.executions.get(job)?;
        Some(match *path {
            [] => execution.details(&flink.state(job)?),
            ["checkpoints"] => execution.statistics(),
            ["checkpoints", "config"] => execution.checkpoint_config(),
            ["checkpoints", "details", id] => execution.checkpoint_details(id.parse().ok()?)?,
            ["config"] => {
                let strategy = self.restart_strategy.unwrap_or("Cluster level default restart strategy");
                json!({ "execution-config": { "restart-strategy": strategy } })
            }
            ["exceptions"] => execution.exceptions(query.get("maxExceptions")?.parse().ok()?),
            ["execution-result"] => {
                let cause = json!({ "stack-trace": execution.restore_failure });
                json!({ "job-execution-result": { "failure-cause": cause } })
            }
            ["metrics"] => json!([{ "id": "numRestarts", "value": execution.restarts.to_string() }]),
            ["resource-requirements"] => execution.requirements(),
            ["vertices", vertex] => execution.vertex(vertex),
            ["vertices", vertex, "subtasks", "metrics"] => {
                // Without `get`, Flink lists the names of all metrics. With it, Flink returns the values of the named ones.
                let metric = |(id, value)| match query.get("get") {
                    None => Some(json!({ "id": id })),
                    Some(names) => names
                        .split(',')
                        .any(|name| name == id)
                        .then(|| json!({ "id": id, "sum": value, "min": value })),
                };
                execution.metrics(vertex).into_iter().filter_map(metric).collect()
            }
            _ => return None,
        })
    }

    /// Handles a request of any other method. Returns `None` for an unknown route.
    fn change(&mut self, flink: &FakeFlink, method: &str, path: &[&str], body: &Value) -> Option<Value> {
        match (method, path) {
            ("POST", _) => {
                let trigger = body["triggerId"]
                    .as_str()
                    .map_or_else(|| format!("{:032x}", rand::random::<u128>()), Into::into);
                // A request that repeats a trigger id does not repeat the operation.
                if !self.operations.contains_key(&trigger) {
                    let result = self.operate(flink, path, body)?;
                    self.operations.insert(trigger.clone(), result);
                }
                return Some(json!({ "request-id": trigger }));
            }
            ("DELETE", ["cluster"]) => self.is_shut_down = true,
            ("PUT", ["jobs", job, "resource-requirements"]) => {
                let upper = |vertex| body[vertex]["parallelism"]["upperBound"].as_u64().unwrap() as u32;
                assert_eq!(upper(SOURCE), 1, "the program has fixed the parallelism of the source");
                self.executions.get_mut(&job.parse().ok()?)?.upper_bound = upper(ENRICH);
            }
            ("PATCH", ["jobs", job]) => {
                let execution = self.executions.get_mut(&job.parse().ok()?)?;
                if flink.is_running(&execution.id) {
                    // Cancel the job in the way that is worst for the node: the statistics are cached, and then one more
                    // checkpoint completes, which the cached response does not show.
                    let key = format!("{:?}{:?}", ["jobs", job, "checkpoints"], Query::default());
                    self.cache.insert(key, (now_ms(), execution.statistics()));
                    execution.checkpoint();
                    flink.set(&execution.id, "CANCELED");
                }
            }
            _ => return None,
        }
        Some(json!({}))
    }

    /// Performs an asynchronous operation, and returns its result.
    fn operate(&mut self, flink: &FakeFlink, path: &[&str], body: &Value) -> Option<Value> {
        if path == ["savepoint-disposal"] {
            let deleted = std::fs::remove_dir_all(local(body["savepoint-path"].as_str()?));
            return Some(deleted.map_or_else(|_| failure("java.io.FileNotFoundException"), |()| json!({})));
        }
        let ["jobs", job, action] = *path else { return None };
        let execution = self.executions.get_mut(&job.parse().ok()?)?;
        let ended = "a.FlinkJobNotFoundException: the job has ended";
        let is_running = flink.is_running(&execution.id);
        let result = match action {
            // Flink spells this field differently for checkpoints.
            "checkpoints" if !is_running => return Some(json!({ "failureCause": { "stack-trace": ended } })),
            _ if !is_running => Err(ended.to_owned()),
            "savepoints" | "stop" if execution.command() == "hang" => {
                execution.begin_hung(if action == "stop" { "SYNC_SAVEPOINT" } else { "SAVEPOINT" });
                self.hangs_until_ms = now_ms() + execution.submission.timeout_ms();
                Err("a.CheckpointException: Checkpoint expired before completing.".to_owned())
            }
            "checkpoints" => {
                execution.checkpoint();
                return Some(json!({}));
            }
            "savepoints" => execution.savepoint(body["target-directory"].as_str()?, "Savepoint"),
            "stop" => {
                let name = if body["drain"] == true { "Terminate Savepoint" } else { "Suspend Savepoint" };
                let result = execution.savepoint(body["targetDirectory"].as_str()?, name);
                if result.is_ok() {
                    flink.set(&execution.id, "FINISHED");
                }
                result
            }
            _ => return None,
        };
        Some(result.map_or_else(|trace| failure(&trace), |path| json!({ "location": path })))
    }
}
