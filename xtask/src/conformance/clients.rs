//! Runs third-party etcd clients against three replicas. `raft-tests/conformance/clients/tour.sh` takes each client through
//! the same scenario: key-value requests, a lease, and a watch that must survive a killed leader.

use anyhow::bail;

use super::{Outcome, output_dir, scripts};
use crate::tools::{self, etcd};

/// The script skips each client that it cannot install, and exits with this code if it skipped all.
const EXIT_NO_CLIENT: i32 = 3;

pub(crate) fn run() -> anyhow::Result<Outcome> {
    // Without etcd, the script skips etcdctl and reports that.
    let etcd_dir = etcd(tools::ETCD).unwrap_or_default();
    let mut scenario = tools::program("bash", &[]);
    let status = scenario
        .arg(scripts().join("clients/tour.sh"))
        .arg(output_dir().join("clients"))
        .arg(etcd_dir)
        .status()?;
    match status.code() {
        Some(0) => Ok(Outcome::Passed),
        Some(EXIT_NO_CLIENT) => Ok(Outcome::Skipped("no client could be installed".into())),
        _ => bail!("a client's scenario failed"),
    }
}
