//! Compares this build's run submissions per second with those of the latest release and of Nomad. The cluster is secured,
//! and the clients use an ordinary user's token.
//!
//! The timed submissions require the zone `none`, which has no node. So no job starts, and only the submission is measured.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hyper::{HeaderMap, Method};
use testkit::rest::connector_of;
use tls_kit::Connector;

use crate::clients::{self, Client, Throughput};
use crate::load::Target;
use crate::nomad::{self, Token};
use crate::report_median;

const WARM_UP: usize = 500;
const SUBMISSIONS: usize = 10_000;

/// `released` and `bin` are the directories of the latest release's binaries and of this build's.
pub(crate) async fn measure(released: &Path, bin: &Path, rounds: usize) -> Result<()> {
    let (mut ours, mut of_release) = (Vec::new(), Vec::new());
    let (mut without_token, mut with_token) = (Vec::new(), Vec::new());
    let has_nomad = nomad::is_installed().await;
    for _ in 0..rounds.max(1) {
        of_release.push(measure_build(released).await?);
        ours.push(measure_build(bin).await?);
        if has_nomad {
            without_token.push(measure_nomad(Token::Without).await?);
            with_token.push(measure_nomad(Token::Unique).await?);
        }
    }
    for (peer, rounds, rate_target, p99_target) in [
        ("the latest release", of_release, "at least 1", "at most 1"),
        ("Nomad's dispatches without an idempotency token", without_token, "at least 3", ""),
        ("Nomad's dispatches with an idempotency token", with_token, "at least 3", ""),
    ] {
        let pairs = |metric: fn(&Throughput) -> f64| {
            rounds.iter().zip(&ours).map(|(theirs, ours)| (metric(theirs), metric(ours))).collect()
        };
        let label = format!("submissions per second, compared with {peer}");
        report_median(&label, pairs(|rate| rate.per_second), rate_target);
        report_median("their p99, ms", pairs(|rate| rate.p99_ms), p99_target);
    }
    Ok(())
}

async fn measure_build(bin: &Path) -> Result<Throughput> {
    let target = Target::start_secured(bin).await?;
    let member = TeamMember::create(&target, bin).await?;
    member.submit(WARM_UP).await?;
    member.submit(SUBMISSIONS).await
}

async fn measure_nomad(token: Token) -> Result<Throughput> {
    let servers = nomad::Servers::start().await?;
    servers.dispatch(WARM_UP, token).await?;
    let dispatches = servers.dispatch(SUBMISSIONS, token).await?;
    servers.stop().await?;
    Ok(dispatches)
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

    /// Opens connections to the dispatchers, for [`Self::submit_on`].
    pub(crate) async fn connect(&self) -> Result<Vec<Client>> {
        Client::connect_all(&self.target.cluster.dispatchers, Some(&self.tls), &self.headers).await
    }

    pub(crate) async fn submit(&self, count: usize) -> Result<Throughput> {
        self.submit_on(&mut self.connect().await?, count).await
    }

    pub(crate) async fn submit_on(&self, clients: &mut [Client], count: usize) -> Result<Throughput> {
        let submit = async |client: &mut Client, _| {
            let (jar, trigger) = (&self.target.jar, rand::random::<u64>());
            let run = format!(r#"{{"jarId":"{jar}","triggerId":"{trigger:x}","require":{{"zone":"none"}}}}"#);
            client.send(Method::POST, "/run-async", run).await
        };
        clients::measure(clients, count, submit).await
    }
}
