//! Implements `metactl cluster recover`: rebuilds a cluster from a replica that has survived the loss of the majority.
//!
//! 1. Check that the store has no quorum, that a replica has data, and that the replaced hosts are down.
//! 2. Write the `journal`. Give the replaced hosts' processes their new addresses (`moves`), and empty hosts the software
//!    and the saved configs. The jobs that have survived still run.
//! 3. Stop every process and job. Save the state of each survivor as a snapshot, and record the newest (`survivor`).
//! 4. Move the replicas' data aside, and restore that snapshot. The nodes keep their data, which has the packages.
//! 5. Start the cluster, as a restore does.
//!
//! The lost replicas may have acknowledged writes that no survivor has, such as the start of a job. Going through a restore
//! gives the cluster a new id, revisions beyond every fencing token of those writes, and a freeze.

mod journal;
mod moves;
mod steps;
mod survivor;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::{CONFLICT, CommandResult, Failure},
    show::{self, one_line},
};
use serde_json::json;
use server_runtime::config::expand_path;

use self::journal::{Choice, Journal};
use self::moves::Moves;
use self::steps::Recovery;
use super::checklist::{Origin, enumerate};
use super::started::Started;
use super::{CONTINUE, OtherCommands, UNCHANGED, rules};
use crate::{
    commands::{
        change::IntentFile,
        install::{FlinkFlags, Installer},
    },
    installation::{same_host, survey::Survey},
    setup::{Process, Validity, members},
    site::{RESTORE_FILE, Site, SiteFlags},
};

const DEFAULT_BUMP: i64 = 1_000_000_000;

const EXAMPLES: &str = "Examples:
  metactl cluster recover --dry-run
  metactl cluster recover --force
  metactl cluster recover --force --replace 10.0.0.2=10.0.0.4,10.0.0.3=10.0.0.5

If the disks of a majority are intact, start those replicas instead. A recovery stops all jobs, and loses the writes that \
no survivor has. The survivors' data is kept, and the cluster is frozen until metactl cluster unfreeze. Empty hosts get \
the release and Flink from another host. If the command fails, run it again.";

/// The flags of `cluster recover`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Recover {
    /// Stop all jobs, and accept that acknowledged writes may be lost.
    #[arg(long)]
    force: bool,
    /// Check the hosts, print the steps, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Put the processes of a host that is off, and stays off, on a new host. May be repeated.
    #[arg(long, value_name = "OLD=NEW", value_delimiter = ',')]
    replace: Vec<String>,
    /// Leave out a host that is off and stays off. Jobs that still run there would run twice. May be repeated.
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    without: Vec<String>,
    /// The replica whose data to use [default: the one with the newest log]
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// The .deb, the .rpm or the archive on this machine, if no host has kept the file of its package.
    #[arg(long, value_name = "FILE", value_parser = expand_path)]
    release: Option<PathBuf>,
    #[command(flatten)]
    flink: FlinkFlags,
    /// Amount to add to the highest revision that the cluster is known to have had. With --replace, at least the default.
    #[arg(long, value_name = "REVISIONS", default_value_t = DEFAULT_BUMP, value_parser = clap::value_parser!(i64).range(1..1 << 60))]
    bump_revision: i64,
    /// Discard an unfinished restore or change, and begin this recovery.
    #[arg(long)]
    abandon: bool,
    /// Maximum time for the recovered replica to serve, and again for the others to join it.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    validity: Validity,
    #[command(flatten)]
    site: SiteFlags,
}

impl Recover {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let site = Site::open(&self.site, true)?;
        let directory = site.cluster_directory()?;
        let before = members::listed(directory)?;
        rules::check_named(globals, &before, directory)?;
        let change = IntentFile::open(directory, !self.dry_run)?;
        let others = OtherCommands([change.path.clone(), directory.join(RESTORE_FILE)]);
        if !self.abandon {
            others.check_finished()?;
        }
        let unfinished = Journal::read(directory)?;
        let note = if unfinished.is_some() { CONTINUE } else { UNCHANGED };
        let is_confirmed = self.force || unfinished.is_some();
        let mut journal = self.begin_or_resume(unfinished, &before)?;

        let listed = journal.moves.apply(&before);
        let mut survey = site.survey().lenient();
        survey.add(&site.home, before.iter().chain(&listed).map(|process| process.host.as_str()));
        let present =
            self.participants(&journal, &listed, &survey).map_err(|failure| failure.with_note(note))?;
        let installer = Installer::new(&site, &present, survey);
        installer.progress.line(format!(
            "recover the cluster of {} on {}",
            directory.display(),
            installer.hosts().join(", ")
        ));
        let administrator = site.as_administrator(globals)?;
        let mut recovery = Recovery { flags: &self, directory, listed: &listed, administrator, installer };
        if journal.choice.is_none() {
            recovery.check(&before).await.map_err(|failure| failure.with_note(note))?;
            journal.new_configs.extend(recovery.hosts_without_config());
        }
        if self.dry_run {
            return print_plan(globals, &journal, &recovery.installer.hosts().join(", "));
        }
        if !is_confirmed {
            let text = "if the other replicas still have their disks, start them with systemctl start metastore-replica; \
                        otherwise pass --force to stop all jobs, and lose the writes that only those replicas had";
            return Err(Failure::new(CONFLICT, text).with_note(UNCHANGED));
        }

