//! Executes the steps that act on hosts, for the start scripts and for systemd.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::{cli::Globals, exit::Failure};

use super::configure;
use super::intent::Intent;
use crate::{
    installation::{
        Peers, Route, config, inventory, lists, same_host,
        survey::{Host, Survey},
    },
    setup::{Kind, Process, Validity, members},
    site::{Release, Script, Site, push::Outcome, report, warn},
};

const THIS_MACHINE: &str = "localhost";
/// How long the processes may take to load a revocation list.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The hosts of one command.
pub(crate) struct Hosts<'a> {
    pub site: &'a Site,
    pub intent: &'a Intent,
    pub survey: &'a Survey,
    pub is_frozen: bool,
}

impl Hosts<'_> {
    pub(crate) fn stage(&self, host: &str, release: &Release) -> Result<(), Failure> {
        let processes: Vec<_> =
            self.intent.keep.iter().filter(|process| same_host(&process.host) == host).collect();
        self.site.stage(host, release, &processes)
    }

    /// Upgrades the archive from which the operator runs these commands, if it is not a host's.
    pub(crate) fn upgrade_this_machine(&self, release: &Release, own_version: &str) {
        if release.is_package {
            let own = format!(" {own_version},");
            if self.survey.hosts.values().flatten().any(|host| !host.binary.contains(&own)) {
                warn(format!(
                    "this machine has another metactl: install {} here too",
                    release.path.display()
                ));
            }
            return;
        }
        let site = Site { home: self.site.home.clone(), systemd: None, directory: None };
        let mut survey = site.survey();
        survey.add(&site.home, [THIS_MACHINE]);
        if survey.host(THIS_MACHINE).is_some_and(|it| it.is_installed && it.release != self.intent.release)
            && let Err(failure) =
                site.stage(THIS_MACHINE, release, &[]).and_then(|()| site.install(THIS_MACHINE))
        {
            warn(format!("{} on this machine is not upgraded: {failure}", site.home.path.display()));
        }
    }

    /// The existing processes on reachable hosts, those of `kind` first.
    pub(crate) fn models(&self, kind: Kind) -> impl Iterator<Item = &Process> {
        let existing = self.intent.keep.iter().chain(&self.intent.remove);
        let mut found: Vec<_> = existing.filter(|process| self.survey.record(process).is_some()).collect();
        found.sort_by_key(|process| process.kind != kind);
        found.into_iter()
    }

    /// Copies from a host of the cluster, so that the new one gets the same release and settings.
    pub(crate) fn provision(&self, host: &str) -> Result<(), Failure> {
        let kind =
            self.intent.add.iter().find(|it| same_host(&it.host) == host).map_or(Kind::Replica, |it| it.kind);
        let unknown = Host::default();
        let source = self.intent.sources(self.survey).min_by_key(|(process, _)| process.kind != kind);
        let (source, found) =
            source.map_or((THIS_MACHINE, &unknown), |(process, found)| (&process.host, found));
        self.site.provision(host, source, found)
    }

    pub(crate) fn register(&self, validity: Validity) -> Result<(), Failure> {
        let Intent { add, remove, .. } = self.intent;
        if let Some(directory) = &self.site.directory {
            return members::add(directory, add, validity);
        }
        // A line gets the name that is remembered for its address.
        add.iter().for_each(|process| self.site.home.remember(process));
        let leaving = remove.iter().filter(|_| !self.intent.is_in_place());
        lists::update(&self.site.home, add, &self.intent.wanted().chain(leaving).cloned().collect::<Vec<_>>())
    }

    pub(crate) fn unregister(&self) -> Result<(), Failure> {
        if let Some(directory) = &self.site.directory {
            return members::remove(directory, &self.intent.remove);
        }
        // The name stays reserved, but its address is free.
        for process in &self.intent.remove {
            self.site.home.remember(&Process { host: "-".to_owned(), port: 0, ..process.clone() });
        }
        lists::update(
            &self.site.home,
            &self.intent.remove,
            &self.intent.wanted().cloned().collect::<Vec<_>>(),
        )
    }

    pub(crate) async fn distribute(&self, globals: &Globals) -> Result<(), Failure> {
        let Site { home, systemd, directory } = self.site;
        let mut processes: Vec<_> = self.intent.wanted().collect();
        for Process { name, host, .. } in processes.extract_if(.., |it| self.survey.host(&it.host).is_none())
        {
            warn(format!("{host} is unreachable: send {name} the changed files once it is back"));
        }
        if systemd.is_some() {
            let mut replicas = processes.iter().filter(|process| process.kind == Kind::Replica);
            replicas.try_for_each(|replica| self.update_members(replica))?;
        }
        match (directory, systemd) {
            (Some(directory), _) => {
                if systemd.is_none() {
                    inventory::keep(home, directory)?;
                }
                let listed = members::listed(directory)?;
                processes.retain(|process| listed.contains(process));
                self.push(globals, &processes).await
            }
            (None, Some(_)) => Ok(()),
            (None, None) => {
                let hosts: BTreeSet<_> =
                    processes.iter().map(|it| &it.host).filter(|it| home.needs_ssh(it)).collect();
                // Two names may denote one machine, so the hosts take turns.
                hosts.iter().try_for_each(|host| {
                    self.site
                        .operate(host, Script::Files, &["lists"], Some(&|to| lists::pack(home, to)))
                        .map(drop)
                })
            }
        }
    }

    /// Puts the revocation list in service.
    async fn push(&self, globals: &Globals, processes: &[&Process]) -> Result<(), Failure> {
        self.site.check_push(self.survey, processes)?;
        self.site.push(self.survey, processes, false).into_iter().collect::<Result<(), _>>()?;
        let outcomes = self.site.await_loaded(globals, self.survey, processes, LOAD_TIMEOUT).await?;
        for (process, outcome) in processes.iter().zip(outcomes) {
            // The change itself is complete, and must not stay unfinished for a process that was in trouble before it.
            if let Outcome::Pending(reason) = outcome {
                warn(format!("{} may still accept revoked certificates: {reason}", process.name));
            }
        }
        Ok(())
    }

    /// A restore takes the members from `cluster.initial`, so that key must not name a removed one.
    fn update_members(&self, replica: &Process) -> Result<(), Failure> {
        let peer = |it: &Process| {
            format!("{}={}:{}", it.name, same_host(&it.host), it.second_port.unwrap_or_default())
        };
        let peers: Vec<_> = self.intent.wanted_replicas().iter().map(peer).collect();
        let edit = |text: &str| {
            configure::with_list(text, "cluster.initial", &peers).filter(|edited| edited != text)
        };
        if let Some(directory) = &self.site.directory {
            members::edit_config(directory, &replica.name, edit)?;
        }
        let text = self.site.read_config(replica)?;
        if configure::with_list(&text, "cluster.initial", &peers).is_none()
            && self.setting(replica, "cluster.initial") != "[]"
        {
            warn(format!("before a restore, set cluster.initial of {} to {}", replica.name, peers.join(",")));
        }
        edit(&text).map_or(Ok(()), |edited| self.site.write_config(replica, &edited))
    }

    /// The printed config of a process's unit. Empty without systemd.
    pub(crate) fn printed_config(&self, process: &Process) -> &str {
        let host = self.survey.record(process).and_then(|_| self.survey.host(&process.host));
        host.and_then(|host| host.configs.get(&process.kind)).map_or("", String::as_str)
    }

    fn setting(&self, process: &Process, key: &str) -> &str {
        config::value(self.printed_config(process), key)
    }

    pub(crate) fn start(&self, process: &Process) -> Result<(), Failure> {
        if self.site.systemd.is_some() {
            let is_new = self.intent.add.contains(process);
            if is_new {
                self.site.check_config(process, false)?;
            }
            return self
                .site
                .systemctl(process, if is_new { &["enable", "--quiet", "--now"] } else { &["start"] });
        }
        let mut replicas = self.intent.wanted_replicas();
        // A new replica must know a member through which it can join.
        if process.kind == Kind::Replica && self.intent.keep.iter().all(|it| it.kind != Kind::Replica) {
            let is_free = |old: &&Process| self.intent.add.iter().all(|new| new.address() != old.address());
            replicas.extend(
                self.intent.remove.iter().filter(|it| it.kind == Kind::Replica).filter(is_free).cloned(),
            );
        }
        let (separate_jobmasters, directory) =
            (self.intent.separate_jobmasters, self.site.directory.as_deref());
        // Catching up may take longer than process.sh waits, so a later step waits for that.
        let route = if process.kind == Kind::Replica || self.is_frozen { Route::Live } else { Route::Ready };
        report(self.site.home.start(
            process,
            Peers { replicas: &replicas, separate_jobmasters, directory },
            route,
        ))
        .map(drop)
    }

    pub(crate) fn restart(&self, process: &Process, keeps_jobs: bool) -> Result<(), Failure> {
        self.site.check_config(process, false)?;
        if self.site.systemd.is_none() {
            let home = &self.site.home;
            let words = home.process_sh(&[if keeps_jobs { "hand-over" } else { "stop" }, &process.name]);
            report(home.run(&process.host, &words, None))?;
            return self.start(process);
        }
        if !self.intent.changes_processes() {
            if keeps_jobs || process.kind == Kind::Replica {
                return self.site.systemctl(process, &["restart"]);
            }
            // The signal of a restart asks for a handover of the jobs.
            self.site.systemctl(process, &["stop"])?;
            return self.site.systemctl(process, &["start"]);
        }
        let (file, endpoints) = (self.site.config(process.kind), self.intent.endpoints());
        let edited = configure::with_endpoints(&self.site.read_config(process)?, &endpoints);
        let edited =
            edited.ok_or_else(|| Failure::failed(format!("{file} must set store.endpoints on one line")))?;
        // The file changes only while the unit is stopped, so it always shows the endpoints of a running process.
        match keeps_jobs {
            true => self.site.run(&process.host, Script::Units, &["hand_over", process.kind.name()])?,
            false => self.site.systemctl(process, &["stop"])?,
        }
        self.site.write_config(process, &edited)?;
        if let Some(directory) = &self.site.directory {
            members::edit_config(directory, &process.name, |text| {
                configure::with_endpoints(text, &endpoints)
            })?;
        }
        self.start(process)
    }

    pub(crate) fn retire(&self, process: &Process) -> Result<(), Failure> {
        let Process { name, host, kind, .. } = process;
        let directory = self.site.directory.as_deref();
        let key_ids = directory.map(members::key_ids).transpose()?.unwrap_or_default().join(" ");
        if self.site.systemd.is_none() {
            return self.site.run(host, Script::Files, &["retire", name, &key_ids]);
        }
        let data = if *kind == Kind::Replica { "data-dir" } else { "work-dir" };
        // Only the keys that the cluster directory has provided are deleted.
        let secrets = directory.map(|it| members::secrets_on_host(it, name)).transpose()?.unwrap_or_default();
        let arguments = ["retire_unit", kind.name(), name, self.setting(process, data), &secrets, &key_ids];
        self.site.run(host, Script::Files, &arguments)
    }
}
