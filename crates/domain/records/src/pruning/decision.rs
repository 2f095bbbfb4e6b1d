//! Gives each entry of the state directory its status, and selects those that a prune deletes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::layout::{Kind, Owner, Place, StateEntry};
use super::needs::{Needs, doubt};
use crate::frozen::reject_if_frozen;
use crate::keys::DeploymentKey;
use crate::record::{Deployment, TimeLimit};
use crate::rejection::Rejection;
use crate::view::View;

/// The most entries that one prune deletes.
pub const MAX_DELETIONS: usize = 10_000;

/// The keys with which a run puts its checkpoints outside the state directory.
const CHECKPOINT_DIR_KEYS: [&str; 2] = ["execution.checkpointing.dir", "state.checkpoints.dir"];

/// Whether an entry may be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum StateStatus {
    /// A job, a deployment, a schedule or another entry uses it.
    Needed,
    /// Nothing is known to use it, but it is a savepoint, is recent or is in doubt.
    Kept,
    /// No record accounts for it, so it may be another cluster's. It is deleted only on request.
    Orphaned,
    /// A prune deletes it.
    Unused,
    /// This prune has deleted it.
    Deleted,
    /// This prune has failed to delete it.
    Failed,
}

/// One entry of the state directory: a job's checkpoints or high availability files, a savepoint, or an index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct StateRow {
    /// Its path, relative to the state directory.
    pub path: String,
    /// The size of its files.
    pub bytes: u64,
    /// The number of its files.
    pub files: u64,
    /// The time of its last write, in milliseconds since the Unix epoch.
    pub modified_at: u64,
    /// The relative path of its newest complete checkpoint.
    pub checkpoint: Option<String>,
    /// Whether it may be deleted.
    pub status: StateStatus,
    /// What needs it, or why it has this status, as a message for users.
    pub reason: String,
}

/// What a listing shows and a prune may delete.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// The deployments, each with the age below which an entry is kept.
    pub deployments: BTreeMap<String, TimeLimit>,
    /// That time for all other deployments and for single applications. With `None`, they are not selected.
    pub others: Option<TimeLimit>,
    /// Whether orphaned entries count as unused.
    pub orphans: bool,
    /// If it is set, only entries with these paths count as unused.
    pub only: Option<BTreeSet<String>>,
    /// The date. No record accounts for an orphan, so its age is the time since its last write.
    pub now_ms: u64,
    /// Steady time, which gives the time since an entry's job has ended. Without it, every entry is aged as an orphan is.
    pub steady_ms: Option<u64>,
}

impl Selection {
    fn min_age(&self, owner: Owner<'_>) -> Option<TimeLimit> {
        match owner {
            Owner::Deployment(name) => {
                self.deployments.get(Deployment::name_in(name)).copied().or(self.others)
            }
            Owner::Run(_) => self.others,
        }
    }
}

type StatusWithReason = (StateStatus, String);

/// Returns a row for each selected entry. `entries` must be the whole listing, because any entry may refer to another.
/// `views` are in the order in which they were read, and the last is later than the listing. What any of them needs is
/// kept. Scope: [`super::scope`] and the live jobs.
pub fn decide(
    views: &[View],
    entries: &[StateEntry],
    selection: &Selection,
) -> Result<Vec<StateRow>, Rejection> {
    let entries: Vec<_> = entries.iter().filter_map(|entry| Some((Place::of(&entry.path)?, entry))).collect();
    let evidence = Evidence::of(views, &entries)?;
    let mut verdicts: Vec<_> = entries.iter().map(|(place, entry)| evidence.verdict(place, entry)).collect();
    apply_selection(&entries, &mut verdicts, selection, &evidence);
    follow_references(&entries, &mut verdicts);
    let selected =
        entries.iter().zip(verdicts).filter(|((place, _), _)| selection.min_age(place.owner).is_some());
    let rows = selected.map(|((_, entry), (status, reason))| StateRow {
        path: entry.path.clone(),
        bytes: entry.bytes,
        files: entry.files,
        modified_at: entry.modified_ms,
        checkpoint: entry.checkpoint.clone(),
        status,
        reason,
    });
    Ok(rows.collect())
}

