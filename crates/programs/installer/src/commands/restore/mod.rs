//! Implements `metactl cluster restore`: restores a backup onto the hosts of a cluster directory.
//!
//! 1. Verify the backup, and check the hosts and the old cluster (`rules`, `store`).
//! 2. Give empty hosts the software and the configs, as `cluster install` does, but start nothing.
//! 3. Send the decrypted backup to the hosts of one replica and one node. From then on, its source is not needed.
//! 4. Write the `journal`. Stop and disable every unit, move all data aside, and restore (`hosts`).
//! 5. Record that in the journal. Start the restored replica, then the other replicas, then the rest.
//! 6. Read the `checklist` from the restored store, and delete the journal.
//!
//! An interruption before step 4 leaves the old cluster running. After one in step 4, the same command repeats that whole
//! step, which deletes nothing. After a later one, it only starts what does not run. While the journal exists, the
//! commands that could start a replica without its data are rejected.
//!
//! `recover` takes the same steps with the state of a surviving replica in place of a backup.
//!
//! Step 3 writes to `DIR.metastore-restore` beside the data directory, which only root can read, and which stays until a
//! restore completes. If data will be replaced, the restore is first rehearsed there. Step 4 copies a directory that is a
//! mount point, after a check of the free space.
//!
//! `history.json` has the cluster ids that an installation or a restore has seen. Without that file, any backup is
//! accepted while the replicas are down. `--allow-other-flink` drops Flink's paths from the saved configs of new nodes.

mod checklist;
mod hosts;
mod journal;
mod recover;
mod rules;
mod started;
mod store;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::{Reader, Source};
use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::{CONFLICT, CommandResult, Failure},
    show,
};
use serde_json::json;
use server_runtime::config::expand_path;

pub(crate) use self::checklist::revived_certificates;
use self::hosts::Hosts;
use self::journal::{Chosen, Journal, Restored};
pub(crate) use self::recover::Recover;
use self::rules::Seeds;
use self::started::Started;
use super::change::IntentFile;
use super::install::{FlinkFlags, Installer};
use crate::{
    setup::{Process, members},
    site::{History, RECOVERY_FILE, RESTORE_FILE, Release, Site, SiteFlags},
};

const EXAMPLES: &str = "Examples:
  metactl cluster restore /var/backups/metastore --dry-run
  metactl cluster restore s3://backups/metastore --identity backup.key --force
  metactl cluster restore s3://backups/metastore --identity backup.key --release metastore.deb \\
    --flink flink-2.3.0-bin.tgz --flink-state-dir /mnt/shared/flink          onto empty hosts

Every write after the backup is lost. The replaced data stays on the hosts, and the cluster is frozen until metactl cluster
unfreeze. Only this machine needs the identity and access to S3. If the command fails, run it again.";

const UNCHANGED: &str = "nothing was changed";
const NOT_STOPPED: &str = "nothing was stopped or replaced";
const CONTINUE: &str = "run the same command again to continue";

/// The flags of `cluster restore`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Restore {
    #[command(flatten)]
    source: Source,
    /// Stop the cluster and all its jobs, and replace its data. Empty hosts do not need it.
    #[arg(long)]
    force: bool,
    /// Verify the backup and check the hosts, print the steps, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// The .deb, the .rpm or the archive on this machine, for hosts that do not have Metastore.
    #[arg(long, value_name = "FILE", value_parser = expand_path)]
    release: Option<PathBuf>,
    #[command(flatten)]
    flink: FlinkFlags,
    /// Leave out a host that is off and stays off. Jobs that still run there would run twice. May be repeated.
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    without: Vec<String>,
    /// Accept a backup with a cluster id that the cluster directory does not know.
    #[arg(long)]
    allow_other_cluster: bool,
    /// Accept new nodes without Flink, or with another state directory than the cluster had.
    #[arg(long)]
    allow_other_flink: bool,
    /// Amount to add to the highest revision that the backup or the cluster is known to have had.
    #[arg(long, value_name = "REVISIONS", default_value_t = 1_000_000_000, value_parser = clap::value_parser!(i64).range(1..))]
    bump_revision: i64,
    /// Discard an unfinished restore or change instead of continuing it, and begin this restore.
    #[arg(long)]
    abandon: bool,
    /// Maximum time for the restored replica to serve, and again for the others to join it.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    site: SiteFlags,
}

