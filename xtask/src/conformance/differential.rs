//! Sends the same random requests to etcd and to a replica, and compares the responses (`raft-tests/src/bin/differential`).

use std::time::UNIX_EPOCH;

use super::{Conformance, FAST_PROGRESS_FLAGS, Outcome, output_dir};
use crate::{
    servers::Servers,
    shipped,
    tools::{self, etcd},
};

pub(crate) fn run(args: &Conformance) -> anyhow::Result<Outcome> {
    let etcd = match etcd(tools::ETCD) {
        Ok(dir) => dir,
        Err(reason) => return Ok(Outcome::Skipped(reason)),
    };
    let binaries = shipped::prebuilt_or_debug()?;
    super::build_tool("differential")?;
    let etcd_command = || {
        let mut command = tools::program(&etcd.join("etcd").to_string_lossy(), &["--log-level", "warn"]);
        // This test causes no power loss, so etcd needs no fsync.
        command.arg("--unsafe-no-fsync").args(FAST_PROGRESS_FLAGS);
        command
    };
    let reference = Servers::start(1, etcd_command, &output_dir().join("differential/etcd"))?;
    let metastore = Servers::start(
        1,
        || super::metastore_replica(&binaries),
        &output_dir().join("differential/metastore"),
    )?;
    let seed = args.seed.unwrap_or_else(|| UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs()));
    let mut compare =
        super::debug_binary("differential", &[&reference.addresses[0], &metastore.addresses[0]]);
    tools::run(compare.arg(seed.to_string()).arg(args.operations.to_string()))?;
    Ok(Outcome::Passed)
}
