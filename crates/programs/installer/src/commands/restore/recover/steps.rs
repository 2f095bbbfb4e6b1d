//! Executes the steps of a recovery on the hosts. Each can be repeated after an interruption.

use std::collections::BTreeSet;
use std::path::Path;

use ctl_client::{
    cli::Globals,
    client::quorum::status_of,
    exit::{CONFLICT, Failure},
    show,
};
use futures_util::future::join_all;
use records::Scope;
use records::keys::{CopyKey, FrozenKey, PackageKey};
use records::record::{CopyState, PackageState};

use super::Recover;
use super::journal::{Choice, Journal};
use super::moves::Moves;
use super::survivor::{Survivor, newest};
use crate::{
    commands::{
        install::Installer,
        restore::{hosts::Hosts, journal::Restored, store},
    },
    installation::{in_parallel, lists::replace_file, survey::Host},
    setup::{Process, members},
    site::{History, Release},
};

const OTHER_SOURCES: &str = "name another replica with --from, or use metactl cluster restore --abandon";
const PREFER_BACKUP: &str =
    "if metactl backup list shows a backup with a higher revision, metactl cluster restore loses less";

pub(crate) struct Recovery<'a> {
    pub flags: &'a Recover,
    pub directory: &'a Path,
    /// All processes of the cluster directory, on their new hosts. The installer has those that take part.
    pub listed: &'a [Process],
    pub administrator: Globals,
    pub installer: Installer<'a>,
}

