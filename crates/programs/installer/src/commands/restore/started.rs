//! Starts the cluster once one replica has its new data, and prints what is left for the operator.

use std::path::Path;
use std::time::Duration;

use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, CommandResult, Failure},
    show,
};
use serde_json::{Value, json};

use super::checklist::{self, Findings, Origin};
use super::hosts::Hosts;
use super::journal::Restored;
use super::store;
use crate::{
    commands::install::{Installer, select},
    installation::config,
    setup::{Kind, Process, members},
    site::History,
};

const FROZEN: &str = "the cluster is frozen, and runs no job until: metactl cluster unfreeze";

/// The new cluster.
pub(crate) struct Started {
    cluster_id: u64,
    found: Findings,
}

impl Started {
    /// Starts the restored replica, then the other replicas, then the rest. `listed` has all processes of the directory.
    pub(crate) async fn start(
        installer: &Installer<'_>,
        administrator: &Globals,
        listed: &[Process],
        restored: &Restored,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let Installer { site, processes: present, .. } = *installer;
        let directory = site.cluster_directory()?;
        let (replicas, nodes): (Vec<_>, Vec<_>) =
            present.iter().partition(|process| process.kind == Kind::Replica);
        let (seed, empty): (Vec<_>, Vec<_>) =
            replicas.iter().copied().partition(|replica| replica.name == restored.replica);
        let [seed] = seed[..] else {
            let text =
                format!("the store was restored on {}, which is left out: pass --abandon", restored.replica);
            return Err(Failure::new(CONFLICT, text));
        };
        // The hosts may have missed a renewal, a revocation or a new key for secrets.
        let all: Vec<_> = present.iter().collect();
        site.check_push(&installer.survey, &all)?;
        site.push(&installer.survey, &all, false).into_iter().collect::<Result<(), _>>()?;
        // Empty replicas that do not find the restored one could form another cluster.
        installer.start(&[seed])?;
        let cluster_id = store::await_voters(administrator, seed, &[seed], timeout).await?;
        History::update(directory, |history| history.add_cluster(cluster_id))?;
        installer.start(&empty)?;
        store::await_voters(administrator, seed, &replicas, timeout).await?;
        installer.start(&nodes)?;
        let endpoints = store::through(administrator, &replicas).endpoints;
        let globals = Globals { endpoints, ..administrator.clone() };
        let mut found = Findings::read(&globals, directory, listed, present).await?;
        let lacks_flink = |node: &&Process| {
            node.runs_jobs()
                && config::value(Hosts(installer).config(node).unwrap_or_default(), "engine.flink.home")
                    .is_empty()
        };
        found.without_flink = present.iter().filter(lacks_flink).map(|node| node.name.clone()).collect();
        Hosts(installer).forget_backup();
        if found.has_stopped_all_nodes() {
            History::update(directory, |history| {
                history.without_old_nodes = Some(format!("{cluster_id:x}"))
            })?;
        }
        Ok(Self { cluster_id, found })
    }

    /// `source` is the field of the JSON result that names the origin.
    pub(crate) fn print(
        &self,
        globals: &Globals,
        directory: &Path,
        origin: &Origin<'_>,
        restored: &Restored,
        source: Value,
    ) -> CommandResult {
        let Self { cluster_id, found } = self;
        let checks = checklist::items(origin, restored, found);
        let mut lines = vec![format!(
            "restored revision {} of cluster {}: cluster {cluster_id:x} begins at revision {}",
            origin.revision, origin.cluster_id, origin.first_revision
        )];
        for (host, directories) in &restored.kept {
            lines.extend(directories.iter().map(|directory| format!("kept {host}:{directory}")));
        }
        lines.push("to check:".to_owned());
        lines.extend(checks.iter().map(|check| format!("- {check}")));
        lines.push(if found.is_frozen { FROZEN } else { "the cluster is not frozen" }.to_owned());
        let text = lines.join("\n") + &select(directory, &members::administrator_context(directory)?);
        let mut result = json!({
            "cluster_id": format!("{cluster_id:x}"),
            "revision": origin.first_revision,
            "frozen": found.is_frozen,
            "kept": restored.kept,
            "checks": checks,
        });
        result[origin.name] = source;
        show::result(globals, &result, text)
    }
}
