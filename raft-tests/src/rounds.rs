//! Checks against real processes that job submission is idempotent. A client submits a *run* to a dispatcher (a REST
//! server) under a *trigger* id, which is the idempotency key. A node then runs the job; each start is an *attempt*.
//!
//! In each *round*, clients submit runs through random dispatchers and retry until they succeed, while one process is
//! killed or paused. In half of the rounds the fault races with the submissions; otherwise it hits while the jobs start
//! and run. Afterwards each trigger must have exactly one job, that job must have finished, and no two of its processes
//! may have overlapped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use testkit::{ClusterOptions, Rest, eventually_async};

use crate::process_faults::{ProcessFault, Victim, inject};
use crate::{JobCluster, RECOVERY, job_of, job_reaches, run_request};

/// After this time, a client retries on a random dispatcher.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The round fails if a submission takes longer. It exceeds the longest pause plus an election.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The latest time of the fault after the start of a round.
const MAX_FAULT_DELAY_MS: u64 = 2500;
/// How long before and after the fault a racing client may submit. A POST takes a few milliseconds.
const RACE_WINDOW_US: (u64, u64) = (8_000, 40_000);
const MAX_JOB_MS: u64 = 3000;
const MAX_RUNS_PER_ROUND: u32 = 3;

/// Sets the shortest node leases that the configuration accepts, so that failover is fast.
pub(crate) fn short_leases(options: ClusterOptions) -> ClusterOptions {
    options.set("node.lease", "2s").set("node.keep-alive", "400ms").set("node.lease.margin", "500ms")
}

/// The lease TTL that [`steady_leases`] sets.
pub const STEADY_LEASE: Duration = Duration::from_secs(6);

/// Sets longer leases, for tests that count attempts. A busy machine can stall a node for longer than `short_leases`
/// allow, and the node's jobs would then fail over without any injected fault.
pub fn steady_leases(options: ClusterOptions) -> ClusterOptions {
    let lease = format!("{}s", STEADY_LEASE.as_secs());
    options.set("node.lease", &lease).set("node.keep-alive", "400ms").set("node.lease.margin", "1s")
}

/// Totals over all rounds.
#[derive(Debug, Default)]
pub struct Counts {
    /// Rounds that have been played.
    pub rounds: u32,
    /// Runs that have been submitted.
    pub runs: usize,
    /// Attempts of all jobs. Each attempt after a job's first is a failover.
    pub starts: usize,
    /// Submissions, retries included.
    pub requests: u32,
    /// Submissions that failed or timed out.
    pub failed_requests: u32,
    /// Leases of killed servers that a supervisor (a process that watches one server) released before they expired.
    pub released_leases: usize,
    /// Injected faults, by victim and by "kill" or "stop".
    pub faults: BTreeMap<(Victim, &'static str), u32>,
}

impl Counts {
    /// Returns the kinds of victims that no fault hit.
    pub fn never_hit(&self) -> Vec<Victim> {
        Victim::ALL.into_iter().filter(|kind| !self.faults.keys().any(|(hit, _)| hit == kind)).collect()
    }
}

/// A real cluster under test, with the state that lasts from one round to the next.
pub struct Rounds {
    world: JobCluster,
    rng: StdRng,
    victim_deck: Vec<Victim>, // The kinds of victims that are still to be drawn, so that each gets a turn.
    jar: String,
    jobs: BTreeSet<String>,
    counts: Counts,
    /// The clients' token, with the role `submitter`.
    token: String,
}

impl Rounds {
    /// Starts three replicas, two dispatchers and two nodes.
    pub async fn start(seed: u64) -> Self {
        let world = JobCluster::start(3, 2, 2, short_leases);
        Self {
            token: world.cluster.ctl().ok(&["token", "create", "rounds", "--role", "submitter"]),
            jar: world.upload().await,
            world,
            rng: StdRng::seed_from_u64(seed),
            victim_deck: Vec::new(),
            jobs: BTreeSet::new(),
            counts: Counts::default(),
        }
    }

