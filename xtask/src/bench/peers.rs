//! Who is measured.

use std::{path::Path, process::Command};

use anyhow::bail;

use super::works::{Beside, Work};
use crate::{servers::Servers, tools};

/// The name in the results of the reference etcd, whose version is [`tools::ETCD`].
pub const ETCD: &str = "etcd-3.7.3";
/// The name in the results of the build that `--baseline` names.
pub const BASELINE: &str = "baseline";

/// One kind of server.
pub struct Peer {
    /// Its name in the results.
    pub name: &'static str,
    program: Program,
}

enum Program {
    /// Started as etcd is, with this path and these words first.
    Etcd(String, &'static [&'static str]),
    /// `floor` in one of its ways.
    Floor(Beside),
}

/// All that the machine can have, or those that are named; the store's binaries are in `built`.
pub fn all(named: &[String], built: &Path) -> anyhow::Result<Vec<Peer>> {
    let wanted = |name: &str| named.is_empty() || named.iter().any(|one| one == name);
    let mut peers = Vec::new();
    if wanted("metastore") {
        let ours = built.join("metastored").display().to_string();
        peers.push(Peer { name: "metastore", program: Program::Etcd(ours, &["etcd"]) });
    }
    if wanted(ETCD) {
        match tools::etcd(tools::ETCD) {
            Ok(dir) => {
                let path = dir.join("etcd").display().to_string();
                peers.push(Peer { name: ETCD, program: Program::Etcd(path, &[]) });
            }
            Err(lacking) => eprintln!("{ETCD} left out: {lacking}"),
        }
    }
    for (name, way) in [("bare", Beside::Bare), ("group-commit", Beside::GroupCommit)] {
        if wanted(name) {
            peers.push(Peer { name, program: Program::Floor(way) });
        }
    }
    if peers.is_empty() {
        bail!("no server is called {}", named.join(" or "));
    }
    Ok(peers)
}

impl Peer {
    /// Another build of the store.
    pub fn baseline(dir: &Path) -> Self {
        Self {
            name: BASELINE,
            program: Program::Etcd(dir.join("metastored").display().to_string(), &["etcd"]),
        }
    }

    /// The floor is one process.
    pub const fn can_have(&self, members: usize) -> bool {
        matches!(self.program, Program::Etcd(..)) || members == 1
    }

    /// The floor does what something is compared with.
    pub fn does(&self, work: &Work) -> bool {
        match &self.program {
            Program::Etcd(..) => true,
            Program::Floor(way) => work.wanted.iter().any(|wanted| wanted.beside == *way),
        }
    }

    /// A cluster with no data, as a user would start it.
    pub fn start(&self, members: usize, dir: &Path) -> anyhow::Result<Servers> {
        self.start_with(members, dir, None)
    }

    /// Like [`Self::start`], with mutual TLS if `tls` names a directory of certificates.
    pub fn start_with(&self, members: usize, dir: &Path, tls: Option<&Path>) -> anyhow::Result<Servers> {
        self.start_behind(members, dir, tls, |peer| Ok(peer.to_owned()))
    }

    /// Like [`Self::start_with`], with the peer ports behind proxies: see [`Servers::start_behind`].
    pub fn start_behind(
        &self,
        members: usize,
        dir: &Path,
        tls: Option<&Path>,
        advertise: impl FnMut(&str) -> anyhow::Result<String>,
    ) -> anyhow::Result<Servers> {
        match &self.program {
            Program::Etcd(path, first) => {
                let command = || {
                    let mut command = Command::new(path);
                    command.args(*first).args(["--log-level", "warn"]);
                    command
                };
                Servers::start_behind(members, command, dir, tls, advertise)
            }
            Program::Floor(way) => {
                let mut command = super::built("floor")?;
                command.arg(self.name);
                if *way == Beside::GroupCommit {
                    command.arg("--file").arg(dir.join("log-of-puts"));
                }
                Servers::start_one(command, dir)
            }
        }
    }
}
