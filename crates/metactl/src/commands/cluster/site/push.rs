//! Copies the TLS files of the cluster directory to the hosts, and waits until the processes report them in service.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use records::record::SecurityStatus;
use records::{Scope, keys::NodeKey};
use tokio::net::TcpStream;

use super::loaded::{self, Fingerprints};
use super::{Site, report, warn};
use crate::cli::Globals;
use crate::commands::cluster::installation::survey::Survey;
use crate::commands::cluster::installation::{config, in_parallel, inventory};
use crate::commands::cluster::setup::{Kind, Process, members};
use crate::commands::quorum::security_at;
use crate::context::Settings;
use crate::exit::Failure;
use crate::show::one_line;

const POLL: Duration = Duration::from_millis(300);
/// The longest wait for one response, so that a dead replica does not use up the time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// What is known about a process whose host has its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Loaded,
    Stopped,
    /// Its own certificate is revoked, so no process or client talks to it.
    Revoked,
    /// It runs a release that does not report its files.
    Unreported,
    Pending(String),
}

impl Site {
    /// Copies the files of each process to its host, all at once. `survey` has read those hosts.
    pub fn push(&self, survey: &Survey, processes: &[&Process]) -> Vec<Result<(), Failure>> {
        in_parallel(processes, |process| {
            let Process { name, host, kind, .. } = process;
            let (directory, found) = (self.cluster_directory()?, survey.host(host));
            let found =
                found.ok_or_else(|| Failure::failed(one_line(survey.error(host).unwrap_or_default())))?;
            let secrets = members::secrets_on_host(directory, name)?;
            if self.systemd.is_some() {
                let printed = found.configs.get(kind).filter(|_| survey.record(process).is_some());
                let printed = printed.ok_or_else(|| {
                    Failure::failed(format!(
                        "{} on {host} is not its config: run metactl cluster install",
                        self.config(*kind)
                    ))
                })?;
                let moved = config::value(printed, "tls.cert-file").strip_suffix("/tls.crt");
                return self
                    .install_secrets(process, moved.filter(|it| it.starts_with('/')).unwrap_or(&secrets));
            }
            let is_elsewhere =
                survey.record(process).is_none() && secrets != self.home.file(&format!("secrets/{name}"));
            if is_elsewhere && self.has_directory(host, &secrets)? {
                return Err(Failure::failed(format!(
                    "it reads {secrets}, and not the files of the start scripts: run metactl cluster push --systemd"
                )));
            }
            report(inventory::push(&self.home, Some(directory), process)).map(drop)
        })
    }

    /// Connects as an administrator of the cluster directory, whose files always fit those of the processes.
    pub fn as_administrator(&self, base: &Globals) -> Result<Globals, Failure> {
        let directory = self.cluster_directory()?;
        let replicas = members::listed(directory)?.into_iter().filter(|it| it.kind == Kind::Replica);
        let endpoints = replicas.map(|replica| format!("https://{}", replica.address())).collect();
        let context = Some(members::administrator_context(directory)?);
        Settings { endpoints, context, ..Settings::default() }.resolve(base)
    }

    /// Waits until every process has loaded its files or does not run, for at most `timeout`.
    pub async fn await_loaded(
        &self,
        globals: &Globals,
        survey: &Survey,
        processes: &[&Process],
        timeout: Duration,
    ) -> Result<Vec<Outcome>, Failure> {
        let (directory, began) = (self.cluster_directory()?, Instant::now());
        let globals = Globals { command_timeout: REQUEST_TIMEOUT, ..globals.clone() };
        let revoked = members::revoked(directory)?;
        let expected = processes.iter().map(|process| loaded::expected(directory, &process.name));
        let expected = expected.collect::<Result<Vec<_>, _>>()?;
        let is_stopped =
            |process: &&Process| is_stopped(survey.running(process).is_some(), process.address());
        let stopped = join_all(processes.iter().map(is_stopped)).await;
        let first =
            |(process, is_stopped): (&&Process, bool)| match (is_stopped, revoked.contains(&process.name)) {
                (true, _) => Outcome::Stopped,
                (false, true) => Outcome::Revoked,
                (false, false) => Outcome::Pending(String::new()),
            };
        let mut outcomes: Vec<_> = processes.iter().zip(stopped).map(first).collect();
        let is_pending = |outcome: &Outcome| matches!(outcome, Outcome::Pending(_));
        let mut nodes = Ok(BTreeMap::new());
        while outcomes.iter().any(is_pending) {
            nodes = registered(&globals).await;
            for ((process, expected), outcome) in processes.iter().zip(&expected).zip(&mut outcomes) {
                if is_pending(outcome) {
                    *outcome = judge(expected, status_of(&globals, process, &nodes).await);
                }
            }
            if began.elapsed() >= timeout || !outcomes.iter().any(is_pending) {
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        let listed = members::listed(directory)?;
        for name in nodes.iter().flat_map(BTreeMap::keys).filter(|name| !revoked.contains(*name)) {
            if listed.iter().all(|process| process.name != *name) {
                warn(format!("{} is registered but not listed, so it has not got the files", one_line(name)));
            }
        }
        Ok(outcomes)
    }
}

/// A process that was started by hand is not in the survey, so its port must be closed too.
async fn is_stopped(is_running: bool, address: String) -> bool {
    let connect = async || tokio::time::timeout(REQUEST_TIMEOUT, TcpStream::connect(&address)).await;
    !is_running && matches!(connect().await, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

type Registered = Result<BTreeMap<String, SecurityStatus>, String>;

async fn registered(globals: &Globals) -> Registered {
    let read = async {
        let view = globals.client().load(Scope::default().and_all::<NodeKey>()).await?;
        Ok(view.all::<NodeKey>()?.into_iter().map(|(key, node)| (key.node, node.security())).collect())
    };
    read.await.map_err(|failure: Failure| format!("its record cannot be read: {failure}"))
}

/// A replica responds without a quorum.
async fn status_of(
    globals: &Globals,
    process: &Process,
    nodes: &Registered,
) -> Result<SecurityStatus, String> {
    match process.kind {
        Kind::Replica => security_at(globals, &globals.member_endpoint(&process.address()))
            .await
            .map_err(|it| it.to_string()),
        Kind::Dispatcher | Kind::Jobmaster => {
            nodes.as_ref()?.get(&process.name).cloned().ok_or_else(|| "it is not registered".to_owned())
        }
    }
}

fn judge(expected: &Fingerprints, status: Result<SecurityStatus, String>) -> Outcome {
    match status {
        Err(reason) => Outcome::Pending(reason),
        Ok(SecurityStatus { loaded: Some(loaded), .. }) => match loaded::difference(expected, &loaded) {
            None => Outcome::Loaded,
            Some(parts) => Outcome::Pending(format!(
                "it has not loaded the {parts}: check the tls.* keys of its config, and look for 'failed to reload' in its log"
            )),
        },
        Ok(status) if status.certificate_expires.is_some() => Outcome::Unreported,
        Ok(_) => Outcome::Pending("it does not use TLS".to_owned()),
    }
}
