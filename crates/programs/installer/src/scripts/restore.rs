//! Implements `start-cluster.sh --restore`: restores a backup into a stopped cluster.
//!
//! The first node gets the packages, and the first replica the store. The other processes fetch both after
//! they start.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use ctl_client::exit::Failure;

use super::cluster::start_entry;
use super::{Script, print, relay, say};
use crate::{
    commands::restore::revived_certificates,
    installation::{Entry, Home, Layout, Output, Peers, Route, absolute_path, settings, survey::Data},
    setup::{Kind, Process, members},
};

/// What a restore leaves to do.
#[derive(Default)]
pub(crate) struct Restored {
    pub is_frozen: bool,
    /// What the operator must do after the start.
    pub remaining_steps: Vec<String>,
}

/// Restores, and starts the restored replica.
pub(crate) fn run(
    script: &mut Script,
    layout: &Layout,
    peers: Peers,
    backup: &str,
) -> Result<Restored, Failure> {
    layout.entries.iter().try_for_each(check_restorable)?;
    let first = layout.of_kind(Kind::Replica).next().ok_or_else(|| Failure::usage("no replica is listed"))?;
    let node_kind = if peers.separate_jobmasters { Kind::Jobmaster } else { Kind::Dispatcher };
    let node = layout.of_kind(node_kind).next();
    let backup = verify(&script.home, absolute_path(backup), node.is_some())?;
    let mut printed = String::new();
    // A snapshot has no packages. The store comes last, so that the command can be repeated after any failure.
    for Entry { process, .. } in node.filter(|_| !backup.is_file()).into_iter().chain([first]) {
        let output = restore_process(&script.home, process, peers, &backup);
        printed = output.out + &output.err;
        if !output.is_ok {
            say(printed.trim_end());
            return Err(Failure::failed(format!(
                "failed to restore {} on host {}",
                process.name, process.host
            )));
        }
        let results =
            printed.lines().filter(|line| line.starts_with("restored ") || line.starts_with("warning: "));
        results.for_each(|line| print(format!("{}: {line}", process.name)));
    }
    let mut remaining_steps: Vec<_> =
        printed.lines().filter(|line| line.starts_with("to decide: ")).map(str::to_owned).collect();
    if remaining_steps.iter().any(|step| step.contains("was secured")) {
        remaining_steps.iter().for_each(say);
        return Err(Failure::failed(
            "the backup is restored, but nothing was started: put the cluster directory at secure/, or set \
             METASTORE_SECURE_DIR, and run start-cluster.sh; without it, start-cluster.sh starts the cluster without \
             security",
        ));
    }
    // The scripts have just replaced the hosts' revocations with the directory's.
    let users = peers.directory.map(members::valid_users).transpose()?.unwrap_or_default();
    remaining_steps.extend(revived_certificates(&users).map(|text| format!("to decide: {text}")));
    let is_frozen = printed.contains("metactl cluster unfreeze");
    if is_frozen {
        remaining_steps.push(
            "the cluster is restored and frozen; to let it run jobs, run: metactl cluster unfreeze"
                .to_owned(),
        );
    }
    // Empty replicas that do not find the restored one could form another cluster, so it starts first. One that was
    // restored from etcd's format is not ready before a majority runs.
    let route = if printed.contains("restoring the same data there") { Route::Live } else { Route::Ready };
    script.each([first], |home, entry| start_entry(home, entry, peers, route));
    if !script.failed.is_empty() {
        return Err(Failure::failed(format!(
            "the backup is restored, but {} did not start: fix that, and run start-cluster.sh",
            first.process.name
        )));
    }
    Ok(Restored { is_frozen, remaining_steps })
}

/// Fails unless the host is reachable, the process is stopped, and it has no data if it is a replica.
fn check_restorable(Entry { process, problem, record, .. }: &Entry) -> Result<(), Failure> {
    let Process { name, host, kind, .. } = process;
    let reason = match (problem, record) {
        (Some(problem), _) => problem.clone(),
        (_, Some(record)) if record.running.is_some() => {
            format!("{name} is running on {host}: run stop-cluster.sh first")
        }
        (_, Some(record)) if *kind == Kind::Replica && record.data != Data::Absent => {
            format!("{name} has data on {host}: move the directory of each replica out of the data directory")
        }
        _ => return Ok(()),
    };
    Err(Failure::failed(reason).with_note("nothing was restored"))
}

/// Verifies a snapshot file or a backup. Returns its path, which for a directory of backups is that of the newest.
fn verify(home: &Home, path: PathBuf, has_node: bool) -> Result<PathBuf, Failure> {
    let words = if path.is_file() { ["snapshot", "status"] } else { ["backup", "verify"] };
    let output =
        Output::of(Command::new(home.file("bin/metactl")).args(["-o", "table"]).args(words).arg(&path), None);
    relay(&output);
    if !output.is_ok {
        return Err(Failure::failed("nothing was restored"));
    }
    let Some((backup, content)) = output.out.rsplit_once(" is intact:").filter(|_| !path.is_file()) else {
        return Ok(path);
    };
    if !has_node && !content.contains(" 0 packages, ") {
        say("warning: no node is listed; not restoring the packages");
    }
    Ok(backup.into())
}

fn restore_process(home: &Home, process: &Process, peers: Peers, backup: &Path) -> Output {
    home.prepare(process, peers, |address| {
        let words = |source: &str| {
            let words = home.process_sh(&["restore", process.kind.name(), &process.name, source]);
            [words, settings(process, address, peers)].concat()
        };
        match home.needs_ssh(&process.host) {
            true => home.run(&process.host, &words("-"), Some(&|to| pack(backup, to))),
            false => home.run(&process.host, &words(&backup.to_string_lossy()), None),
        }
    })
}

fn pack(backup: &Path, to: &mut dyn Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(to);
    match backup.is_file() {
        true => archive.append_path_with_name(backup, "snapshot")?,
        false => archive.append_dir_all(".", backup)?,
    }
    archive.finish()
}
