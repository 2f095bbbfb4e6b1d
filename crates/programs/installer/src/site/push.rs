//! Copies the TLS files of the cluster directory to the hosts, and waits until the processes report them in service.
//!
//! A push connects with an administrator's certificate from that directory, and changes no unit's config. A revoked
//! dispatcher gets no new key for secrets. `doctor` warns of a process that lacks the current files; without the
//! cluster directory, it can only warn that processes disagree.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use ctl_client::{
    cli::Globals,
    client::quorum::{Census, security_at},
    context::Settings,
    exit::{CONFLICT, Failure},
    show::{Progress, one_line},
};
use futures_util::future::join_all;
use records::record::SecurityStatus;
use records::{Scope, keys::NodeKey};
use tls_kit::secrets::KeyRing;
use tokio::net::TcpStream;

use super::loaded::{self, Fingerprints};
use super::{Script, Site, report};
use crate::{
    installation::{
        config, in_parallel,
        inventory::{self, KEY_FILE},
        survey::{Host, Survey},
    },
    setup::{Kind, Process, members},
};

/// The keys of a config that name TLS files, and those files.
const TLS_FILES: [(&str, &str); 4] = [
    ("tls.crl-file", "crl.pem"),
    ("tls.ca-file", "ca.crt"),
    ("tls.cert-file", "tls.crt"),
    ("tls.key-file", "tls.key"),
];
const POLL: Duration = Duration::from_millis(300);
/// The longest wait for one response, so that a dead replica does not use up the time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// What is known about a process whose host has its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Loaded,
    Stopped,
    /// Its own certificate is revoked, so no process or client talks to it.
    Revoked,
    /// It cannot register, and so cannot report its files, until the cluster is unfrozen.
    Frozen,
    Pending(String),
}

impl Site {
    /// The directory with the files of a process on its host.
    fn secrets(&self, survey: &Survey, process: &Process) -> Result<String, Failure> {
        if self.systemd.is_none() {
            return Ok(self.home.file(&format!("secrets/{}", process.name)));
        }
        let printed = survey.host(&process.host).and_then(|host| host.configs.get(&process.kind));
        let moved =
            printed.and_then(|printed| config::value(printed, "tls.cert-file").strip_suffix("/tls.crt"));
        match moved.filter(|path| path.starts_with('/')) {
            Some(path) => Ok(path.to_owned()),
            None => members::secrets_on_host(self.cluster_directory()?, &process.name),
        }
    }

    /// Returns the content of a process's certificate, revocations and keys for secrets on its host.
    pub(super) fn read_secrets(&self, survey: &Survey, process: &Process) -> Result<[String; 3], Failure> {
        let Process { name, host, .. } = process;
        let files =
            self.operate(host, Script::Files, &["show_secrets", &self.secrets(survey, process)?], None)?;
        match files.split('\0').collect::<Vec<_>>()[..] {
            [certificate, list, keys, ..] => Ok([certificate, list, keys].map(str::to_owned)),
            _ => Err(Failure::failed(format!("cannot read the files of {name} on {host}"))),
        }
    }

    /// Copies the dispatchers' keys for secrets into the cluster directory, if that lacks them, so that a forced push leaves
    /// every secret readable. A revoked dispatcher may be in other hands, and must not choose a key.
    pub(crate) fn adopt_keys(&self, survey: &Survey, processes: &[&Process]) -> Result<(), Failure> {
        let directory = self.cluster_directory()?;
        let (revoked, mut dispatchers) = (members::revoked(directory)?, processes.to_vec());
        dispatchers.retain(|it| {
            it.kind == Kind::Dispatcher && survey.host(&it.host).is_some() && !revoked.contains(&it.name)
        });
        let read = |process: &&Process| self.read_secrets(survey, process).map(|[.., keys]| keys);
        let files = in_parallel(&dispatchers, read).into_iter().collect::<Result<Vec<_>, _>>()?;
        // A host keeps a file that does not parse.
        let found: Vec<_> = files.iter().filter_map(|keys| KeyRing::parse(keys).ok()).collect();
        let adopted = members::adopt_keys(directory, &found)?;
        if !adopted.is_empty() {
            Progress::new().line(format!(
                "saved the dispatchers' key {} for secrets in the cluster directory: update your copy of it",
                adopted.join(", ")
            ));
        }
        Ok(())
    }