impl Recovery<'_> {
    pub(crate) fn hosts(&self) -> Hosts<'_> {
        Hosts(&self.installer)
    }

    pub(crate) fn hosts_without_config(&self) -> Vec<String> {
        let new = self.installer.processes.iter().filter(|process| self.hosts().config(process).is_none());
        new.map(|process| process.host.clone()).collect()
    }

    /// Changes nothing. `before` has the processes on their old hosts.
    pub(crate) async fn check(&self, before: &[Process]) -> Result<(), Failure> {
        self.check_no_quorum().await?;
        self.hosts().check_ports(before)?;
        for replica in self.survivors()? {
            let state = self.describe_state(replica).await?;
            self.installer.progress.line(format!("{} on {} {state}", replica.name, replica.host));
        }
        self.installer.progress.line(PREFER_BACKUP);
        self.software_source()?;
        self.installer.check_occupants()
    }

    /// Says how far a replica has come. The times of its files would not, because every start writes some.
    async fn describe_state(&self, replica: &Process) -> Result<String, Failure> {
        let store = store::through(&self.administrator, &[replica]);
        let reported = match self.installer.survey.running(replica).zip(store.endpoints.first()) {
            Some((_, endpoint)) => status_of(&store, endpoint).await.ok().and_then(|status| status.header),
            None => None,
        };
        if let Some(header) = reported.filter(|header| header.cluster_id != 0) {
            return Ok(format!("has revision {}", header.revision));
        }
        let hosts = self.hosts();
        let stored = hosts.operate(replica, &["stored_revision", hosts.directories(replica)?[0]], None)?;
        Ok(match stored.trim() {
            "none" => "has no data".to_owned(),
            "" => "reports no revision, and may have no data: see journalctl -u metastore-replica there"
                .to_owned(),
            revision => format!("has revision {}", show::one_line(revision)),
        })
    }

    async fn check_no_quorum(&self) -> Result<(), Failure> {
        let mut running = self.hosts().replicas();
        running.retain(|replica| self.installer.survey.running(replica).is_some());
        if running.is_empty() {
            return Ok(());
        }
        let store = store::through(&self.administrator, &running);
        if store.client().load(Scope::default().and_all::<FrozenKey>()).await.is_ok() {
            return Err(Failure::new(
                CONFLICT,
                "the store has a quorum: use metactl cluster replace for the hosts that are lost",
            ));
        }
        // The read also fails behind a firewall, or with an expired certificate. That says nothing about the quorum.
        let statuses = join_all(store.endpoints.iter().map(|endpoint| status_of(&store, endpoint))).await;
        if statuses.iter().all(Result::is_err)
            && let Some(Err(error)) = statuses.first()
        {
            return Err(Failure::unavailable(format!(
                "no running replica responds, so the store may have a quorum: {error}; check this machine's connection \
                 and credentials, or stop the replicas"
            )));
        }
        Ok(())
    }

    /// Returns the replicas that may have data. Fails if that data could not be kept.
    fn survivors(&self) -> Result<Vec<&Process>, Failure> {
        let hosts = self.hosts();
        let mut survivors = Vec::new();
        for replica in hosts.replicas().into_iter().filter(|replica| hosts.config(replica).is_some()) {
            let [data, wal] = hosts.directories(replica)?;
            let on_host = |operation| {
                hosts
                    .operate(replica, &[operation, data, wal], None)
                    .map_err(|failure| failure.with_context(&replica.host))
            };
            if !on_host("has_identity")?.is_empty() {
                on_host("inspect")?;
                survivors.push(replica);
            }
        }
        if survivors.is_empty() {
            return Err(Failure::new(
                CONFLICT,
                "no replica has data: restore a backup with metactl cluster restore",
            ));
        }
        if let Some(name) = &self.flags.from {
            survivors.retain(|replica| replica.name == *name);
            if survivors.is_empty() {
                return Err(Failure::usage(format!("--from {name}: no replica of that name has data")));
            }
        }
        Ok(survivors)
    }

    fn empty_hosts(&self) -> Vec<&str> {
        let is_empty =
            |host: &&str| self.installer.survey.host(host).is_some_and(|found| !found.is_installed);
        self.installer.hosts().into_iter().filter(is_empty).collect()
    }

    /// Returns the host from which the empty ones get their software, unless none needs that.
    fn software_source(&self) -> Result<Option<(&str, &Host)>, Failure> {
        let (Some(empty), None) = (self.empty_hosts().pop(), &self.flags.release) else { return Ok(None) };
        let mut all = self
            .installer
            .hosts()
            .into_iter()
            .filter_map(|host| Some((host, self.installer.survey.host(host)?)));
        // Only these commands keep the file of the package that they install.
        let source = all
            .find(|(_, found)| !found.records.is_empty() && (!found.has_package || found.release.is_some()));
        let text = format!(
            "{empty} does not have Metastore, and no host has the package's file: pass it with --release"
        );
        source.map(Some).ok_or_else(|| Failure::new(CONFLICT, text))
    }

    /// Gives every host its software and its config. Starts and stops nothing.
    pub(crate) fn prepare_hosts(&mut self, moves: &Moves) -> Result<(), Failure> {
        let site = self.installer.site;
        site.remember()?;
        site.save_configs(&self.installer.survey)?;
        self.readdress(moves)?;
        let release = self.flags.release.as_deref().map(Release::open).transpose()?;
        let source = self.software_source()?;
        let install = |host: &&str| match (&release, source) {
            (Some(release), _) => site.stage(host, release, &[]).and_then(|()| site.install(host)),
            (None, Some((source, found))) => site.provision(host, source, found),
            (None, None) => Ok(()),
        };
        self.installer.each(
            "install Metastore on",
            &self.empty_hosts(),
            |host| (*host).to_owned(),
            install,
        )?;
        self.installer.read_hosts();
        self.installer.check(None)?;
        if !self.hosts_without_config().is_empty() {
            self.check_state_directories()?;
            self.installer.prepare(None, self.flags.flink.open()?.as_ref())?;
            self.installer.read_hosts();
            self.installer.check(None)?;
            site.save_configs(&self.installer.survey)?;
        }
        self.hosts().check_members(self.listed)
    }

    /// Puts the new addresses into the configs, on the hosts and in the cluster directory, and into the certificates.
    fn readdress(&self, moves: &Moves) -> Result<(), Failure> {
        let Installer { site, survey, .. } = &self.installer;
        for process in self.listed {
            let before = site.saved_config(process)?;
            let after = moves.rewrite(&before);
            if after != before {
                if survey.config_file(process).is_some() {
                    site.write_config(process, &after)?;
                }
                replace_file(&site.saved_config_path(process)?, &after)?;
            }
        }
        if members::listed(self.directory)? == self.listed {
            return Ok(());
        }
        members::relocate(self.directory, self.listed, self.flags.validity)
    }

    /// On a new host that lacks the mount, a deployment would not find its state.
    fn check_state_directories(&self) -> Result<(), Failure> {
        let mut nodes = Vec::new();
        for node in self.installer.nodes() {
            let settings = self.installer.site.saved_settings(node)?;
            let path = settings.text("engine.flink.state-dir").map(|path| path.trim_start_matches("file://"));
            nodes.extend(path.filter(|path| path.starts_with('/')).map(|path| (node, path.to_owned())));
        }
        // The first node would create a missing directory, so it is one that has survived.
        nodes.sort_by_key(|(node, _)| self.hosts().config(node).is_none());
        for path in BTreeSet::from_iter(nodes.iter().map(|(_, path)| path)) {
            let sharing: Vec<_> =
                nodes.iter().filter(|(_, own)| own == path).map(|(node, _)| *node).collect();
            self.installer.check_shared(&sharing, path)?;
        }
        Ok(())
    }

    /// Saves the state of each stopped survivor beside its data, and chooses one.
    pub(crate) fn choose(&self) -> Result<Choice, Failure> {
        self.installer.progress.line("read the survivors' data");
        let salvaged = in_parallel(&self.survivors()?, |replica| self.salvage(replica));
        let mut survivors =
            salvaged.into_iter().filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()?;
        if survivors.is_empty() {
            return Err(Failure::new(CONFLICT, "no data is readable").with_note(OTHER_SOURCES));
        }
        let history = History::read(self.directory)?;
        let highest = survivors.iter().map(|survivor| survivor.revision).fold(history.revision, i64::max);
        let survivor =
            if self.flags.from.is_some() { survivors.swap_remove(0) } else { newest(survivors, &history)? };
        // A replaced replica recognizes the new cluster by its revision, and may be far ahead of the survivors.
        let least = if self.flags.replace.is_empty() { 1 } else { super::DEFAULT_BUMP };
        Ok(Choice { survivor, first_revision: highest.saturating_add(self.flags.bump_revision.max(least)) })
    }

    /// Returns `None` for a replica without a state. Any other may have the newest log, so it is not passed over.
    fn salvage(&self, replica: &Process) -> Result<Option<Survivor>, Failure> {
        let (hosts, name) = (self.hosts(), &replica.name);
        let explain = |failure: Failure| {
            failure.with_context(&format!("failed to read the data of {name}")).with_note(OTHER_SOURCES)
        };
        let printed =
            hosts.operate(replica, &["salvage", hosts.directories(replica)?[0]], None).map_err(explain)?;
        if printed.trim().is_empty() {
            self.installer.progress.line(format!("{name} has no readable checkpoint or log"));
            return Ok(None);
        }
        let survivor = Survivor::parse(name, &printed).map_err(explain)?;
        self.installer.progress.line(survivor.describe());
        Ok(Some(survivor))
    }

    pub(crate) fn replace_data(
        &self,
        Choice { survivor, first_revision }: &Choice,
        stamp: &str,
    ) -> Result<Restored, Failure> {
        let hosts = self.hosts();
        let replicas = hosts.replicas();
        let Some(seed) = replicas.iter().find(|replica| replica.name == survivor.name) else {
            return Err(Failure::new(
                CONFLICT,
                format!("{} has the chosen data, so its host cannot be left out", survivor.name),
            ));
        };
        History::update(self.directory, |history| {
            history.cluster_ids.insert(survivor.cluster_id.clone());
            history.add_revision(*first_revision);
        })?;
        let kept = hosts.set_aside(&replicas, stamp)?;
        self.installer.progress.line(format!("restore the store on {}", seed.name));
        let bump = (first_revision - survivor.revision).to_string();
        let printed = hosts.operate(seed, &["restore_salvaged", hosts.directories(seed)?[0], &bump], None)?;
        Ok(Restored {
            replica: seed.name.clone(),
            hosts: self.installer.hosts().into_iter().map(str::to_owned).collect(),
            kept,
            decisions: printed.lines().map(str::to_owned).collect(),
        })
    }

    /// Names the packages that only lost hosts had, according to the recovered store.
    pub(crate) async fn lost_packages(&self, journal: &Journal) -> Result<Vec<String>, Failure> {
        let endpoints = store::through(&self.administrator, &self.hosts().replicas()).endpoints;
        let globals = Globals { endpoints, ..self.administrator.clone() };
        let view =
            globals.client().load(Scope::default().and_all::<PackageKey>().and_all::<CopyKey>()).await?;
        let has_survived = |node: &str| {
            self.installer
                .processes
                .iter()
                .any(|process| process.name == node && !journal.new_configs.contains(&process.host))
        };
        let copies = view.all::<CopyKey>()?.into_iter();
        let held: BTreeSet<_> = copies
            .filter(|(key, copy)| copy.state == CopyState::Present && has_survived(&key.node))
            .map(|(key, _)| key.package)
            .collect();
        let lost = view
            .all::<PackageKey>()?
            .into_iter()
            .filter(|(key, package)| package.state == PackageState::Ready && !held.contains(&key.package));
        Ok(lost.map(|(key, _)| key.package.to_string()).collect())
    }
}
