//! Tests which entries of the state directory a prune deletes. `crashes` also prunes between its random events.
//!
//! An entry is `Needed` if something uses it, `Kept` if it is a savepoint, recent or in doubt, and `Orphaned` if no record
//! accounts for it. A prune deletes the `Unused` ones.

use std::time::Duration;

use kv_client::TypedKey as _;
use kv_types::{Op, Txn};
use records::deployments::{Change, Status};
use records::pruning::StateStatus::{Kept, Needed, Orphaned, Unused};
use records::pruning::{
    MAX_DELETIONS, Place, Selection, StateEntry, StateRow, StateStatus, decide, uncovered,
};
use records::record::{JobState, StartFrom, UpgradeMode};
use records::{Class, View};

use super::model::{Config, Model, key};
use super::versions::KEEPS_RESTARTING;
use crate::world::{admit_request, job};

/// The id of a job that the store does not know.
const FOREIGN: &str = "ffffffff00000001ffffffffffffffff";

fn entry(path: &str) -> StateEntry {
    StateEntry { path: path.to_owned(), ..Default::default() }
}

fn checkpoints(job: impl std::fmt::Display) -> StateEntry {
    entry(&format!("deployments/app/checkpoints/{job}"))
}

/// Selects the state of every deployment and run, at any age.
fn all_but_orphans() -> Selection {
    Selection { others: Some(Duration::ZERO.into()), ..Default::default() }
}

/// Also selects the state of the jobs that the store does not know.
fn all_with_orphans() -> Selection {
    let mut selection = all_but_orphans();
    selection.orphans = true;
    selection
}

/// Returns the status of each entry. A prune deletes only the `Unused` ones.
fn statuses_of(rows: &[StateRow]) -> Vec<StateStatus> {
    rows.iter().map(|row| row.status).collect()
}

impl Model {
    /// Returns the checkpoint directory of each job so far, oldest first.
    fn entries(&self) -> Vec<StateEntry> {
        self.flink.starts.iter().map(|start| checkpoints(&start.id)).collect()
    }

    fn statuses(&self, entries: &[StateEntry], selection: &Selection) -> Vec<StateStatus> {
        statuses_of(&decide(&[self.world.view()], entries, selection).unwrap())
    }

    /// Deletes every checkpoint that a prune with the widest selection would delete.
    pub(crate) fn prune(&mut self) {
        for row in decide(&[self.world.view()], &self.entries(), &all_with_orphans()).unwrap() {
            let job = format!("/{}/", row.path.rsplit('/').next().unwrap());
            self.flink.files.retain(|path, _| row.status != Unused || !path.contains(&job));
        }
    }

    fn overwrite(&self, key: &str, value: String) {
        self.world
            .kv
            .apply_txn(&Txn { success: vec![Op::put(key.to_owned(), value)], ..Txn::default() })
            .unwrap();
    }

    fn checkpoint_of(&self, start: usize) -> String {
        let job = self.flink.starts[start].id.as_str();
        self.flink.files.keys().find(|path| path.contains(job)).unwrap().clone()
    }
}

/// Returns a deployment that has run four jobs, each of which has left a checkpoint. The last two checkpoints are needed:
/// the fourth job is live, and has started from the third job's checkpoint.
fn with_four_jobs() -> Model {
    let mut model = Model::running_with(Config { mode: UpgradeMode::LastState, ..Config::application() });
    for version in ["v2", "v3", "v4"] {
        model.apply(version);
        model.until_status(Status::Running);
    }
    model
}

