//! Lists what the operator must check before the restored cluster is unfrozen.

use std::collections::BTreeSet;
use std::path::Path;

use ctl_client::{address::without_scheme, cli::Globals, exit::Failure, show::one_line};
use kv_types::Revision;
use records::keys::{DeploymentKey, FrozenKey, JobOwnerKey, NodeSeenKey, SecretKey};
use records::{Scope, frozen};

use super::journal::Restored;
use crate::{
    installation::{inventory::KEY_FILE, same_host},
    setup::{Process, members, read_keys},
};

/// The most names that one item lists.
const MAX_NAMES: usize = 8;

/// Where the state of the new cluster comes from: a backup, or a replica that has survived.
pub(crate) struct Origin<'a> {
    /// What the list calls it.
    pub name: &'static str,
    /// The id and the revision of the old cluster.
    pub cluster_id: &'a str,
    pub revision: Revision,
    pub first_revision: Revision,
    /// One line for each thing that the state lacks, or may lack.
    pub losses: Vec<String>,
    pub lost_packages: &'a [String],
    /// The hosts that got a config from the cluster directory.
    pub new_configs: &'a BTreeSet<String>,
    /// True if no host has kept its files, so that an older copy of the cluster directory would go unnoticed.
    pub has_lost_revocations: bool,
    pub stamp: String,
}

/// What the restored store says about itself.
#[derive(Default)]
pub(crate) struct Findings {
    pub is_frozen: bool,
    /// The nodes whose configs name no Flink.
    pub without_flink: Vec<String>,
    /// The hosts that were left out.
    absent_hosts: BTreeSet<String>,
    /// The processes that ran at the time of the backup, and that the cluster directory does not list.
    unlisted: Vec<String>,
    /// The secrets whose keys the cluster directory lacks.
    undecryptable: Vec<String>,
    /// The jobs with `on-lost-store: keep`. No other job keeps its owner in a restore.
    kept_jobs: Vec<String>,
    /// Each stateful deployment, with how it goes on.
    deployments: Vec<(String, &'static str)>,
    /// True if a deployment is a Flink application.
    needs_flink: bool,
    /// The users whose certificates are valid according to the cluster directory.
    certified_users: Vec<String>,
}

impl Findings {
    /// True if no node of the old cluster can still be running.
    pub(crate) fn has_stopped_all_nodes(&self) -> bool {
        self.absent_hosts.is_empty() && self.unlisted.is_empty()
    }

