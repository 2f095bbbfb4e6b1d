//! Compares this build's run submissions per second with those of the latest release and of Nomad. Also compares queries of a
//! run's status with plain gets of its key through etcd's API. The cluster is secured, and the clients use an ordinary user's token.
//!
//! The timed submissions require the zone `none`, which has no node. So no job starts, and only the submission is measured.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use etcd_api::pb::etcdserverpb::RangeRequest;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use hyper::{HeaderMap, Method};
use kv_client::{EtcdOptions, etcd};
use raft_tests::measurements::cpu;
use serde_json::json;
use testkit::cluster::{Cluster, ClusterOptions};
use testkit::rest::connector_of;
use tls_kit::Connector;

use crate::clients::{self, CLIENTS, Client, Throughput};
use crate::load::{TRIGGER, Target};
use crate::nomad::{self, Token};
use crate::report_median;

pub(crate) const WARM_UP: usize = 500;
pub(crate) const SUBMISSIONS: usize = 10_000;
pub(crate) const QUERIES: usize = 20_000;
pub(crate) const QUERIED_RUNS: usize = 100;
const CHANNELS_PER_REPLICA: usize = 3;

/// The results of one build in one repetition.
struct Round {
    submissions: Throughput,
    /// The CPU time of all servers for one submission.
    cpu_micros: f64,
    queries_per_second: f64,         // Status queries of runs whose jobs have finished.
    running_queries_per_second: f64, // Status queries of runs whose jobs are running.
    gets_per_second: f64,
}

/// `released` and `bin` are the directories of the latest release's binaries and of this build's.
pub(crate) async fn measure(released: &Path, bin: &Path, rounds: usize) -> Result<()> {
    let mut pairs = Vec::new();
    let mut without_token = Vec::new();
    let mut with_token = Vec::new();
    let has_nomad = nomad::is_installed().await;
    for _ in 0..rounds.max(1) {
        let (old, new) = (measure_build(released).await?, measure_build(bin).await?);
        if has_nomad {
            without_token.push(nomad::measure_servers(Token::Without).await?);
            with_token.push(nomad::measure_servers(Token::Unique).await?);
        }
        pairs.push((old, new));
    }
    let old_and_new =
        |metric: fn(&Round) -> f64| pairs.iter().map(|(old, new)| (metric(old), metric(new))).collect();
    let label = "submissions per second, compared with the latest release";
    report_median(label, old_and_new(|round| round.submissions.per_second), "at least 1");
    report_median("their p99, ms", old_and_new(|round| round.submissions.p99_ms), "at most 1");
    report_median("the servers' CPU per submission, µs", old_and_new(|round| round.cpu_micros), "");
    let our_rounds = || pairs.iter().map(|(_, new)| new);
    for (kind, nomad_rounds) in [("without", &without_token), ("with", &with_token)] {
        let versus_nomad = |metric: fn(&Throughput) -> f64| {
            let rounds = nomad_rounds.iter().zip(our_rounds());
            rounds.map(|(nomad, ours)| (metric(&nomad.dispatches), metric(&ours.submissions))).collect()
        };
        let label =
            format!("submissions per second, compared with Nomad's dispatches {kind} an idempotency token");
        report_median(&label, versus_nomad(|rate| rate.per_second), "at least 3");
        report_median("their p99, ms", versus_nomad(|rate| rate.p99_ms), "");
    }
    let label = "status queries per second at the replicas, compared with the latest release";
    report_median(label, old_and_new(|round| round.queries_per_second), "");
    report_median("the same for running runs", old_and_new(|round| round.running_queries_per_second), "");
    let rounds = without_token.iter().zip(our_rounds());
    let versus_nomad =
        rounds.map(|(nomad, ours)| (nomad.queries_per_second, ours.queries_per_second)).collect();
    report_median("status queries per second, compared with Nomad's job summaries", versus_nomad, "");
    let versus_gets = pairs.iter().map(|(_, new)| (new.gets_per_second, new.queries_per_second)).collect();
    report_median("status queries of finished runs, compared with gets", versus_gets, "at least 0.5");
    Ok(())
}

async fn measure_build(bin: &Path) -> Result<Round> {
    let target = Target::start_secured(bin).await?;
    let member = TeamMember::create(&target, bin).await?;
    target.run_all(0..QUERIED_RUNS).await?;
    let (queries_per_second, gets_per_second) = (member.query().await?, measure_gets(&target).await?);
    member.submit(WARM_UP).await?;
    let cpu_seconds = || target.cluster.pids.values().map(|pid| cpu(*pid).as_secs_f64()).sum::<f64>();
    let before = cpu_seconds();
    let submissions = member.submit(SUBMISSIONS).await?;
    let cpu_micros = (cpu_seconds() - before) * 1e6 / SUBMISSIONS as f64;
    drop(target);
    let running_queries_per_second = query_running(bin).await?;
    Ok(Round { submissions, cpu_micros, queries_per_second, running_queries_per_second, gets_per_second })
}