#[test]
fn a_path_belongs_to_the_entry_of_its_job_or_savepoint() {
    // `is_known` is true for a path that Flink or its plugin writes. A prune deletes no other.
    for (path, expected, is_known) in [
        ("deployments/a/checkpoints/JOB/shared/x", Some("deployments/a/checkpoints/JOB"), true),
        ("runs/JOB/checkpoints/JOB/chk-1/_metadata", Some("runs/JOB/checkpoints"), true),
        (
            "runs/JOB/savepoints/savepoint-ffffff-0123456789ab/x",
            Some("runs/JOB/savepoints/savepoint-ffffff-0123456789ab"),
            true,
        ),
        ("deployments/a/checkpoints/chk-1/_metadata", Some("deployments/a/checkpoints/chk-1"), false),
        ("deployments/a/checkpoints", Some("deployments/a/checkpoints"), false),
        ("runs/mine/checkpoints/x/y", Some("runs/mine/checkpoints/x"), false),
        ("deployments/../checkpoints/JOB", None, false),
        ("backups/a/checkpoints/JOB", None, false),
        ("/deployments/a/checkpoints/JOB", None, false),
    ] {
        let (path, expected) =
            (path.replace("JOB", FOREIGN), expected.map(|entry| entry.replace("JOB", FOREIGN)));
        let place = Place::of(&path);
        assert_eq!(place.map(|place| place.path()), expected.as_deref());
        assert_eq!(place.is_some_and(|place| place.is_known()), is_known, "{path}");
    }
}

#[test]
fn the_live_job_and_its_origin_are_needed_through_a_rollback_and_a_suspension() {
    let mut model = with_four_jobs();
    assert_eq!(model.statuses(&model.entries(), &all_but_orphans()), [Unused, Unused, Needed, Needed]);
    // The fifth job fails, and the rollback starts a sixth. Neither prune may delete the state that the next job needs.
    model.apply(KEEPS_RESTARTING);
    model.until(|model| model.flink.starts.len() == 5);
    model.prune();
    model.until_status(Status::Running);
    assert_eq!(model.last_started_version(), "v4");
    model.request(Change::Suspend).unwrap();
    model.until_status(Status::Suspended);
    model.step();
    assert_eq!(
        model.statuses(&model.entries(), &all_but_orphans()),
        [Unused, Unused, Unused, Unused, Unused, Needed]
    );
    model.prune();
    model.request(Change::Resume).unwrap();
    model.until_status(Status::Running);
}

#[test]
fn a_checkpoint_that_any_record_mentions_is_needed_however_its_path_is_spelled() {
    let mut model = with_four_jobs();
    let (before, entries) = (model.world.view(), model.entries());
    // Another run's argument mentions the first job's checkpoint, and a restart names the second job's.
    let mut run = admit_request("other", job(7), &model.program, &model.world.dispatcher("e"));
    run.spec.args = vec![format!("--from=/mnt/./{}//chk-1/_metadata", model.flink.starts[0].id)];
    model.world.admit(&run);
    model.request_from(Change::Restart, StartFrom::Savepoint(model.checkpoint_of(1))).unwrap();
    assert_eq!(model.statuses(&entries, &all_with_orphans()), [Needed, Needed, Needed, Needed]);
    // A job that was needed before the listing may have written files during it, so both views count.
    assert_eq!(
        statuses_of(&decide(&[model.world.view(), before], &entries, &all_with_orphans()).unwrap()),
        [Needed, Needed, Needed, Needed]
    );
}

#[test]
fn files_that_a_remaining_checkpoint_shares_are_needed() {
    let model = with_four_jobs();
    let id = |start: usize| model.flink.starts[start].id.to_string();
    let mut entries = model.entries();
    // The second job's checkpoint shares files with the first job's.
    entries[1].references.insert(id(0));
    assert_eq!(
        model.statuses(&entries, &all_but_orphans()),
        [Unused, Unused, Needed, Needed],
        "an unused entry keeps nothing"
    );
    // An orphan shares files with the second job's checkpoint, so both jobs are needed while the orphan remains.
    entries.push(entry(&format!("runs/{FOREIGN}/checkpoints")));
    entries[4].references.insert(id(1));
    assert_eq!(model.statuses(&entries, &all_but_orphans()), [Needed, Needed, Needed, Needed, Orphaned]);
    assert_eq!(model.statuses(&entries, &all_with_orphans()), [Unused, Unused, Needed, Needed, Unused]);
    // This selection omits the orphan, which is below `runs/`, so the result has only four rows.
    let mut one_deployment = Selection { orphans: true, ..Default::default() };
    one_deployment.deployments.insert(key().name, Duration::ZERO.into());
    assert_eq!(
        model.statuses(&entries, &one_deployment),
        [Needed, Needed, Needed, Needed],
        "an entry outside the selection remains"
    );
}