    /// Fails if a push would do harm. Call it before anything is changed on any host.
    pub(crate) fn check_push(&self, survey: &Survey, processes: &[&Process]) -> Result<(), Failure> {
        self.check_newest(survey, processes)?;
        self.check_validity(survey, processes)
    }

    /// Fails if a host has files that the cluster directory does not know. A push would then undo a revocation, delete a
    /// key for secrets, or take over another cluster.
    fn check_newest(&self, survey: &Survey, processes: &[&Process]) -> Result<(), Failure> {
        let directory = self.cluster_directory()?;
        let check = |process: &&Process| {
            let Process { name, host, .. } = process;
            if survey.host(host).is_none() {
                return Ok(());
            }
            let [certificate, list, keys] = self.read_secrets(survey, process)?;
            let Some(unknown) = members::find_unknown(directory, &certificate, &list, &keys)? else {
                return Ok(());
            };
            let reason = format!(
                "{name} on {host} has {unknown} that {} does not know: that directory is an older copy, or belongs to \
                 another cluster; use the current one, or if that is lost, run metactl cluster push {}--force",
                directory.display(),
                if self.systemd.is_some() { "--systemd " } else { "" }
            );
            Err(Failure::new(CONFLICT, reason))
        };
        in_parallel(processes, check).into_iter().collect()
    }

    /// Copies the files of each process to its host, all at once. `survey` has read those hosts. With `checks_config`, a
    /// unit's config must name those files, so that the process also has them after its next start.
    pub(crate) fn push(
        &self,
        survey: &Survey,
        processes: &[&Process],
        checks_config: bool,
    ) -> Vec<Result<(), Failure>> {
        in_parallel(processes, |process| {
            let (host, secrets) = (&process.host, self.secrets(survey, process)?);
            let found = survey.host(host);
            let found =
                found.ok_or_else(|| Failure::failed(one_line(survey.error(host).unwrap_or_default())))?;
            if self.systemd.is_none() {
                return self.push_to_archive(survey, process, found, &secrets);
            }
            if let Some(reason) = found.unreadable.get(&process.kind) {
                // The process may be running with an earlier config.
                self.install_secrets(process, &secrets, &[])?;
                return Err(Failure::failed(format!("its config is invalid: {reason}")));
            }
            let printed = found.configs.get(&process.kind).filter(|_| survey.record(process).is_some());
            let printed = printed.ok_or_else(|| {
                Failure::failed(format!(
                    "{} is not its config: run metactl cluster install",
                    self.config(process.kind)
                ))
            })?;
            let has_keys =
                self.cluster_directory()?.join("processes").join(&process.name).join(KEY_FILE).exists();
            let keys = Some(("secrets.key-file", KEY_FILE))
                .filter(|(key, _)| has_keys && !config::value(printed, key).is_empty());
            let used = TLS_FILES.into_iter().chain(keys).filter(|_| checks_config);
            let used: Vec<_> =
                used.map(|(key, file)| format!("{file}={}", config::value(printed, key))).collect();
            self.install_secrets(process, &secrets, &used)
        })
    }

    fn push_to_archive(
        &self,
        survey: &Survey,
        process: &Process,
        host: &Host,
        secrets: &str,
    ) -> Result<(), Failure> {
        let (directory, advice) =
            (self.cluster_directory()?, "if systemd runs it, use metactl cluster push --systemd");
        let of_unit = members::secrets_on_host(directory, &process.name)?;
        if !host.is_installed {
            return Err(Failure::failed(format!(
                "the host has no archive in {}; {advice}",
                self.home.path.display()
            )));
        }
        if survey.record(process).is_none()
            && of_unit != secrets
            && self.has_directory(&process.host, &of_unit)?
        {
            return Err(Failure::failed(format!(
                "it reads {of_unit}, and not the files of the start scripts; {advice}"
            )));
        }
        report(inventory::push(&self.home, Some(directory), process)).map(drop)
    }

