//! Executes the steps of a restore on the hosts, with the operations of `site/restore.sh`.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Mutex;

use backup::Reader;
use ctl_client::exit::{CONFLICT, Failure};

use super::journal::{Journal, Restored};
use super::rules::{Seeds, check_members};
use crate::{
    commands::install::Installer,
    installation::{Input, config, in_parallel},
    setup::{Kind, Process},
    site::{Script, warn},
};

/// The hosts that take part, as the installer has last read them.
pub(crate) struct Hosts<'a>(pub &'a Installer<'a>);

impl<'a> Hosts<'a> {
    /// The printed config of a process, if its host has one.
    pub(crate) fn config(&self, process: &Process) -> Option<&'a str> {
        self.0.survey.host(&process.host)?.configs.get(&process.kind).map(String::as_str)
    }

    /// The `data-dir` or the `work-dir`, and the `wal-dir` or an empty string.
    pub(crate) fn directories(&self, process: &Process) -> Result<[&'a str; 2], Failure> {
        let printed = self.config(process).unwrap_or_default();
        let key = if process.kind == Kind::Replica { "data-dir" } else { "work-dir" };
        let [data, wal] = [key, "wal-dir"].map(|key| config::value(printed, key));
        if data.starts_with('/') && (wal.is_empty() || wal.starts_with('/')) {
            return Ok([data, wal]);
        }
        let text = format!(
            "the config of {} on {} needs absolute paths for its directories",
            process.name, process.host
        );
        Err(Failure::new(CONFLICT, text))
    }

    pub(crate) fn operate(
        &self,
        process: &Process,
        arguments: &[&str],
        input: Option<Input>,
    ) -> Result<String, Failure> {
        self.0.site.operate(&process.host, Script::Restore, arguments, input)
    }

    fn each(
        &self,
        action: &str,
        processes: &[&Process],
        work: impl Fn(&Process) -> Result<(), Failure> + Sync,
    ) -> Result<(), Failure> {
        self.0.each(action, processes, |process| process.name.clone(), |process| work(process))
    }

    /// Fails if a process that no unit runs has the port of a listed one, because it could not be stopped. A host
    /// connects, because a firewall may close the port to this machine.
    pub(crate) fn check_ports(&self, listed: &[Process]) -> Result<(), Failure> {
        let check = |process: &&Process| {
            let nearest = self
                .0
                .processes
                .iter()
                .min_by_key(|other| (other.host != process.host, other.kind != process.kind));
            let arguments = ["accepts", process.host.trim_matches(['[', ']']), &process.port.to_string()];
            if self.operate(nearest.unwrap_or(process), &arguments, None)?.is_empty() {
                return Ok(());
            }
            let text = format!(
                "{} still listens on {}, and cannot be stopped through its unit: stop it",
                process.name,
                process.address()
            );
            Err(Failure::new(CONFLICT, text))
        };
        // A unit that keeps failing may be running again by now, and is stopped like any other.
        let without_unit: Vec<_> =
            listed.iter().filter(|process| self.0.survey.record(process).is_none()).collect();
        in_parallel(&without_unit, check).into_iter().collect()
    }

    /// Checks the members in each replica's config, unless its host has none yet.
    pub(crate) fn check_members(&self, listed: &[Process]) -> Result<(), Failure> {
        for replica in self.replicas() {
            if let Some(printed) = self.config(replica) {
                check_members(replica, printed, listed)?;
            }
        }
        Ok(())
    }

    pub(crate) fn replicas(&self) -> Vec<&'a Process> {
        self.0.processes.iter().filter(|process| process.kind == Kind::Replica).collect()
    }

    /// The processes that run or have data. Fails if a host has no space to keep that data.
    pub(crate) fn in_use(&self) -> Result<Vec<&'a Process>, Failure> {
        let configured: Vec<_> = self.0.processes.iter().filter(|it| self.config(it).is_some()).collect();
        let is_used = |process: &&Process| -> Result<bool, Failure> {
            let [data, wal] = self.directories(process)?;
            let has_data = self.operate(process, &["inspect", data, wal], None);
            let has_data = !has_data.map_err(|failure| failure.with_context(&process.host))?.is_empty();
            Ok(has_data || self.0.survey.running(process).is_some())
        };
        let used = in_parallel(&configured, is_used).into_iter().collect::<Result<Vec<_>, Failure>>()?;
        Ok(configured
            .into_iter()
            .zip(used)
            .filter_map(|(process, is_used)| is_used.then_some(process))
            .collect())
    }

    /// The holders that have not received the backup of this id.
    pub(crate) fn lacking_backup(&self, seeds: Seeds<'a>, id: &str) -> Result<Vec<&'a Process>, Failure> {
        let mut lacking = Vec::new();
        for holder in seeds.holders() {
            if self.operate(holder, &["has_backup", self.directories(holder)?[0], id], None)?.is_empty() {
                lacking.push(holder);
            }
        }
        Ok(lacking)
    }

    /// Sends the backup to `holders`, which verify it. With `rehearses`, a replica's host also restores it to a scratch
    /// directory, which shows that its release can read the snapshot.
    pub(crate) fn send(
        &self,
        holders: &[&Process],
        backup: &Reader,
        id: &str,
        rehearses: bool,
    ) -> Result<(), Failure> {
        let runtime = tokio::runtime::Handle::current();
        let pack = |to: &mut dyn Write| {
            // This runs on a thread of its own, and S3 needs the runtime.
            let _entered = runtime.enter();
            backup.pack(to).map_err(io::Error::other)
        };
        let send = |holder: &&Process| {
            let mode = if rehearses && holder.kind == Kind::Replica { "rehearse" } else { "" };
            let arguments = ["receive_backup", holder.kind.name(), self.directories(holder)?[0], id, mode];
            self.operate(holder, &arguments, Some(&pack)).map(drop)
        };
        self.0.each("send the backup to", holders, |holder| holder.host.clone(), send)
    }

    /// Stops every process and its jobs. The replicas are last, because the others write to the store as they stop.
    pub(crate) fn stop(&self) -> Result<(), Failure> {
        let (replicas, others): (Vec<_>, Vec<_>) =
            self.0.processes.iter().partition(|it| it.kind == Kind::Replica);
        [others, replicas].iter().try_for_each(|processes| {
            self.each("stop", processes, |process| {
                self.operate(process, &["halt", process.kind.name()], None).map(drop)
            })
        })
    }

    /// Moves the data of stopped processes aside, and returns the directories that have it, by host.
    pub(crate) fn set_aside(
        &self,
        all: &[&Process],
        stamp: &str,
    ) -> Result<BTreeMap<String, Vec<String>>, Failure> {
        let kept = Mutex::new(BTreeMap::new());
        let set_aside = |host: &&str| -> Result<(), Failure> {
            let mut directories = Vec::new();
            for process in all.iter().filter(|process| process.host == *host) {
                let [data, wal] = self.directories(process)?;
                let printed =
                    self.operate(process, &["set_aside", process.kind.name(), data, wal, stamp], None)?;
                directories.extend(printed.lines().map(str::to_owned));
            }
            if !directories.is_empty() {
                kept.lock().expect("no thread panics").insert((*host).to_owned(), directories);
            }
            Ok(())
        };
        self.0.each("set aside the data on", &self.0.hosts(), |host| (*host).to_owned(), set_aside)?;
        Ok(kept.into_inner().expect("no thread panics"))
    }

    /// Sets all data aside, and restores the backup that the seeds' hosts have received.
    pub(crate) fn replace_data(&self, seeds: Seeds, journal: &Journal) -> Result<Restored, Failure> {
        let kept = self.set_aside(&Vec::from_iter(self.0.processes), &journal.stamp())?;
        let decisions = Mutex::new(Vec::new());
        self.each("restore the packages on", seeds.node.as_slice(), |node| {
            let (holder, work_dir) = (self.directories(seeds.holder(node))?[0], self.directories(node)?[0]);
            self.operate(node, &["restore_packages", holder, work_dir], None).map(drop)
        })?;
        self.each("restore the store on", &[seeds.replica], |replica| {
            let bump = (journal.first_revision - journal.backup.revision).to_string();
            let printed =
                self.operate(replica, &["restore_store", self.directories(replica)?[0], &bump], None)?;
            decisions.lock().expect("no thread panics").extend(printed.lines().map(str::to_owned));
            Ok(())
        })?;
        Ok(Restored {
            replica: seeds.replica.name.clone(),
            hosts: self.0.hosts().into_iter().map(str::to_owned).collect(),
            kept,
            decisions: decisions.into_inner().expect("no thread panics"),
        })
    }

    /// Deletes the received backup, or the salvaged snapshot. An earlier attempt may have chosen other holders, so it covers all that could be one.
    pub(crate) fn forget_backup(&self) {
        let holders: Vec<_> =
            self.0.processes.iter().filter(|it| it.kind == Kind::Replica || it.runs_jobs()).collect();
        in_parallel(&holders, |holder| {
            let forgotten = self
                .directories(holder)
                .and_then(|[data, _]| self.operate(holder, &["forget_backup", data], None));
            if let Err(failure) = forgotten {
                warn(format!(
                    "failed to delete the copy of the store beside the data of {}: {failure}",
                    holder.name
                ));
            }
        });
    }
}