#[test]
fn savepoints_and_unknown_files_are_never_pruned() {
    let model = with_four_jobs();
    // A savepoint's name has the first six digits of its job's id. The first two directories hold no complete
    // savepoint.
    let live = &model.flink.starts[3].id.as_str()[..6];
    let savepoint = |job: &str| entry(&format!("deployments/app/savepoints/savepoint-{job}-0123456789ab"));
    let mut entries =
        vec![savepoint("ffffff"), savepoint(live), savepoint("eeeeee"), model.entries().remove(0)];
    entries[2].has_savepoint = true;
    entries[3].has_savepoint = true;
    entries.extend(["deployments/app/notes.txt", "deployments/app/index/0000000000000abc"].map(entry));
    assert_eq!(model.statuses(&entries, &all_but_orphans()), [Orphaned, Needed, Kept, Kept, Kept, Needed]);
    assert_eq!(model.statuses(&entries, &all_with_orphans()), [Unused, Needed, Kept, Kept, Kept, Needed]);
}

#[test]
fn orphans_are_pruned_only_on_request_and_count_as_recent_as_their_newest_sibling() {
    let model = with_four_jobs();
    let ha = entry(&format!("deployments/app/ha/{FOREIGN}"));
    let mut entries =
        vec![model.entries().remove(0), checkpoints(FOREIGN), ha, entry(&format!("runs/{FOREIGN}/ha"))];
    assert_eq!(model.statuses(&entries, &all_but_orphans()), [Unused, Orphaned, Orphaned, Orphaned]);
    let mut selection = all_with_orphans();
    selection.others = Some(Duration::from_secs(60).into());
    selection.now_ms = 100_000;
    assert_eq!(model.statuses(&entries, &selection), [Unused, Unused, Unused, Unused]);
    // This is 1 ms too recent to prune, and it also keeps the HA directory of the same job.
    entries[1].modified_ms = 40_001;
    assert_eq!(model.statuses(&entries, &selection), [Unused, Kept, Kept, Unused]);
    // The storage's clock is ahead.
    entries[0].modified_ms = 200_000;
    assert_eq!(model.statuses(&entries, &selection), [Kept, Kept, Kept, Unused]);
}

#[test]
fn state_ages_from_the_end_of_its_job_despite_skewed_dispatcher_or_storage_clocks() {
    const HOUR: u64 = 3_600_000;
    for (dispatcher_ms, storage_ms) in
        [(0, 0), (400 * HOUR as i64, 0), (0, -400 * HOUR as i64), (0, 400 * HOUR as i64)]
    {
        let mut model = with_four_jobs();
        model.clocks.dispatchers_ms = vec![dispatcher_ms];
        let statuses = |model: &Model, written_ms: u64| {
            let (mut entries, mut selection) = (model.entries(), Selection::default());
            entries
                .iter_mut()
                .for_each(|entry| entry.modified_ms = written_ms.saturating_add_signed(storage_ms));
            selection.others = Some(Duration::from_millis(24 * HOUR).into());
            selection.now_ms = model.time_of(0).date_ms;
            selection.steady_ms = model.time_of(0).steady_ms;
            model.statuses(&entries, &selection)
        };
        let written_ms = model.flink.now_ms;
        model.flink.now_ms += 23 * HOUR;
        assert_eq!(statuses(&model, written_ms), [Kept, Kept, Needed, Needed]);
        model.flink.now_ms += HOUR;
        assert_eq!(statuses(&model, written_ms), [Unused, Unused, Needed, Needed]);
    }
}

#[test]
fn a_deployment_with_many_jobs_prunes_none_early_and_the_old_ones_in_time() {
    const HOUR: u64 = 3_600_000;
    const JOBS: usize = 60;
    let mut model = Model::running_with(Config { mode: UpgradeMode::LastState, ..Config::application() });
    for number in 1..JOBS {
        model.apply(&format!("version-{number}"));
        model.until_status(Status::Running);
        model.flink.now_ms += HOUR;
    }
    for hours in [3, 10, 30] {
        let selection = Selection {
            others: Some(Duration::from_millis(hours as u64 * HOUR).into()),
            steady_ms: model.time_of(0).steady_ms,
            ..Default::default()
        };
        let statuses = model.statuses(&model.entries(), &selection);
        let kept = JOBS - statuses.iter().filter(|status| **status == Unused).count();
        // One job ends each hour. A job may be kept up to half as long again as requested, and the oldest go first.
        assert!((hours..=hours * 3 / 2 + 1).contains(&kept), "{statuses:?}");
        assert!(statuses.starts_with(&vec![Unused; JOBS - kept]), "{statuses:?}");
    }
}

