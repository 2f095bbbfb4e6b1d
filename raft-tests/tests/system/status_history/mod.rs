//! Tests that no replica or dispatcher serves a stale status of a run, or serves it by a right that was withdrawn.
//!
//! `workload` records a history under faults, and `checker` searches it. `ROUNDS=N` sets the number of faults, and `SEED=N`
//! repeats the random choices.

mod checker;
mod workload;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use kv_client::EtcdOptions;
use raft_tests::process_faults::{Stopped, leader};
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, run_request, store_client};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use serde_json::json;
use testkit::rest::connector_of;
use testkit::{Cluster, Rest, eventually, eventually_async};
use tokio::task::JoinSet;

use self::checker::{History, RunStage};
use self::workload::{TOKEN_RETENTION, WRITERS, Workload};

const TEAM: &str = "payments";
const MEMBER: &str = "ada";
const READERS_PER_PROCESS: usize = 2;
/// Long enough for the other replicas to elect a leader and to commit writes.
const FREEZE: Duration = Duration::from_secs(2);
const BETWEEN_FAULTS: Duration = Duration::from_secs(1);
/// The documented time within which a dispatcher applies a change of a team.
const DISPATCHER_DELAY: Duration = Duration::from_secs(1);
/// What each process must have served for the history to count.
const MIN_RESPONSES: usize = 200;
const MIN_REUSES: usize = 5;

#[derive(Debug, Clone, Copy)]
enum Victim {
    Leader,
    Follower,
    Dispatcher,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Freeze,
}

