//! Runs the writers and the readers of the history check, and records their requests.
//!
//! Each trigger id has one writer. It chooses the job's id, which thereby tells the run's incarnation.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kv_client::{EtcdKv, Kv as _};
use kv_types::{Op, Txn};
use parking_lot::Mutex;
use raft_tests::run_request;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use testkit::Rest;

use super::checker::{Ending, Facts, History, JobStage, Kind, Request, RunStage};

pub(super) const WRITERS: usize = 12;
/// How long a trigger id stays reserved at least, after its job has ended or its run is deleted.
pub(super) const TOKEN_RETENTION: Duration = Duration::from_secs(1);
const MAX_WRITER_PAUSE: Duration = Duration::from_millis(400);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const READER_PAUSE: Duration = Duration::from_millis(10);
const PUT_INTERVAL: Duration = Duration::from_millis(100);

enum Write<'a> {
    Submit(&'a Value),
    Patch(&'a str),
    Delete(&'a str),
}

/// A write may have been applied, or may still be.
#[derive(Debug)]
struct OutcomeUnknown;

pub(super) struct Workload {
    /// A client of each replica and dispatcher.
    processes: Vec<Rest>,
    dispatchers: Vec<Rest>,
    jar: String,
    started: Instant,
    /// The current trigger id of each writer.
    triggers: [AtomicU32; WRITERS],
    pub history: Mutex<History>,
    pub failed_queries: AtomicUsize,
    pub is_stopped: AtomicBool,
}

impl Workload {
    pub(super) fn new(replicas: &[Rest], dispatchers: &[Rest], jar: String) -> Self {
        Self {
            processes: [replicas, dispatchers].concat(),
            dispatchers: dispatchers.to_vec(),
            jar,
            started: Instant::now(),
            triggers: std::array::from_fn(|writer| AtomicU32::new(writer as u32)),
            history: Mutex::default(),
            failed_queries: AtomicUsize::new(0),
            is_stopped: AtomicBool::new(false),
        }
    }

    fn is_running(&self) -> bool {
        !self.is_stopped.load(Ordering::Relaxed)
    }

    fn record(&self, kind: Kind, trigger: u32, began: Duration, facts: Facts) {
        let request = Request { kind, trigger, began, ended: self.started.elapsed(), facts };
        self.history.lock().requests.push(request);
    }

    /// Queries one process for the writers' current trigger ids.
    pub(super) async fn read(&self, process: usize, mut rng: StdRng) {
        while self.is_running() {
            self.query(process, self.triggers[rng.random_range(0..WRITERS)].load(Ordering::Relaxed)).await;
            tokio::time::sleep(READER_PAUSE).await;
        }
    }

    async fn query(&self, process: usize, trigger: u32) {
        let began = self.started.elapsed();
        match self.processes[process].get(&format!("/run-async/t{trigger}")).await {
            Ok((status, body)) if status < 500 => {
                self.record(Kind::Query(process), trigger, began, facts_of(trigger, status, &body));
            }
            _ => {
                self.failed_queries.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Writes a key, because only the store's own API returns the revision of a write.
    pub(super) async fn raise_revision(&self, kv: EtcdKv) {
        while self.is_running() {
            let began = self.started.elapsed();
            if let Ok(reply) = kv.txn(Txn { success: vec![Op::put("tick", "")], ..Txn::default() }).await {
                self.record(
                    Kind::Write,
                    0,
                    began,
                    Facts { revision: Some(reply.revision), ..Facts::default() },
                );
            }
            tokio::time::sleep(PUT_INTERVAL).await;
        }
    }

    /// Takes a trigger id through one incarnation after another.
    pub(super) async fn write(&self, writer: usize, rng: StdRng) {
        let trigger = self.triggers[writer].load(Ordering::Relaxed);
        let mut state = Writer { workload: self, rng, trigger, incarnation: 0 };
        while self.is_running() {
            state.incarnation += 1;
            if state.use_trigger().await.is_err() {
                // The write could still be applied after the next one, so the id gets no further writes.
                state.trigger += WRITERS as u32;
                state.incarnation = 0;
                self.triggers[writer].store(state.trigger, Ordering::Relaxed);
            }
        }
    }
}

struct Writer<'a> {
    workload: &'a Workload,
    rng: StdRng,
    trigger: u32,
    incarnation: u32,
}

/// What a run's job does until it is cancelled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Job {
    Finishes,
    Waits,
    Runs,
}

impl Writer<'_> {
    /// Submits a run as soon as the trigger id is free, and ends it in a random way.
    async fn use_trigger(&mut self) -> Result<(), OutcomeUnknown> {
        let job = [Job::Finishes, Job::Finishes, Job::Waits, Job::Runs][self.rng.random_range(0..4)];
        let cancels = job == Job::Runs || (job == Job::Waits && self.rng.random_bool(0.5));
        let deletes = (job == Job::Waits && !cancels) || self.rng.random_bool(0.6);
        self.submit(job).await?;
        if cancels {
            self.pause().await;
            let path = format!("/jobs/{}?mode=cancel", job_id(self.trigger, self.incarnation));
            let began = self.workload.started.elapsed();
            let status = self.send(Write::Patch(&path)).await?;
            // The last two mean that the job has already ended.
            assert!(matches!(status, 202 | 404 | 409), "PATCH {path}: {status}");
            self.acknowledge(began, None, Some(JobStage::Cancelling)).await;
        }
        if deletes {
            self.pause().await;
            let path = format!("/run-async/t{}", self.trigger);
            let began = self.workload.started.elapsed();
            self.add_ending(RunStage::Deleted, began);
            let stage = match self.send(Write::Delete(&path)).await? {
                200 | 202 => RunStage::Deleted,
                404 => RunStage::Free,
                status => panic!("DELETE {path}: {status}"),
            };
            self.acknowledge(began, Some(stage), None).await;
        }
        Ok(())
    }

    async fn submit(&mut self, job: Job) -> Result<(), OutcomeUnknown> {
        let class = if job == Job::Runs { "Forever" } else { "Hello" };
        let mut request = run_request(&self.workload.jar, &format!("t{}", self.trigger), class, &[]);
        request["jobId"] = json!(job_id(self.trigger, self.incarnation));
        if job == Job::Waits {
            request["require"] = json!({ "zone": "none" });
        }
        while self.workload.is_running() {
            let began = self.workload.started.elapsed();
            let outcome = self.send(Write::Submit(&request)).await;
            if matches!(outcome, Ok(409)) {
                tokio::time::sleep(RETRY_PAUSE).await; // The previous run still holds the trigger id.
                continue;
            }
            self.add_ending(RunStage::Free, began + TOKEN_RETENTION);
            assert_eq!(outcome?, 200, "POST {request}");
            self.acknowledge(began, Some(RunStage::InProgress), Some(JobStage::Live)).await;
            return Ok(());
        }
        Err(OutcomeUnknown)
    }

    /// Sends a write to a dispatcher that is up, and returns the response's status.
    async fn send(&mut self, write: Write<'_>) -> Result<u16, OutcomeUnknown> {
        let dispatchers = &self.workload.dispatchers;
        loop {
            let rest = &dispatchers[self.rng.random_range(0..dispatchers.len())];
            let response = match write {
                Write::Submit(request) => rest.post("/run-async", request).await,
                Write::Patch(path) => rest.patch(path).await,
                Write::Delete(path) => rest.delete(path).await,
            };
            match response {
                Ok((status, _)) if status < 500 => return Ok(status),
                Err(error) if error.is_connect() && self.workload.is_running() => {}
                _ => return Err(OutcomeUnknown),
            }
            tokio::time::sleep(READER_PAUSE).await;
        }
    }

    /// Records a write, and at once queries a process, which has then had the least time to learn of the write.
    async fn acknowledge(&mut self, began: Duration, run: Option<RunStage>, job: Option<JobStage>) {
        let facts = Facts { incarnation: Some(self.incarnation), run, job, ..Facts::default() };
        self.workload.record(Kind::Write, self.trigger, began, facts);
        let process = self.rng.random_range(0..self.workload.processes.len());
        self.workload.query(process, self.trigger).await;
    }

    fn add_ending(&self, stage: RunStage, from: Duration) {
        let ending = Ending { trigger: self.trigger, incarnation: self.incarnation, stage, from };
        self.workload.history.lock().endings.push(ending);
    }

    async fn pause(&mut self) {
        let pause = MAX_WRITER_PAUSE.mul_f64(self.rng.random());
        tokio::time::sleep(pause).await;
    }
}

/// A job's id has 32 hex digits.
fn job_id(trigger: u32, incarnation: u32) -> String {
    format!("{trigger:016x}{incarnation:016x}")
}

/// Interprets the response to a status query. Panics if no state of the trigger id explains it.
fn facts_of(trigger: u32, status: u16, body: &Value) -> Facts {
    let run = &body["run"];
    let stage = match (status, body["status"]["id"].as_str()) {
        (200, Some("IN_PROGRESS")) => RunStage::InProgress,
        (200, Some("COMPLETED")) => RunStage::Completed,
        (410, _) => RunStage::Expired,
        (404, _) if body["errors"].to_string().contains("it was deleted") => RunStage::Deleted,
        (404, _) => RunStage::Free,
        _ => panic!("the status of t{trigger} is {status} {body}"),
    };
    let mut facts = Facts { run: Some(stage), ..Facts::default() };
    if status != 404 {
        let id = run["jobid"].as_str().expect("the response has a job id");
        let incarnation = u32::from_str_radix(&id[16..], 16).expect("a job id has hex digits");
        assert_eq!(id, job_id(trigger, incarnation), "the status of t{trigger} is that of another run");
        facts.incarnation = Some(incarnation);
    }
    if status == 200 {
        facts.revision = Some(run["revision"].as_i64().expect("the response has a revision"));
        facts.attempts =
            run["job-state"].as_str().and(run["attempts"].as_u64()).map(|attempts| attempts as u32);
        facts.job = Some(match run["job-state"].as_str() {
            Some("INITIALIZING" | "RUNNING" | "RESTARTING") => JobStage::Live,
            Some("CANCELLING") => JobStage::Cancelling,
            Some("FINISHED" | "FAILED" | "CANCELED") => JobStage::Ended,
            None => JobStage::Expired,
            Some(state) => panic!("the job of t{trigger} is {state}"),
        });
    }
    facts
}