impl Restore {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let site = Site::open(&self.site, true)?;
        let directory = site.cluster_directory()?;
        let listed = members::listed(directory)?;
        rules::check_named(globals, &listed, directory)?;
        let change = IntentFile::open(directory, !self.dry_run)?;
        let others = OtherCommands([change.path.clone(), directory.join(RECOVERY_FILE)]);
        if !self.abandon {
            others.check_finished()?;
        }
        let argument = self.source.absolute()?;
        let unfinished = if self.abandon { None } else { Journal::resume(directory, &argument)? };
        let unchanged =
            |failure: Failure| failure.with_note(if unfinished.is_some() { CONTINUE } else { UNCHANGED });

        let mut survey = site.survey().lenient();
        survey.add(&site.home, listed.iter().map(|process| process.host.as_str()));
        let mut present = rules::participants(&listed, &survey, &self.without).map_err(unchanged)?;
        if let Some(restored) = unfinished.as_ref().and_then(|journal| journal.restored.as_ref()) {
            // A host that has come back since still has the old data.
            present.retain(|process| restored.hosts.contains(&process.host));
        }
        let (administrator, installer) =
            (site.as_administrator(globals)?, Installer::new(&site, &present, survey));
        let mut run = Run { flags: &self, administrator, directory, listed: &listed, installer };
        run.installer.discards_saved_flink = self.allow_other_flink;
        let hosts = run.installer.hosts().join(", ");
        run.installer.progress.line(format!("restore the cluster of {} on {hosts}", directory.display()));
        let (mut journal, backup) = match unfinished {
            Some(journal) => (run.resume(journal)?, None),
            None => {
                let (journal, backup) =
                    run.begin(argument).await.map_err(|failure| failure.with_note(UNCHANGED))?;
                (journal, Some(backup))
            }
        };
        if self.dry_run {
            return run.print_plan(globals, &journal);
        }
        let again =
            if self.abandon { "to continue, run the command again without --abandon" } else { CONTINUE };
        let restored = match journal.restored.clone() {
            Some(restored) => restored,
            None => run.restore(&mut journal, backup, &others).map_err(|failure| {
                failure.with_note(if directory.join(RESTORE_FILE).exists() { again } else { NOT_STOPPED })
            })?,
        };
        let started =
            Started::start(&run.installer, &run.administrator, &listed, &restored, self.timeout).await;
        let started = started.map_err(|failure| failure.with_note(again))?;
        Journal::remove(directory)?;
        // A host without data may have got its configs from an earlier, interrupted command.
        journal
            .new_configs
            .extend(restored.hosts.iter().filter(|host| !restored.kept.contains_key(*host)).cloned());
        started.print(globals, directory, &journal.origin(), &restored, json!(journal.backup.location))
    }
}

/// The files in which other commands record that they are unfinished.
struct OtherCommands([PathBuf; 2]);

impl OtherCommands {
    fn check_finished(&self) -> Result<(), Failure> {
        let Some(path) = self.0.iter().find(|path| path.exists()) else { return Ok(()) };
        let text = format!("a change of the cluster is unfinished (see {}): pass --abandon", path.display());
        Err(Failure::new(CONFLICT, text))
    }

    fn abandon(&self) -> Result<(), Failure> {
        let mut present = self.0.iter().filter(|path| path.exists());
        present.try_for_each(|path| std::fs::remove_file(path).map_err(|error| Failure::of_file(path, error)))
    }
}