/// Returns a warning for each selected deployment whose checkpoints are not in the state directory.
pub fn uncovered(view: &View, selection: &Selection) -> Result<Vec<String>, Rejection> {
    let warning = |name: &str, record: &Deployment| {
        selection.min_age(Owner::Deployment(name)).filter(|_| record.is_on_flink())?;
        let run = &record.generation(record.desired)?.run;
        let cause = match CHECKPOINT_DIR_KEYS.iter().find(|key| run.spec.configuration.contains_key(**key)) {
            _ if !run.options.is_application() => "runs on a session cluster".to_owned(),
            key => format!("sets {}", key?),
        };
        Some(format!(
            "deployment {name} {cause}; checkpoints outside the state directory are not listed or pruned"
        ))
    };
    Ok(view.all::<DeploymentKey>()?.iter().filter_map(|(key, record)| warning(&key.name, record)).collect())
}

/// What the records and the listing say about the entries.
#[derive(Default)]
struct Evidence<'a> {
    needs: Needs,
    deployments: BTreeMap<String, Deployment>,
    /// Why nothing in an owner's directory may be deleted.
    doubts: BTreeMap<Owner<'a>, String>,
}

impl<'a> Evidence<'a> {
    fn of(views: &[View], entries: &[(Place<'a>, &StateEntry)]) -> Result<Self, Rejection> {
        let (mut evidence, mut unreadable) = (Self::default(), BTreeSet::new());
        for view in views {
            reject_if_frozen(view)?;
            evidence.needs.add(view)?;
        }
        if let Some(view) = views.last() {
            evidence.deployments =
                view.all::<DeploymentKey>()?.into_iter().map(|(key, it)| (key.name, it.value)).collect();
            unreadable.extend(view.keys::<DeploymentKey>()?.into_iter().map(|key| key.name));
            unreadable.retain(|name| !evidence.deployments.contains_key(name));
        }
        for (place, entry) in entries {
            let of_record = match (place.owner, evidence.record(place)) {
                (Owner::Deployment(name), None) if unreadable.contains(Deployment::name_in(name)) => {
                    Some(format!("the record of {name} is unreadable"))
                }
                (Owner::Deployment(name), Some(record))
                    if record.sequence_of(place.key) > Some(record.sequence) =>
                {
                    Some(format!("the storage has a later job of {name} than the store"))
                }
                (Owner::Deployment(name), Some(record)) => doubt(name, record),
                (Owner::Deployment(_) | Owner::Run(_), _) => None,
            };
            if let Some(reason) = entry.problem.clone().or(of_record) {
                evidence.doubts.entry(place.owner).or_insert(reason);
            }
        }
        Ok(evidence)
    }

    fn record(&self, place: &Place<'_>) -> Option<&Deployment> {
        match place.owner {
            Owner::Deployment(name) => self.deployments.get(Deployment::name_in(name)),
            Owner::Run(_) => None,
        }
    }

    /// Judges an entry without regard to its age, or to other entries' references.
    fn verdict(&self, place: &Place<'a>, entry: &StateEntry) -> StatusWithReason {
        use StateStatus::{Kept, Needed, Orphaned, Unused};
        if let Some(reason) = self.needs.of(place) {
            return (Needed, reason);
        }
        let record = self.record(place);
        let (status, reason) = match (place.kind, record, self.doubts.get(&place.owner)) {
            (Kind::Index, Some(record), _) if record.uid == place.key => {
                (Needed, "names the newest state after a restore of the store")
            }
            // The storage does not show whether a user has asked for a savepoint.
            _ if entry.has_savepoint => (Kept, "savepoints are never pruned"),
            (Kind::Savepoint, ..) if self.needs.may_write(place.key) => (Needed, "its job may be writing it"),
            (.., Some(doubt)) => (Kept, doubt.as_str()),
            (Kind::Unknown, ..) => (Kept, "Metastore does not write this path"),
            (Kind::Savepoint, ..) => (Orphaned, "an incomplete savepoint"),
            (_, Some(record), _) if record.sequence_of(place.key).is_some() => {
                (Unused, "its job has ended, and was replaced")
            }
            (_, Some(record), _) if place.key.ends_with(&record.uid) => {
                (Orphaned, "of a job from before a restore of the store")
            }
            (_, Some(_), _) => (Orphaned, "of another deployment with this name"),
            (_, None, _) => match place.owner {
                Owner::Deployment(_) => (Orphaned, "this cluster has no such deployment"),
                Owner::Run(_) => (Orphaned, "this cluster does not run the application"),
            },
        };
        (status, reason.to_owned())
    }
}

/// Leaves the status `Unused` to the entries that this selection deletes.
fn apply_selection(
    entries: &[(Place<'_>, &StateEntry)],
    verdicts: &mut [StatusWithReason],
    selection: &Selection,
    evidence: &Evidence<'_>,
) {
    // Another cluster's live job writes only its own checkpoints, but also needs the older entries beside them.
    let mut last_orphan_write = BTreeMap::new();
    for ((place, entry), (status, _)) in entries.iter().zip(&*verdicts) {
        if *status == StateStatus::Orphaned {
            let last = last_orphan_write.entry(place.owner).or_insert(0);
            *last = entry.modified_ms.max(*last);
        }
    }
    let mut deletions = 0;
    for ((place, entry), (status, reason)) in entries.iter().zip(verdicts) {
        let since = |written_ms| selection.now_ms.saturating_sub(written_ms);
        let (age_ms, event) = match (*status, evidence.record(place).zip(selection.steady_ms)) {
            (StateStatus::Unused, Some((record, steady_ms))) => {
                (record.ended_for_ms(place.key, steady_ms), "its job ended")
            }
            (StateStatus::Unused, None) => (since(entry.modified_ms), "written"),
            (StateStatus::Orphaned, _) if selection.orphans => {
                (since(last_orphan_write[&place.owner]), "it or an orphan beside it was written")
            }
            _ => continue,
        };
        let is_listed = selection.only.as_ref().is_none_or(|only| only.contains(&entry.path));
        let obstacle = match selection.min_age(place.owner) {
            None => Some("not selected".to_owned()),
            Some(age) if age_ms < age.millis() => Some(format!("{event} less than {age} ago")),
            Some(_) if !is_listed => Some("left to the next prune".to_owned()),
            Some(_) if deletions == MAX_DELETIONS => {
                Some(format!("a prune deletes at most {MAX_DELETIONS} entries"))
            }
            Some(_) => None,
        };
        match obstacle {
            Some(obstacle) => (*status, *reason) = (StateStatus::Kept, format!("unused, but {obstacle}")),
            None => (*status, deletions) = (StateStatus::Unused, deletions + 1),
        }
    }
}

/// Keeps the files that the remaining entries consist of. A job that restores with `CLAIM` or `LEGACY` goes on using
/// the files of its predecessors, for as long as RocksDB does not compact them.
fn follow_references(entries: &[(Place<'_>, &StateEntry)], verdicts: &mut [StatusWithReason]) {
    let mut by_key: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, (place, _)) in entries.iter().enumerate() {
        if matches!(place.kind, Kind::Checkpoints | Kind::Savepoint) {
            by_key.entry(place.key).or_default().push(index);
        }
    }
    let mut remaining: Vec<_> =
        (0..entries.len()).filter(|index| verdicts[*index].0 != StateStatus::Unused).collect();
    while let Some(index) = remaining.pop() {
        let entry = entries[index].1;
        let targets = entry.references.iter().filter_map(|key| by_key.get(key.as_str())).flatten();
        for target in targets.copied().filter(|target| *target != index) {
            let before = verdicts[target].0;
            if before != StateStatus::Needed {
                verdicts[target] = (StateStatus::Needed, format!("{} uses files in it", entry.path));
            }
            remaining.extend((before == StateStatus::Unused).then_some(target));
        }
    }
}
