//! Finds and starts the servers that the benchmarks compare: Metastore, etcd and `floor`, a minimal gRPC server that
//! gives a lower bound. `floor` stores nothing in the mode `bare`, and syncs puts to a file in the mode `group-commit`.

use std::{path::Path, process::Command};

use anyhow::bail;

use super::workloads::{Reference, Workload};
use crate::{servers::Servers, tools};

/// The label of etcd in the results. Its version is [`tools::ETCD`].
pub(crate) const ETCD: &str = "etcd-3.7.3";
/// The label of a second Metastore build, whose directory is given with `--baseline`.
pub(crate) const BASELINE: &str = "baseline";

/// One of the servers that are compared with each other; not a Raft peer.
pub(crate) struct Peer {
    pub name: &'static str,
    program: Program,
}

enum Program {
    /// etcd, or `metastored etcd`, which takes the same flags. Holds the path and the arguments before the flags.
    Etcd(String, &'static [&'static str]),
    Floor(Reference),
}

/// Returns the servers in `names`, or all available ones if it is empty. `bin_dir` is the directory of `metastored`.
/// A `baseline` is always added.
pub(crate) fn all(names: &[String], bin_dir: &Path, baseline: Option<&Path>) -> anyhow::Result<Vec<Peer>> {
    let is_selected = |name: &str| names.is_empty() || names.iter().any(|selected| selected == name);
    let mut peers = Vec::new();
    if is_selected("metastore") {
        let ours = bin_dir.join("metastored").display().to_string();
        peers.push(Peer { name: "metastore", program: Program::Etcd(ours, &["etcd"]) });
    }
    if is_selected(ETCD) {
        match tools::etcd(tools::ETCD) {
            Ok(dir) => {
                let path = dir.join("etcd").display().to_string();
                peers.push(Peer { name: ETCD, program: Program::Etcd(path, &[]) });
            }
            Err(reason) => eprintln!("{ETCD} left out: {reason}"),
        }
    }
    for (name, mode) in [("bare", Reference::Bare), ("group-commit", Reference::GroupCommit)] {
        if is_selected(name) {
            peers.push(Peer { name, program: Program::Floor(mode) });
        }
    }
    peers.extend(baseline.map(Peer::baseline));
    if peers.is_empty() {
        bail!("no server is called {}", names.join(" or "));
    }
    Ok(peers)
}

impl Peer {
    fn baseline(dir: &Path) -> Self {
        let path = dir.join("metastored").display().to_string();
        Self { name: BASELINE, program: Program::Etcd(path, &["etcd"]) }
    }

    /// Whether this server can form a cluster of that size. `floor` is a single process.
    pub(crate) const fn supports_size(&self, members: usize) -> bool {
        matches!(self.program, Program::Etcd(..)) || members == 1
    }

    /// `floor` runs only the workloads that have a performance target relative to its mode. Other servers run all.
    pub(crate) fn runs_workload(&self, workload: &Workload) -> bool {
        match &self.program {
            Program::Etcd(..) => true,
            Program::Floor(mode) => workload.targets.iter().any(|target| target.reference == *mode),
        }
    }

    /// Starts an empty cluster with default settings.
    pub(crate) fn start(&self, members: usize, dir: &Path) -> anyhow::Result<Servers> {
        self.start_with(members, dir, None)
    }

    /// Like [`Self::start`], with mutual TLS if `tls` names a directory of certificates.
    pub(crate) fn start_with(
        &self,
        members: usize,
        dir: &Path,
        tls: Option<&Path>,
    ) -> anyhow::Result<Servers> {
        self.start_behind(members, dir, tls, |address| Ok(address.to_owned()))
    }

    /// Like [`Self::start_with`], but `advertise` maps each Raft port to the address that the other members dial.
    pub(crate) fn start_behind(
        &self,
        members: usize,
        dir: &Path,
        tls: Option<&Path>,
        advertise: impl FnMut(&str) -> anyhow::Result<String>,
    ) -> anyhow::Result<Servers> {
        match &self.program {
            Program::Etcd(path, leading_args) => {
                let command = || {
                    let mut command = Command::new(path);
                    command.args(*leading_args).args(["--log-level", "warn"]);
                    command
                };
                Servers::start_behind(members, command, dir, tls, advertise)
            }
            Program::Floor(mode) => {
                let mut command = super::built_program("floor")?;
                command.arg(self.name);
                if *mode == Reference::GroupCommit {
                    command.arg("--file").arg(dir.join("log-of-puts"));
                }
                Servers::start_one(command, dir)
            }
        }
    }
}