struct Run<'a> {
    flags: &'a Restore,
    administrator: Globals,
    directory: &'a Path,
    /// All processes of the cluster directory. The installer has those that take part.
    listed: &'a [Process],
    installer: Installer<'a>,
}

impl Run<'_> {
    fn hosts(&self) -> Hosts<'_> {
        Hosts(&self.installer)
    }

    fn open_release(&self) -> Result<Option<Release>, Failure> {
        let Installer { survey, .. } = &self.installer;
        let is_empty = |host: &&str| survey.host(host).is_some_and(|found| !found.is_installed);
        if let Some(host) =
            self.installer.hosts().into_iter().find(is_empty).filter(|_| self.flags.release.is_none())
        {
            let text = format!(
                "{host} does not have Metastore: pass the .deb, the .rpm or the archive with --release"
            );
            return Err(Failure::new(CONFLICT, text));
        }
        let release = self.flags.release.as_deref().map(Release::open).transpose()?;
        self.installer.check(release.as_ref())?;
        Ok(release)
    }

    /// Checks everything that can be checked without a change, and verifies the backup.
    async fn begin(&self, argument: PathBuf) -> Result<(Journal, Reader), Failure> {
        let (flags, survey) = (self.flags, &self.installer.survey);
        let backup = flags.source.open_at(&argument)?;
        let (chosen, mut history) = (Chosen::of(&backup), History::read(self.directory)?);
        self.open_release()?;
        self.hosts().check_ports(self.listed)?;
        store::observe(&self.administrator, self.listed, survey, &mut history).await?;
        if !flags.allow_other_cluster {
            rules::check_origin(&history, &chosen)?;
        }
        let is_new = |process: &&Process| self.hosts().config(process).is_none();
        let new: Vec<_> = self.installer.processes.iter().filter(is_new).collect();
        let objection = rules::flink_objection(&history, flags.flink.flink_state_dir.as_deref());
        let has_new_node = new.iter().any(|process| process.runs_jobs());
        if let Some(objection) = objection.filter(|_| has_new_node && !flags.allow_other_flink) {
            return Err(
                Failure::new(CONFLICT, objection).with_note("correct that, or pass --allow-other-flink")
            );
        }
        if flags.dry_run {
            // Unpacking Flink takes long, so a real run does it once, before its first change.
            flags.flink.open()?;
        }
        self.hosts().check_members(self.listed)?;
        self.confirm(&chosen)?;
        let (location, age) = (chosen.location.display(), show::age(chosen.created_ms));
        self.installer.progress.line(format!("verify {location}, saved {age} ago"));
        backup.verify(&mut io::sink())?;

        let first_revision = rules::first_revision(&history, &chosen, flags.bump_revision)?;
        let mut journal = Journal::new(argument, chosen, first_revision);
        journal.succeed(self.directory);
        journal.new_configs = new.iter().map(|process| process.host.clone()).collect();
        if !flags.dry_run {
            // The old cluster's id cannot be read once it is stopped, and its backups must stay acceptable.
            History::update(self.directory, |stored| stored.cluster_ids.extend(history.cluster_ids))?;
        }
        Ok((journal, backup))
    }

    fn resume(&self, journal: Journal) -> Result<Journal, Failure> {
        self.installer
            .progress
            .line(format!("continuing the restore of {}", journal.backup.location.display()));
        self.hosts().check_ports(self.listed)?;
        // Data alone may be what the interrupted command has restored.
        let runs = |process: &Process| self.installer.survey.running(process).is_some();
        if journal.restored.is_none() && self.installer.processes.iter().any(runs) {
            self.confirm(&journal.backup)?;
        }
        Ok(journal)
    }

    /// Fails if a process runs or has data, unless the operator has accepted its loss. Returns whether one does.
    fn confirm(&self, backup: &Chosen) -> Result<bool, Failure> {
        let in_use = self.hosts().in_use()?;
        if in_use.is_empty() || self.flags.force || self.flags.dry_run {
            return Ok(!in_use.is_empty());
        }
        let mut hosts: Vec<_> = in_use.iter().map(|process| &process.host).collect();
        hosts.sort();
        hosts.dedup();
        let text = format!(
            "the cluster has data on {}: pass --force to stop all its jobs, and lose every write after {} ({} ago)",
            checklist::enumerate(&hosts),
            show::time(backup.created_ms),
            show::age(backup.created_ms)
        );
        Err(Failure::new(CONFLICT, text))
    }

    /// Executes the steps 2 to 4. `backup` is `None` if an earlier command has begun the restore.
    fn restore(
        &mut self,
        journal: &mut Journal,
        backup: Option<Reader>,
        others: &OtherCommands,
    ) -> Result<Restored, Failure> {
        let (site, seeds) = (self.installer.site, Seeds::choose(self.installer.processes)?);
        let is_new = |process: &Process| self.hosts().config(process).is_none();
        let (has_new, flags) = (self.installer.processes.iter().any(is_new), self.flags);
        site.remember()?;
        if has_new || flags.release.is_some() || flags.flink.flink_state_dir.is_some() {
            let (release, flink) = (self.open_release()?, flags.flink.open()?);
            self.installer.prepare(release.as_ref(), flink.as_ref())?;
            self.installer.read_hosts();
            self.installer.check(None)?;
        }
        site.save_configs(&self.installer.survey)?;
        let (hosts, id) = (self.hosts(), journal.backup.id());
        self.hosts().check_members(self.listed)?;
        // A host that has only now got its config may have kept its data disk.
        let is_in_use = backup.is_some() && self.confirm(&journal.backup)?;
        let lacking = hosts.lacking_backup(seeds, &id)?;
        if !lacking.is_empty() {
            let backup = backup.map_or_else(|| flags.source.open_at(&journal.backup.location), Ok)?;
            if Chosen::of(&backup).id() != id {
                return Err(Failure::new(
                    CONFLICT,
                    format!("{} is another backup by now: pass --abandon", backup.location),
                ));
            }
            hosts.send(&lacking, &backup, &id, is_in_use)?;
        }

        History::update(self.directory, |history| {
            history.cluster_ids.insert(journal.backup.cluster_id.clone());
            history.add_revision(journal.first_revision);
        })?;
        journal.write(self.directory)?;
        others.abandon()?;
        hosts.stop()?;
        let restored = hosts.replace_data(seeds, journal)?;
        journal.restored = Some(restored.clone());
        journal.write(self.directory)?;
        Ok(restored)
    }

    fn print_plan(&self, globals: &Globals, journal: &Journal) -> CommandResult {
        let (seeds, hosts) = (Seeds::choose(self.installer.processes)?, self.installer.hosts().join(", "));
        let mut steps = Vec::new();
        if journal.restored.is_none() {
            if !journal.new_configs.is_empty() {
                steps.push(format!(
                    "install and configure {}",
                    checklist::enumerate(&Vec::from_iter(&journal.new_configs))
                ));
            }
            steps.extend(seeds.holders().iter().map(|holder| format!("send the backup to {}", holder.host)));
            if !self.hosts().in_use()?.is_empty() {
                steps.push(format!(
                    "stop all processes and jobs on {hosts}, and set their data aside (needs --force)"
                ));
            }
            steps.extend(seeds.node.map(|node| format!("restore the packages on {}", node.name)));
            steps.push(format!(
                "restore the store on {}, at revision {}",
                seeds.replica.name, journal.first_revision
            ));
        }
        steps.push(format!("start the processes on {hosts}, with the cluster frozen"));
        let lines: Vec<_> = (1..).zip(&steps).map(|(number, step)| format!("{number}. {step}")).collect();
        show::result(globals, &json!({ "backup": journal.backup.location, "steps": steps }), lines.join("\n"))
    }
}