/// Starts a new cluster whose jobs sleep, and returns its rate of status queries.
async fn query_running(bin: &Path) -> Result<f64> {
    let options = ClusterOptions::new(3, 2, 2).java("#!/bin/sh\n[ $1 = -version ] || exec sleep 600\n");
    let options = options.set("node.slots", QUERIED_RUNS.to_string());
    let target = Target::on(Cluster::start_from(bin, &options)).await?;
    for number in 0..QUERIED_RUNS {
        let request = json!({ "jarId": target.jar, "triggerId": format!("{TRIGGER}{number}") });
        let (status, body) = target.rest.post("/run-async", &request).await?;
        ensure!(status == 200, "failed to submit a run: {body}");
    }
    for _ in 0..60 {
        if target.rest.get_ok("/overview").await["jobs-running"] == QUERIED_RUNS {
            return TeamMember::create(&target, bin).await?.query().await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    bail!("fewer than {QUERIED_RUNS} jobs started within a minute")
}

/// Returns the gets per second when the records of the finished runs are read through etcd's API.
async fn measure_gets(target: &Target) -> Result<f64> {
    let (cluster, mut channels) = (&target.cluster, Vec::new());
    for endpoint in cluster.endpoints.iter().cycle().take(CHANNELS_PER_REPLICA * cluster.endpoints.len()) {
        channels.push(etcd::channel(&cluster.url(endpoint), &EtcdOptions::default(), &cluster.connector())?);
    }
    let mut clients: Vec<_> = channels.into_iter().cycle().take(CLIENTS).map(KvClient::new).collect();
    let get = async |client: &mut KvClient<tonic::transport::Channel>, number: usize| {
        let key = format!("/run/{TRIGGER}{}", number % QUERIED_RUNS).into();
        let found = client.range(RangeRequest { key, ..RangeRequest::default() }).await?.into_inner().count;
        ensure!(found == 1, "the record of a run is missing");
        Ok(())
    };
    clients::measure(&mut clients, WARM_UP, get).await?;
    Ok(clients::measure(&mut clients, QUERIES, get).await?.per_second)
}

/// A user who may submit for one team.
pub(crate) struct TeamMember<'a> {
    target: &'a Target,
    tls: Connector,
    headers: HeaderMap,
}

impl<'a> TeamMember<'a> {
    pub(crate) async fn create(target: &'a Target, bin: &Path) -> Result<Self> {
        let token = target.metactl(bin, "token create member --role viewer").await?;
        target.metactl(bin, "team create load").await?;
        target.metactl(bin, "team add load member --role submitter").await?;
        // Gives every dispatcher time to see the new team.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut headers = HeaderMap::new();
        headers.insert("authorization", format!("Bearer {}", token.trim()).parse()?);
        headers.insert("x-metastore-team", "load".parse()?);
        let admin_dir = target.cluster.context().parent().context("the cluster is not secured")?;
        Ok(Self { target, tls: connector_of(admin_dir, false), headers })
    }

    pub(crate) async fn submit(&self, count: usize) -> Result<Throughput> {
        let mut clients =
            Client::connect_all(&self.target.cluster.dispatchers, Some(&self.tls), &self.headers).await?;
        let submit = async |client: &mut Client, _| {
            let (jar, trigger) = (&self.target.jar, rand::random::<u64>());
            let run = format!(r#"{{"jarId":"{jar}","triggerId":"{trigger:x}","require":{{"zone":"none"}}}}"#);
            client.send(Method::POST, "/run-async", run).await
        };
        clients::measure(&mut clients, count, submit).await
    }

    /// Returns the status queries per second. They go to the replicas, which serve them without a dispatcher.
    async fn query(&self) -> Result<f64> {
        let mut clients =
            Client::connect_all(&self.target.cluster.endpoints, Some(&self.tls), &self.headers).await?;
        let query = async |client: &mut Client, number: usize| {
            let path = format!("/run-async/{TRIGGER}{}", number % QUERIED_RUNS);
            client.send(Method::GET, &path, String::new()).await
        };
        clients::measure(&mut clients, WARM_UP, query).await?;
        Ok(clients::measure(&mut clients, QUERIES, query).await?.per_second)
    }
}