    /// Runs the rounds, and panics at the first violation.
    pub async fn run(mut self, rounds: u32) -> Counts {
        // A dispatcher may be paused while it checks a token, until its read has timed out.
        self.world.cluster.faults().injects("cannot verify the token");
        for round in 0..rounds {
            self.round(round).await;
            self.counts.rounds += 1;
        }
        self.world.cluster.ctl().ok(&["doctor"]); // The cluster's health checks must pass.
        let cluster = &self.world.cluster;
        let logs = cluster.pids.keys().map(|name| cluster.path().join(format!("{name}.log")));
        let logs = logs.map(|log| std::fs::read_to_string(log).unwrap_or_default());
        self.counts.released_leases =
            logs.map(|log| log.matches("released the lease of a dead process").count()).sum();
        self.counts
    }

    async fn round(&mut self, round: u32) {
        let victim = Victim::draw(&mut self.victim_deck, &mut self.rng);
        let fault = ProcessFault::draw(&mut self.rng);
        let fault_at = Duration::from_millis(self.rng.random_range(0..MAX_FAULT_DELAY_MS));
        let runs = self.rng.random_range(1..=MAX_RUNS_PER_ROUND);
        let triggers: Vec<String> = (0..runs).map(|n| format!("round-{round}-{n}")).collect();
        let started_at = Instant::now();
        let races_with_fault = self.rng.random_bool(0.5);
        // A job guard is the parent of a job's process and exits with it. To hit a guard, a job must last until the fault.
        let min_job_ms = if victim == Victim::Guard { MAX_FAULT_DELAY_MS } else { 0 };
        let mut clients = Vec::new();
        for trigger in &triggers {
            let starts_after = match races_with_fault {
                true => self.draw_time_near(fault_at),
                false => Duration::ZERO,
            };
            clients.push(tokio::spawn(self.client(trigger, starts_after, min_job_ms)));
        }
        tokio::time::sleep(fault_at).await; // This sleep schedules the fault.
        let injected =
            tokio::task::block_in_place(|| inject(&self.world.cluster, victim, fault, &mut self.rng));
        let context = match &injected {
            Some(injected) => {
                format!("{fault:?} of {:?} ({}) after {fault_at:?}", injected.victim, injected.name)
            }
            None => format!("no {victim:?} to inject a fault into"),
        };
        println!("round {round}: {} runs, {context}", triggers.len());
        if let Some(injected) = injected {
            let kind = if matches!(fault, ProcessFault::Stop(_)) { "stop" } else { "kill" };
            *self.counts.faults.entry((injected.victim, kind)).or_default() += 1;
            injected.heal(&mut self.world.cluster).await;
        }
        for client in join_all(clients).await {
            let (requests, failed_requests) = client.expect("the client's run is accepted");
            self.counts.requests += requests;
            self.counts.failed_requests += failed_requests;
        }
        for trigger in &triggers {
            self.assert_one_finished_job(trigger).await;
        }
        self.assert_no_duplicates(&context).await;
        println!("round {round}: {:.1} s", started_at.elapsed().as_secs_f64());
    }

    /// Draws a time within `RACE_WINDOW_US` of the fault.
    fn draw_time_near(&mut self, fault_at: Duration) -> Duration {
        let (before, after) = RACE_WINDOW_US;
        let shift = Duration::from_micros(self.rng.random_range(0..before + after));
        (fault_at + shift).saturating_sub(Duration::from_micros(before))
    }