        journal.write(directory)?;
        others.abandon()?;
        complete(globals, &mut recovery, &mut journal).await.map_err(|failure| failure.with_note(CONTINUE))
    }

    fn begin_or_resume(&self, unfinished: Option<Journal>, listed: &[Process]) -> Result<Journal, Failure> {
        let mut journal = unfinished.unwrap_or_else(Journal::begin);
        let moves = journal.moves.followed_by(&Moves::parse(&self.replace)?, listed)?;
        if let Some(Choice { survivor, .. }) = &journal.choice
            && (moves != journal.moves || self.from.as_ref().is_some_and(|name| *name != survivor.name))
        {
            return Err(Failure::new(
                CONFLICT,
                format!(
                    "a recovery from {} is unfinished: complete it without --replace and --from",
                    survivor.name
                ),
            ));
        }
        journal.moves = moves;
        Ok(journal)
    }

    fn participants(
        &self,
        journal: &Journal,
        listed: &[Process],
        survey: &Survey,
    ) -> Result<Vec<Process>, Failure> {
        for (old, _) in journal.moves.iter() {
            if survey.host(old).is_some() || survey.rejecting.contains(old) {
                return Err(Failure::new(
                    CONFLICT,
                    format!("{old} is up, and may run jobs or have data: turn it off, or do not replace it"),
                ));
            }
        }
        for host in listed.iter().map(|process| same_host(&process.host)) {
            let is_left_out = self.without.iter().any(|without| same_host(without) == host);
            if let Some(error) = survey.error(&host)
                && !is_left_out
                && !survey.rejecting.contains(&host)
            {
                return Err(Failure::unavailable(format!(
                    "{}; if the host is off and stays off, pass --replace {host}=NEW or --without {host}",
                    one_line(error)
                )));
            }
        }
        let mut present = rules::participants(listed, survey, &self.without)?;
        if let Some(restored) = &journal.restored {
            // A host that has come back since still has the old data.
            present.retain(|process| restored.hosts.contains(&process.host));
        }
        Ok(present)
    }
}

/// Takes the steps from 2 on that the journal does not show as done.
async fn complete(globals: &Globals, recovery: &mut Recovery<'_>, journal: &mut Journal) -> CommandResult {
    let directory = recovery.directory;
    if journal.restored.is_none() {
        recovery.prepare_hosts(&journal.moves)?;
        recovery.hosts().stop()?;
    }
    let choice = journal.choice.clone().map_or_else(|| recovery.choose(), Ok)?;
    journal.choice = Some(choice.clone());
    journal.write(directory)?;
    let restored =
        journal.restored.clone().map_or_else(|| recovery.replace_data(&choice, &journal.stamp()), Ok)?;
    journal.restored = Some(restored.clone());
    journal.write(directory)?;

    let Recovery { installer, administrator, listed, flags, .. } = &*recovery;
    let started = Started::start(installer, administrator, listed, &restored, flags.timeout).await?;
    let lost_packages = recovery.lost_packages(journal).await?;
    Journal::remove(directory)?;
    let Choice { survivor, first_revision } = &choice;
    let origin = Origin {
        name: "recovered store",
        cluster_id: &survivor.cluster_id,
        revision: survivor.revision,
        first_revision: *first_revision,
        losses: consequences(&choice, &journal.moves),
        lost_packages: &lost_packages,
        new_configs: &journal.new_configs,
        has_lost_revocations: false,
        stamp: journal.stamp(),
    };
    started.print(globals, directory, &origin, &restored, json!(survivor.name))
}

fn consequences(Choice { survivor, .. }: &Choice, moves: &Moves) -> Vec<String> {
    let name = &survivor.name;
    let mut lines = vec![format!(
        "writes that had not reached {name} are lost, even if they were acknowledged: check the last changes before the outage"
    )];
    lines.extend(survivor.losses.iter().map(|loss| format!("the disk of {name} was damaged: {loss}")));
    lines.extend(moves.iter().map(|(old, new)| {
        format!("{new} has replaced {old}: give your clients the new address, and wipe {old} if it returns")
    }));
    lines
}

fn print_plan(globals: &Globals, journal: &Journal, hosts: &str) -> CommandResult {
    let mut steps = Vec::new();
    if journal.choice.is_none() {
        steps.extend(
            journal
                .moves
                .iter()
                .map(|(old, new)| format!("move the processes of {old} to {new}, with new certificates")),
        );
        if !journal.new_configs.is_empty() {
            steps.push(format!("install and configure {}", enumerate(&Vec::from_iter(&journal.new_configs))));
        }
        steps.push(format!("stop all processes and jobs on {hosts} (needs --force)"));
        steps.push("choose the survivor with the newest log; the writes that it lacks are lost".to_owned());
    }
    if journal.restored.is_none() {
        steps.push("set the replicas' data aside, and restore the survivor's state".to_owned());
    }
    steps.push(format!("start the processes on {hosts}, with the cluster frozen"));
    let lines: Vec<_> = (1..).zip(&steps).map(|(number, step)| format!("{number}. {step}")).collect();
    show::result(globals, &json!({ "steps": steps }), lines.join("\n"))
}