    pub(crate) async fn read(
        globals: &Globals,
        directory: &Path,
        listed: &[Process],
        present: &[Process],
    ) -> Result<Self, Failure> {
        let scope = Scope::default().and_all::<FrozenKey>().and_all::<NodeSeenKey>().and_all::<SecretKey>();
        let view = globals.client().load(scope.and_all::<JobOwnerKey>().and_all::<DeploymentKey>()).await?;
        let keys = read_keys(&directory.join(KEY_FILE))?.ids();
        let mut found = Self { is_frozen: frozen::frozen(&view)?.is_some(), ..Self::default() };
        found.absent_hosts =
            listed.iter().filter(|it| !present.contains(it)).map(|it| it.host.clone()).collect();
        for (key, seen) in view.all::<NodeSeenKey>()? {
            let address = seen.node_address.as_deref().or(seen.rest_address.as_deref());
            if !seen.stopped && !listed.iter().any(|process| is_same(process, &key.node, address)) {
                found
                    .unlisted
                    .push(address.map_or(key.node.clone(), |address| format!("{} at {address}", key.node)));
            }
        }
        for (key, secret) in view.all::<SecretKey>()? {
            if !keys.contains(&secret.value.value.key_id) {
                found.undecryptable.push(key.name);
            }
        }
        if found.is_frozen {
            found.kept_jobs = view.keys::<JobOwnerKey>()?.iter().map(|key| key.job.to_string()).collect();
            for (key, record) in view.all::<DeploymentKey>()? {
                let desired = record.generation(record.desired);
                found.needs_flink |=
                    desired.is_some_and(|generation| generation.run.options.is_application());
                if record.is_stateful() {
                    found.deployments.push((key.name, record.describe_restore()));
                }
            }
        }
        found.certified_users = members::valid_users(directory)?;
        Ok(found)
    }
}

/// Whether `process` is the one that had this name and address. A new directory for other hosts repeats the names.
fn is_same(process: &Process, name: &str, address: Option<&str>) -> bool {
    let host = address.and_then(|address| without_scheme(address).rsplit_once(':')).map(|(host, _)| host);
    process.name == name && host.is_none_or(|host| same_host(host) == same_host(&process.host))
}

/// Returns one line for each thing to check, the most urgent first.
pub(crate) fn items(origin: &Origin<'_>, restored: &Restored, found: &Findings) -> Vec<String> {
    let source = origin.name;
    let once_unfrozen = if found.is_frozen { " after you unfreeze" } else { "" };
    let mut items = Vec::new();
    let mut add = |names: &[&String], text: &dyn Fn(String) -> String| {
        if !names.is_empty() {
            items.push(text(enumerate(names)));
        }
    };
    add(&Vec::from_iter(&found.absent_hosts), &|hosts| {
        let danger = if found.is_frozen { ", or its jobs may run twice" } else { "" };
        format!(
            "the processes on {hosts} were not stopped: keep the host off{danger}; replace it with metactl cluster \
             replace{once_unfrozen}"
        )
    });
    add(&Vec::from_iter(&found.unlisted), &|nodes| {
        format!(
            "the {source} knows {nodes}, which this command did not stop: make sure that no job runs there"
        )
    });
    add(&Vec::from_iter(&found.undecryptable), &|secrets| {
        format!(
            "the cluster directory lacks the key of the secrets {secrets}: put them again, or add the lines of \
             {KEY_FILE}.removed or of the old {KEY_FILE} at the top of the directory's {KEY_FILE}, and run metactl cluster cert renew and metactl cluster push"
        )
    });
    add(&Vec::from_iter(origin.lost_packages), &|packages| {
        format!(
            "no node has the packages {packages}, so they are LOST: after you unfreeze, create them again, or apply the \
                 deployments and schedules that use them"
        )
    });
    add(&Vec::from_iter(&found.kept_jobs), &|jobs| {
        format!(
            "the jobs {jobs} never move: if their node's disk was lost, end them with metactl job cancel --force"
        )
    });
    if found.needs_flink {
        add(&Vec::from_iter(&found.without_flink), &|nodes| {
            format!(
                "Flink is missing on {nodes}: if they are to run applications, add it with metactl cluster install --flink"
            )
        });
    }
    add(&Vec::from_iter(origin.new_configs), &|hosts| {
        format!(
            "the configs on {hosts} are those that the cluster directory has saved: if you had edited one since, edit it \
             again, and run metactl cluster restart"
        )
    });
    for outcome in BTreeSet::from_iter(found.deployments.iter().map(|(_, outcome)| *outcome)) {
        let names: Vec<_> = found.deployments.iter().filter(|it| it.1 == outcome).map(|it| &it.0).collect();
        add(&names, &|list| {
            format!("{} {list} {outcome}", if names.len() == 1 { "deployment" } else { "each deployment of" })
        });
    }
    if origin.has_lost_revocations {
        items.extend(revived_certificates(&found.certified_users));
    }
    items.extend(origin.losses.iter().cloned());
    items.extend(restored.decisions.iter().cloned());
    items.push(format!(
        "the cluster has a new id: save a backup{once_unfrozen}, and a new copy of the cluster directory; no schedule \
         deletes the backups of cluster {}",
        origin.cluster_id
    ));
    if !restored.kept.is_empty() {
        items.push(format!(
            "delete the directories *.replaced-{} once you have verified the cluster",
            origin.stamp
        ));
    }
    items.iter().map(|item| one_line(item)).collect()
}

/// Names the users' certificates that a restored cluster accepts. Revocations are in the cluster directory, and in no backup.
pub(crate) fn revived_certificates(users: &[String]) -> Option<String> {
    (!users.is_empty()).then(|| {
        format!(
            "the certificates of {} are valid: if you revoked one after this copy of the cluster directory was made, run \
             metactl cluster cert revoke and metactl cluster push again",
            enumerate(&Vec::from_iter(users))
        )
    })
}

/// Joins the first names, and counts the others.
pub(crate) fn enumerate(names: &[&String]) -> String {
    let shown: Vec<_> = names.iter().take(MAX_NAMES).map(|name| name.as_str()).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::journal::Journal;
    use super::*;

    #[test]
    fn a_node_of_the_same_name_on_another_host_is_another_node() {
        let (name, kind) = ("jobmaster-1".to_owned(), crate::setup::Kind::Jobmaster);
        let process = Process { name, kind, host: "10.0.0.4".to_owned(), port: 8092, second_port: None };
        assert!(is_same(&process, "jobmaster-1", Some("10.0.0.4:8092")));
        assert!(!is_same(&process, "jobmaster-1", Some("10.0.0.1:8092")));
        assert!(!is_same(&process, "jobmaster-2", Some("10.0.0.4:8092")));
    }

    #[test]
    fn the_list_names_only_what_applies_and_starts_with_what_could_run_twice() {
        let journal: Journal =
            serde_json::from_str(include_str!("../../../testdata/restore-v1.json")).unwrap();
        let list = |found: &Findings| items(&journal.origin(), journal.restored.as_ref().unwrap(), found);
        let plain = list(&Findings::default());
        assert_eq!(plain.len(), 4, "{plain:#?}");
        assert!(
            plain[0].contains("configs on 10.0.0.2") && plain[1].contains("after 2026-01-31T12:00:00Z"),
            "{plain:#?}"
        );

        assert!(!plain.concat().contains("unfreeze"), "{plain:#?}");

        let found = Findings { certified_users: vec!["admin".into(), "lee".into()], ..Findings::default() };
        assert_eq!(list(&found), plain, "a host has shown that the directory is current");
        let origin = Origin { has_lost_revocations: true, ..journal.origin() };
        assert!(
            items(&origin, journal.restored.as_ref().unwrap(), &found)[1].contains("of admin, lee are valid")
        );

        let troubled = list(&Findings {
            absent_hosts: ["10.0.0.3".to_owned()].into(),
            undecryptable: (1..=10).map(|number| format!("s{number}")).collect(),
            deployments: vec![
                ("a".into(), "continues"),
                ("b".into(), "is blocked"),
                ("c".into(), "continues"),
            ],
            ..Findings::default()
        });
        assert!(
            troubled[0].contains("10.0.0.3 were not stopped") && troubled[1].contains("s8 and 2 more:"),
            "{troubled:#?}"
        );
        assert_eq!(troubled[3..5], ["each deployment of a, c continues", "deployment b is blocked"]);
    }
}
