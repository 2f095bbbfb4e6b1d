//! Compares `metactl get` with `etcdctl get`. Both read one key from the same secured replica, with the same certificate.

use anyhow::{Context as _, Result};
use testkit::ClusterOptions;
use tokio::process::Command;

use super::Inputs;
use super::cost::{Metric, Pairs};
use super::setup::{Setup, cost_of_program, run};
use crate::load::without_java;

const COMMANDS: usize = 30;

pub(super) async fn measure_get(inputs: &Inputs<'_>) -> Result<()> {
    let mut etcdctl = Command::new(inputs.etcd.context("pass --etcd")?.join("etcdctl"));
    let setup = Setup::start(inputs.bin, &without_java(ClusterOptions::new(1, 1, 1))).await?;
    let cluster = &setup.target.cluster;
    etcdctl.args(["--endpoints", &cluster.url(&cluster.endpoints[0])]);
    for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "tls.crt"), ("--key", "tls.key")] {
        etcdctl.arg(flag).arg(setup.admin_dir()?.join(file));
    }
    etcdctl.args(["get", "key"]);
    run(&mut setup.as_admin(&["put", "key", "value"])).await?;
    let (mut metactl, mut pairs) = (setup.as_admin(&["get", "key"]), Pairs::default());
    for _ in 0..inputs.rounds {
        let ours = cost_of_program(&setup.pids, COMMANDS, &mut metactl).await?;
        pairs.push(ours, cost_of_program(&setup.pids, COMMANDS, &mut etcdctl).await?);
    }
    pairs.report("`metactl get` over TLS, beside `etcdctl`", Metric::CpuMillis, Some(0.5));
    Ok(())
}
