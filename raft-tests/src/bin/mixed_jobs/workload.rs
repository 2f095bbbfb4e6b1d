//! The workload of the rolling-upgrade test. After each *stage*, which replaces some processes, it runs jobs through
//! every pair of dispatcher and node. It then compares the dispatchers' lists of jobs with the expected states.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use testkit::{Rest, eventually_async};

use crate::processes::{DISPATCHERS, NODES, Processes, TIMEOUT, Version};

pub(crate) struct Workload {
    jar: String,
    /// By job id. The id is also the idempotency key (`triggerId`) of the *run*, the request that starts the job.
    expected_states: BTreeMap<String, &'static str>,
    running_job: Option<String>, // Left running by the previous stage.
    deleted_runs: usize,
}

impl Workload {
    pub(crate) async fn new(processes: &Processes) -> Self {
        // The JAR is invalid on purpose: in a real JAR, the node would look for the entry class.
        let jar = processes.cluster.rest(0).upload("app.jar", b"PK\x05\x06 is never opened".to_vec()).await;
        Self { jar, expected_states: BTreeMap::new(), running_job: None, deleted_runs: 0 }
    }

    pub(crate) fn job_count(&self) -> usize {
        self.expected_states.len()
    }

    /// Runs a finishing and a failing job through each dispatcher on each node. The other dispatcher must see both, and
    /// deletes the finished run, whose job stays listed. Finally replaces the running job.
    pub(crate) async fn run(&mut self, processes: &Processes) {
        let dispatchers = [0, 1].map(|index| processes.cluster.rest(index));
        for drained in NODES {
            // Draining one of the two nodes sends the new jobs and the running job to the other node.
            processes.ctl(Version::Old, &["node", "drain", drained]);
            for (rest, other) in [(&dispatchers[0], &dispatchers[1]), (&dispatchers[1], &dispatchers[0])] {
                let finished = self.submit(rest, "Hello", "FINISHED").await;
                self.submit(rest, "Throw", "FAILED").await;
                self.await_states(other).await;
                assert_eq!(other.delete(&format!("/run-async/{finished}")).await.expect("a response").0, 200);
                self.deleted_runs += 1;
            }
            processes.ctl(Version::Old, &["node", "drain", drained, "--cancel"]);
        }
        self.cancel_running(&dispatchers[0]).await;
        self.running_job = Some(self.submit(&dispatchers[1], "Forever", "RUNNING").await);
    }

    async fn cancel_running(&mut self, rest: &Rest) {
        if let Some(job) = self.running_job.take() {
            assert_eq!(rest.patch(&format!("/jobs/{job}")).await.expect("a response").0, 202);
            self.expected_states.insert(job, "CANCELED");
        }
    }

    async fn submit(&mut self, rest: &Rest, class: &str, state: &'static str) -> String {
        let id = format!("{:032x}", self.expected_states.len() + 1);
        let request = json!({ "triggerId": id, "jobId": id, "jarId": self.jar, "entryClass": class });
        eventually_async(TIMEOUT, "the run is admitted", || async {
            match rest.post("/run-async", &request).await {
                Ok((200, _)) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        self.expected_states.insert(id.clone(), state);
        id
    }

    async fn await_states(&self, rest: &Rest) {
        eventually_async(TIMEOUT, "every job has its expected state", || async {
            let listed = rest.get_ok("/jobs").await;
            let rows = listed["jobs"].as_array().into_iter().flatten();
            let actual: BTreeMap<_, _> =
                rows.map(|row| (text(&row["id"]).to_owned(), text(&row["status"]))).collect();
            if actual == self.expected_states {
                Ok(())
            } else {
                Err(format!("{actual:#?}, expected {:#?}", self.expected_states))
            }
        })
        .await;
    }

    /// Checks the lists of every dispatcher, also filtered and sorted.
    pub(crate) async fn check_lists(&self, processes: &Processes) {
        for (index, name) in DISPATCHERS.into_iter().enumerate() {
            let rest = processes.cluster.rest(index);
            self.await_states(&rest).await;
            let overview = rest.get_ok("/overview").await;
            let runs = self.expected_states.len() - self.deleted_runs; // `page` returns the row count first.
            assert_eq!(rest.page("/run-async").await.expect("a response").0, runs, "{name}");
            for (state, field) in [
                ("RUNNING", "jobs-running"),
                ("FINISHED", "jobs-finished"),
                ("FAILED", "jobs-failed"),
                ("CANCELED", "jobs-cancelled"),
            ] {
                let ids = self.expected_states.iter().rev().filter(|(_, expected)| **expected == state);
                let newest_first: Vec<&str> = ids.map(|(id, _)| id.as_str()).collect();
                assert_eq!(overview[field], newest_first.len(), "{name}: {overview}");
                let page = rest.get_ok(&format!("/jobs?order=newest&state={state}")).await;
                let rows = page["jobs"].as_array().into_iter().flatten();
                assert_eq!(
                    rows.map(|row| text(&row["id"])).collect::<Vec<_>>(),
                    newest_first,
                    "{name}: {state}"
                );
            }
            assert_eq!(rest.page("/run-async?order=newest").await.expect("a response").0, runs, "{name}");
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