#[test]
fn a_blocked_deployment_keeps_everything() {
    let mut model = with_four_jobs();
    model.flink.end(&model.job_id(), JobState::Failed);
    // Without its checkpoint, the failed job has no state to continue from.
    model.flink.files.clear();
    model.until_status(Status::Blocked);
    assert!(!model.statuses(&model.entries(), &all_with_orphans()).contains(&Unused));
}

#[test]
fn a_store_that_is_older_than_the_storage_prunes_nothing() {
    let mut model = with_four_jobs();
    // The backup knows four jobs, and the storage has the directories of six.
    let backup = model.world.view();
    for version in ["v5", "v6"] {
        model.apply(version);
        model.until_status(Status::Running);
    }
    assert_eq!(
        statuses_of(&decide(std::slice::from_ref(&backup), &model.entries(), &all_with_orphans()).unwrap()),
        [Kept, Kept, Needed, Needed, Kept, Kept]
    );
    model.restore(&backup);
    // Nothing may be pruned while the restored deployment does not know which state it uses.
    for _ in 0..30 {
        assert!(!model.statuses(&model.entries(), &all_with_orphans()).contains(&Unused));
        model.step();
    }
    model.until_status(Status::Running);
    model.apply("v7");
    model.until_status(Status::Running);
    assert_eq!(
        model.statuses(&model.entries(), &all_but_orphans()),
        // The six jobs from before the restore are orphans. The last two jobs have started since.
        [Orphaned, Orphaned, Orphaned, Orphaned, Orphaned, Orphaned, Needed, Needed]
    );
}

#[test]
fn unreadable_entries_and_records_keep_their_directory_and_a_frozen_store_rejects_a_prune() {
    let model = with_four_jobs();
    let mut entries = model.entries();
    entries.push(entry(&format!("runs/{FOREIGN}/ha")));
    // An unreadable entry might refer to the older checkpoints, so they are kept.
    entries[3].problem = Some("unreadable".into());
    assert_eq!(model.statuses(&entries, &all_with_orphans()), [Kept, Kept, Needed, Needed, Unused]);
    entries[3].problem = None;
    // The deployment's record is from a newer release, and mentions the orphan.
    model.overwrite(&key().encode(), format!(r#"{{"v":99,"state":"/runs/{FOREIGN}/x"}}"#));
    assert_eq!(model.statuses(&entries, &all_with_orphans()), [Kept, Kept, Needed, Needed, Needed]);
    // This key marks the store as frozen.
    model.overwrite("/cluster-frozen/1", "{}".into());
    let views: [View; 1] = [model.world.view()];
    assert_eq!(decide(&views, &entries, &all_with_orphans()).unwrap_err().class, Class::Frozen);
}

#[test]
fn one_prune_deletes_a_limited_number_of_entries() {
    let entries: Vec<_> = (0..=MAX_DELETIONS).map(|job| entry(&format!("runs/{job:032x}/ha"))).collect();
    assert_eq!(
        Model::new().statuses(&entries, &all_with_orphans()),
        [vec![Unused; MAX_DELETIONS], vec![Kept]].concat()
    );
}

#[test]
fn a_deployment_on_a_session_cluster_is_reported_and_cannot_prune() {
    let mut model = Model::running();
    assert!(uncovered(&model.world.view(), &all_but_orphans()).unwrap()[0].contains("session cluster"));
    model.policy.prune_state_after = "1d".parse().ok();
    let rejection = model.request(Change::Apply(model.policy.clone(), Box::new(model.template("v1"))));
    assert!(rejection.unwrap_err().text.contains("needs mode application"));
}