#[tokio::test(flavor = "multi_thread")]
async fn no_status_is_stale_under_faults_and_with_reused_trigger_ids() {
    let seed = testkit::seed().unwrap_or_else(rand::random);
    println!("SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let retention = format!("{}ms", TOKEN_RETENTION.as_millis());
    let mut world = JobCluster::start(3, 2, 1, |options| {
        let options = options.set("run.retention", &retention).set("run.token-retention", &retention);
        // An abandoned trigger id may leave a job that never ends.
        options.set("job.retention", &retention).set("node.slots", "1000")
    });
    let (replicas, dispatchers) = clients_of(&world.cluster, &add_member(&world.cluster));
    let processes = replicas.len() + dispatchers.len();
    let workload = Arc::new(Workload::new(&replicas, &dispatchers, world.upload().await));

    let mut tasks = JoinSet::new();
    for writer in 0..WRITERS {
        let (workload, rng) = (workload.clone(), StdRng::from_rng(&mut rng));
        tasks.spawn(async move { workload.write(writer, rng).await });
    }
    for reader in 0..processes * READERS_PER_PROCESS {
        let (workload, rng) = (workload.clone(), StdRng::from_rng(&mut rng));
        tasks.spawn(async move { workload.read(reader % processes, rng).await });
    }
    let kv = store_client(&world.cluster, &world.cluster.endpoints, EtcdOptions::default());
    let putter = workload.clone();
    tasks.spawn(async move { putter.raise_revision(kv).await });

    tokio::task::block_in_place(|| inject_faults(&mut world.cluster, &mut rng));
    // A busy machine needs longer than the faults last.
    let deadline = tokio::time::Instant::now() + RECOVERY;
    while check_coverage(&workload.history.lock(), processes).is_err()
        && tokio::time::Instant::now() < deadline
    {
        tokio::time::sleep(BETWEEN_FAULTS).await;
    }
    workload.is_stopped.store(true, Ordering::Relaxed);
    tasks.join_all().await;

    let history = std::mem::take(&mut *workload.history.lock());
    let failed_queries = workload.failed_queries.load(Ordering::Relaxed);
    let reuses: Vec<_> = (0..processes).map(|process| history.reuses_seen_by(process)).collect();
    println!("{} requests, {failed_queries} failed queries, reuses seen: {reuses:?}", history.requests.len());
    let stale = history.stale_responses();
    assert!(
        stale.is_empty(),
        "{} stale responses:\n{}",
        stale.len(),
        stale[..stale.len().min(10)].join("\n")
    );
    check_coverage(&history, processes).expect("enough happened");
    assert!(failed_queries > 0, "no fault disturbed a query");
}

/// Injects one fault at a time. Every six faults, each kind of process has been killed and frozen.
fn inject_faults(cluster: &mut Cluster, rng: &mut StdRng) {
    cluster.faults().injects_outage();
    // A fault outlasts the short retention, so a dispatcher may use a lease that has expired, and then retries.
    cluster.faults().injects("requested lease not found");
    let victims = [Victim::Leader, Victim::Follower, Victim::Dispatcher];
    let mut deck = victims.map(|victim| [(victim, Fault::Kill), (victim, Fault::Freeze)]).concat();
    for round in 0..testkit::rounds(deck.len()).max(deck.len()) {
        if round.is_multiple_of(deck.len()) {
            deck.shuffle(rng);
        }
        sleep(BETWEEN_FAULTS);
        let (victim, fault) = deck[round % deck.len()];
        let name = name_of(cluster, victim, rng.random_range(0..2));
        println!("{fault:?} {name}, the {victim:?}");
        match fault {
            Fault::Kill => {
                cluster.kill(&name);
                cluster.restart(&name);
            }
            Fault::Freeze => {
                let _frozen = Stopped::stop(&[cluster.pids[&name]]);
                sleep(FREEZE);
            }
        }
    }
    sleep(BETWEEN_FAULTS);
}

/// `choice` selects one of the two followers or dispatchers.
fn name_of(cluster: &Cluster, victim: Victim, choice: usize) -> String {
    let leader = || eventually(RECOVERY, "a leader is elected", || leader(cluster).ok_or_else(String::new));
    match victim {
        Victim::Leader => leader(),
        Victim::Follower => {
            let leader = leader();
            let mut followers =
                (1..=3).map(|number| format!("replica-{number}")).filter(|name| *name != leader);
            followers.nth(choice).expect("there are two followers")
        }
        Victim::Dispatcher => format!("dispatcher-{}", choice + 1),
    }
}

/// Fails if a process has shown too little for the absence of stale responses to mean anything.
fn check_coverage(history: &History, processes: usize) -> Result<(), String> {
    // A run has only its result left if its lease happens to expire before that of its token.
    let required = [RunStage::InProgress, RunStage::Completed, RunStage::Deleted, RunStage::Free];
    for process in 0..processes {
        let (responses, reuses) = (history.responses_of(process).count(), history.reuses_seen_by(process));
        let stages: BTreeSet<_> = history.responses_of(process).filter_map(|(_, facts)| facts.run).collect();
        if responses < MIN_RESPONSES
            || reuses < MIN_REUSES
            || !required.iter().all(|stage| stages.contains(stage))
        {
            return Err(format!(
                "process {process} sent {responses} responses, with {reuses} reuses and {stages:?}"
            ));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_of_a_private_team_gets_no_further_status() {
    let world = JobCluster::start(3, 2, 1, |options| options);
    let (admin, jar) = (world.cluster.rest(0), world.upload().await);
    let (replicas, dispatchers) = clients_of(&world.cluster, &add_member(&world.cluster));
    let mut waiting = run_request(&jar, "waiting", "Hello", &[]);
    waiting["require"] = json!({ "zone": "none" });
    for request in [run_request(&jar, "finished", "Hello", &[]), waiting] {
        assert_eq!(dispatchers[0].post("/run-async", &request).await.unwrap().0, 200);
    }
    job_reaches(&admin, &job_of(&admin, "finished").await, "FINISHED").await;
    let statuses_at = async |process: &Rest| {
        let status = async |path| process.get(path).await.unwrap().0;
        [status("/run-async/finished").await, status("/run-async/waiting").await]
    };
    let membership = format!("/teams/{TEAM}/members/{MEMBER}");
    // Each replica is once the first to be asked.
    for first in 0..replicas.len() {
        for process in replicas.iter().chain(&dispatchers) {
            eventually_async(RECOVERY, "the member reads the team's runs", || async {
                let statuses = statuses_at(process).await;
                if statuses == [200; 2] { Ok(()) } else { Err(format!("{statuses:?}")) }
            })
            .await;
            assert_eq!(statuses_at(process).await, [200; 2], "a repeated query");
        }
        assert_eq!(admin.delete(&membership).await.unwrap().0, 200);
        for replica in replicas.iter().cycle().skip(first).take(replicas.len()) {
            assert_eq!(statuses_at(replica).await, [403; 2], "at a replica");
        }
        tokio::time::sleep(DISPATCHER_DELAY).await;
        for dispatcher in &dispatchers {
            // A dispatcher that cannot confirm its view of the teams in time responds with 503.
            let statuses = statuses_at(dispatcher).await;
            assert!(
                statuses.iter().all(|status| matches!(status, 403 | 503)),
                "at a dispatcher: {statuses:?}"
            );
        }
        assert_eq!(admin.put(&format!("{membership}?role=viewer"), &json!({})).await.unwrap().0, 200);
    }
}

/// Creates the private team with a member who may submit for it, and returns the member's token.
fn add_member(cluster: &Cluster) -> String {
    let token = cluster.ctl().ok(&["token", "create", MEMBER, "--role", "viewer"]);
    cluster.ctl().ok(&["team", "create", TEAM, "--private"]);
    cluster.ctl().ok(&["team", "add", TEAM, MEMBER, "--role", "submitter"]);
    sleep(DISPATCHER_DELAY);
    token
}

/// Returns clients of the replicas and of the dispatchers, which act for the team with this token.
fn clients_of(cluster: &Cluster, token: &str) -> (Vec<Rest>, Vec<Rest>) {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, format!("Bearer {token}").parse().expect("a token is ASCII"));
    headers.insert("x-metastore-team", HeaderValue::from_static(TEAM));
    let tls = connector_of(cluster.context().parent().expect("the cluster is secured"), false).config(&[]);
    let http = reqwest::Client::builder().tls_backend_preconfigured(tls).default_headers(headers);
    let http = http.no_proxy().timeout(RECOVERY).build().expect("the settings are valid");
    let client = |url: &str| Rest::with_client(url, http.clone());
    let replicas = cluster.endpoints.iter().map(|endpoint| client(&cluster.url(endpoint))).collect();
    (replicas, cluster.dispatchers.iter().map(|url| client(url)).collect())
}
