//! Implements `metactl cluster push` and `start-cluster.sh --push`, which put the cluster directory's files in service.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK},
    show,
};
use serde_json::json;

use crate::{
    installation::inventory,
    setup::{Process, members},
    site::{Site, SiteFlags, SystemdFlag, push::Outcome},
};

/// The default of `--timeout`. A process reads its files every second, but may first have to register again.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

const ABOUT: &str = "\
Run it after cert renew, cert revoke, rotate-ca and secret key. It changes no config of a unit, and restarts nothing.
It also saves the config of each unit in the cluster directory, for a restore.
It exits 0 only if every host has the files, and every process that runs reports that it has loaded them.";

/// The flags of `cluster push`.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
pub struct Push {
    /// Maximum time for the processes to report the files [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    timeout: Option<Duration>,
    /// Only copy the files, as for processes that do not use TLS yet.
    #[arg(long, conflicts_with = "timeout")]
    no_wait: bool,
    /// Also replace files that this cluster directory does not know. That can undo revocations. The dispatchers' keys
    /// for secrets are first copied into the directory.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    systemd: SystemdFlag,
    #[command(flatten)]
    site: SiteFlags,
}

impl Push {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let site = Site::open(&self.site, self.systemd.systemd)?;
        push(&site, globals, (!self.no_wait).then_some(self.timeout.unwrap_or(TIMEOUT)), self.force).await
    }
}

/// Pushes to every listed process, prints a line for each, and fails unless all have the files in service.
pub(crate) async fn push(
    site: &Site,
    globals: &Globals,
    wait: Option<Duration>,
    is_forced: bool,
) -> CommandResult {
    let directory = site.cluster_directory()?;
    let (listed, mut survey) = (members::listed(directory)?, site.survey().lenient());
    survey.add(&site.home, listed.iter().map(|process| process.host.as_str()));
    let all: Vec<_> = listed.iter().collect();
    let checked = if is_forced { site.check_validity(&survey, &all) } else { site.check_push(&survey, &all) };
    checked.map_err(|failure| failure.with_note("nothing was changed"))?;
    if is_forced {
        site.adopt_keys(&survey, &all)?;
    }
    site.save_edited_configs(&survey)?;
    let (mut copied, mut failures, mut unlisted) = (Vec::new(), Vec::new(), Vec::new());
    for (process, result) in listed.iter().zip(site.push(&survey, &all, wait.is_some())) {
        match result {
            Ok(()) => copied.push(process),
            Err(failure) => failures.push((process, failure.to_string())),
        }
    }
    if !copied.is_empty() {
        if site.systemd.is_some() { site.remember()? } else { inventory::keep(&site.home, directory)? }
    }
    let outcomes = match wait.filter(|_| !copied.is_empty()) {
        Some(timeout) => {
            let note = "the files are copied, but may not be in service";
            let administrator = site.as_administrator(globals).map_err(|failure| failure.with_note(note))?;
            let outcomes = site.await_loaded(&administrator, &survey, &copied, timeout).await?;
            if outcomes.iter().any(|outcome| *outcome != Outcome::Stopped) {
                unlisted = site.unlisted(&administrator).await?;
            }
            outcomes.into_iter().map(Some).collect()
        }
        None => vec![None; copied.len()],
    };
    let mut rows = Vec::new();
    for (process @ Process { name, host, .. }, outcome) in copied.into_iter().zip(outcomes) {
        let (state, text) = match outcome {
            None => ("copied", ""),
            Some(Outcome::Loaded) => ("loaded", "; it has loaded them"),
            Some(Outcome::Stopped) => ("stopped", "; it is stopped, and loads them when it starts"),
            Some(Outcome::Frozen) => ("copied", "; it cannot report them while the cluster is frozen"),
            Some(Outcome::Revoked) => ("revoked", "; its own certificate is revoked"),
            Some(Outcome::Pending(reason)) => {
                failures.push((process, reason));
                continue;
            }
        };
        rows.push(json!({ "name": name, "host": host, "state": state }));
        if !globals.json() {
            show::line(format_args!("installed the files of {name} on {host}{text}"))?;
        }
    }
    for (Process { name, host, .. }, reason) in &failures {
        rows.push(json!({ "name": name, "host": host, "state": "failed", "error": reason }));
        show::Progress::new().line(format!("{name} on {host}: {}", show::one_line(reason)));
    }
    for name in &unlisted {
        let reason = "it is in the cluster, but not in the cluster directory, and has other revocations";
        rows.push(json!({ "name": name, "state": "failed", "error": reason }));
        show::Progress::new().line(format!("{name}: {reason}"));
    }
    if globals.json() {
        show::json_line(&json!({ "processes": rows }))?;
    }
    let names: Vec<_> =
        failures.iter().map(|(process, _)| &process.name).chain(&unlisted).map(String::as_str).collect();
    match names.is_empty() {
        true => Ok(OK),
        false => Err(Failure::failed(format!("the files may not be in service in {}", names.join(", ")))),
    }
}
