//! Runs one scenario, which includes a killed leader, with the etcd clients of six languages (`raft-tests/conformance/clients`).

use anyhow::bail;

use super::{Outcome, output_dir, scripts};
use crate::tools::{self, etcd};

/// The script's exit code if no client could run.
const EXIT_NO_CLIENT: i32 = 3;

/// Skips each client that cannot be installed.
pub fn run() -> anyhow::Result<Outcome> {
    // Without etcd, the script skips etcdctl and reports that.
    let etcdctl = etcd(tools::ETCD).unwrap_or_default();
    let mut scenario = tools::program("bash", &[]);
    let status = scenario
        .arg(scripts().join("clients/tour.sh"))
        .arg(output_dir().join("clients"))
        .arg(etcdctl)
        .status()?;
    match status.code() {
        Some(0) => Ok(Outcome::Passed),
        Some(EXIT_NO_CLIENT) => Ok(Outcome::Skipped("no client could be installed".into())),
        _ => bail!("a client's scenario failed"),
    }
}