    /// Returns a client that submits one run to random dispatchers until it is accepted. Half of the clients then
    /// submit it again, as if the response had been lost. The future yields `(requests, failed_requests)`.
    fn client(
        &mut self,
        trigger: &str,
        starts_after: Duration,
        min_job_ms: u64,
    ) -> impl Future<Output = (u32, u32)> + Send + use<> {
        let mut rng = StdRng::seed_from_u64(self.rng.random());
        let job_seconds = format!("{:.3}", rng.random_range(min_job_ms..MAX_JOB_MS) as f64 / 1000.0);
        let dir = self.world.scratch.path().display().to_string();
        // The fake job `Locked` adds a line to `dir/overlaps` if another process of the same job is running.
        let request = run_request(&self.jar, trigger, "Locked", &[&dir, &job_seconds]);
        let cluster = &self.world.cluster;
        let dispatchers: Vec<Rest> = (0..cluster.dispatchers.len())
            .map(|index| cluster.rest_with_token(index, Some(&self.token)))
            .collect();
        let trigger = trigger.to_owned();
        async move {
            tokio::time::sleep(starts_after).await; // This sleep schedules the submission.
            let deadline = Instant::now() + SUBMIT_TIMEOUT;
            let submissions = rng.random_range(1..=2);
            let (mut requests, mut accepted) = (0, 0);
            loop {
                requests += 1;
                let rest = &dispatchers[rng.random_range(0..dispatchers.len())];
                let failure =
                    match tokio::time::timeout(REQUEST_TIMEOUT, rest.post("/run-async", &request)).await {
                        Ok(Ok((200, body))) => {
                            assert_eq!(body["request-id"], trigger.as_str());
                            accepted += 1;
                            if accepted == submissions {
                                return (requests, requests - accepted);
                            }
                            continue;
                        }
                        // The outcome is unknown, or the server is overloaded. Retrying is safe.
                        Ok(Ok((status, body))) if status >= 500 || status == 429 => {
                            format!("{status} {body}")
                        }
                        Ok(Ok((status, body))) => panic!("{trigger} was rejected: {status} {body}"),
                        Ok(Err(error)) => error.to_string(),
                        Err(_) => format!("no response within {REQUEST_TIMEOUT:?}"),
                    };
                assert!(
                    Instant::now() < deadline,
                    "{trigger} was not accepted within {SUBMIT_TIMEOUT:?}: {failure}"
                );
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Both dispatchers must report the same job, which must finish and belong to no other trigger.
    async fn assert_one_finished_job(&mut self, trigger: &str) {
        let job = job_of(&self.world.cluster.rest(0), trigger).await;
        assert_eq!(
            job_of(&self.world.cluster.rest(1), trigger).await,
            job,
            "{trigger}: the dispatchers report different jobs"
        );
        job_reaches(&self.world.cluster.rest(1), &job, "FINISHED").await;
        assert!(self.jobs.insert(job.clone()), "{trigger}: job {job} has another trigger too");
    }

    /// There must be no job without a trigger, no attempt that started twice, and no overlapping processes of a job.
    async fn assert_no_duplicates(&mut self, context: &str) {
        let rest = self.world.cluster.rest(0);
        let listed: BTreeSet<String> = list_jobs(&rest).await.into_iter().collect();
        assert_eq!(listed, self.jobs, "after {context}: the listed jobs differ from the triggers' jobs");
        let overlaps =
            std::fs::read_to_string(self.world.scratch.path().join("overlaps")).unwrap_or_default();
        assert!(overlaps.is_empty(), "after {context}: started while another child lived: {overlaps}");
        let starts = self.world.starts();
        let distinct: BTreeSet<&String> = starts.iter().collect();
        assert_eq!(distinct.len(), starts.len(), "after {context}: an attempt started twice: {starts:?}");
        (self.counts.runs, self.counts.starts) = (self.jobs.len(), starts.len());
    }
}

async fn list_jobs(rest: &Rest) -> Vec<String> {
    eventually_async(RECOVERY, "the jobs are listed", || async {
        match rest.get("/jobs").await.map_err(|error| error.to_string())? {
            (200, body) => Ok(job_ids(&body)),
            (status, body) => Err(format!("{status} {body}")),
        }
    })
    .await
}

fn job_ids(body: &Value) -> Vec<String> {
    let jobs = body["jobs"].as_array().into_iter().flatten();
    jobs.filter_map(|job| job["id"].as_str()).map(str::to_owned).collect()
}