    /// Names the store's members and the registered nodes that the cluster directory does not list, and that do not report
    /// its revocations.
    pub(crate) async fn unlisted(&self, globals: &Globals) -> Result<Vec<String>, Failure> {
        let (directory, globals) = (self.cluster_directory()?, with_short_timeout(globals));
        let (listed, revoked) = (members::listed(directory)?, members::revoked(directory)?);
        let expected =
            listed.first().map(|process| loaded::expected(directory, &process.name)).transpose()?;
        let (registered, census) = (registered(&globals).await, Census::take(&globals).await);
        // A push must work without a quorum.
        if !revoked.is_empty() && (registered.is_err() || census.is_err()) {
            let text = "the store does not respond, so a process that the cluster directory lacks may accept revoked certificates";
            eprintln!("warning: {text}; push again later");
        }
        let mut found = registered.unwrap_or_default();
        if let Ok(census) = census {
            for (member, _) in census.members.iter().filter(|(member, _)| !member.name.is_empty()) {
                found.insert(
                    member.name.clone(),
                    census.security.get(&member.id).cloned().unwrap_or_default(),
                );
            }
        }
        let list_of = |files: &Option<Fingerprints>| files.as_ref().map(|[.., list]| list.clone());
        found.retain(|name, status| {
            listed.iter().all(|process| process.name != *name)
                && !revoked.contains(name)
                && list_of(&status.loaded) != list_of(&expected)
        });
        Ok(found.keys().map(|name| one_line(name)).collect())
    }

    /// Connects as an administrator of the cluster directory, whose files always fit those of the processes.
    pub(crate) fn as_administrator(&self, base: &Globals) -> Result<Globals, Failure> {
        let directory = self.cluster_directory()?;
        let replicas = members::listed(directory)?.into_iter().filter(|it| it.kind == Kind::Replica);
        let endpoints = replicas.map(|replica| format!("https://{}", replica.address())).collect();
        let context = Some(members::administrator_context(directory)?);
        Settings { endpoints, context, ..Settings::default() }.resolve(base)
    }

    /// Waits until every process has loaded its files or does not run, for at most `timeout`.
    pub(crate) async fn await_loaded(
        &self,
        globals: &Globals,
        survey: &Survey,
        processes: &[&Process],
        timeout: Duration,
    ) -> Result<Vec<Outcome>, Failure> {
        let (directory, began) = (self.cluster_directory()?, Instant::now());
        let globals = with_short_timeout(globals);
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
        while outcomes.iter().any(is_pending) {
            let nodes = registered(&globals).await;
            let is_frozen = nodes.as_ref().is_ok_and(BTreeMap::is_empty)
                && globals.client().freeze_advice().await.is_some();
            for ((process, expected), outcome) in processes.iter().zip(&expected).zip(&mut outcomes) {
                if is_pending(outcome) && is_frozen && process.kind != Kind::Replica {
                    *outcome = Outcome::Frozen;
                } else if is_pending(outcome) {
                    *outcome = judge(expected, status_of(&globals, process, &nodes).await);
                }
            }
            if began.elapsed() >= timeout || !outcomes.iter().any(is_pending) {
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(outcomes)
    }
}

fn with_short_timeout(globals: &Globals) -> Globals {
    Globals { command_timeout: REQUEST_TIMEOUT, ..globals.clone() }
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
        Ok(view.all::<NodeKey>()?.into_iter().map(|(key, node)| (key.node, node.security.clone())).collect())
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
        Ok(_) => Outcome::Pending("it does not use TLS".to_owned()),
    }
}
