//! Tracks the jobs that are placed on this node or owned by it, and what they take of it.
//!
//! The watch cache can show a job as unclaimed for its whole life, so the claim loop adds what only it knows: which
//! jobs have a JobMaster, which have ended, and which claims got no response.

use std::collections::{BTreeSet, HashMap, HashSet};

use kv_types::Revision;
use records::jobs::is_claimable;
use records::keys::{JobKey, JobOwnerKey};
use records::record::{NodeRef, Resources};
use records::{Changes, JobId, View, mod_revision};

/// The jobs that concern this node. It is updated incrementally, because a node can own many Flink jobs.
#[derive(Default)]
pub(super) struct LocalJobs {
    jobs: Changes<JobKey>,
    owners: Changes<JobOwnerKey>,
    /// Jobs that are placed on this node and have not ended, oldest first.
    placed: BTreeSet<(Revision, JobId)>,
    /// The create revision and the demand of each job in `placed`.
    placements: HashMap<JobId, (Revision, Resources)>,
    /// The demands of the jobs that this incarnation owns, and of the jobs of earlier ones.
    owned_demands: HashMap<JobId, Resources>,
    /// Epochs of the jobs that this incarnation owns.
    owned: HashMap<JobId, Revision>,
    /// Epochs that their JobMasters have ended. Each stays until the watch cache catches up.
    pub done: HashMap<JobId, Revision>,
    /// Epochs of the jobs of an earlier incarnation on this work directory.
    pub left: HashMap<JobId, Revision>,
    /// Jobs that have an owner, on any node.
    taken: HashSet<JobId>,
    /// Jobs whose claim was rejected. They are skipped until they change or slots become free.
    pub rejected: HashSet<JobId>,
    /// Jobs whose last claim got no response, and so may take slots.
    pub unconfirmed: HashSet<JobId>,
}

impl LocalJobs {
    /// Applies the changes since the last view, and returns the number of changed records.
    pub(crate) fn update(&mut self, view: &View, me: &NodeRef, work_dir: &str) -> usize {
        let mut examined = 0;
        for (JobKey { job }, record) in self.jobs.since(view) {
            examined += 1;
            self.rejected.remove(&job);
            if let Some((age, _)) = self.placements.remove(&job) {
                self.placed.remove(&(age, job.clone()));
            }
            let record = record.ok().flatten();
            if let Some(record) = record.filter(|record| is_claimable(record, me)) {
                self.placements.insert(job.clone(), (record.create_revision, record.demand()));
                self.placed.insert((record.create_revision, job));
            }
        }
        for (JobOwnerKey { job }, owner) in self.owners.since(view) {
            examined += 1;
            self.owned_demands.remove(&job);
            if self.owned.remove(&job).or(self.left.remove(&job)).is_some() {
                self.rejected.clear();
            }
            if matches!(owner, Ok(None)) {
                self.taken.remove(&job);
                continue;
            }
            // An unreadable owner record still counts as an owner.
            if let Ok(Some(owner)) = owner.map(|owner| owner.filter(|owner| owner.node == me.node)) {
                self.owned_demands.insert(job.clone(), owner.demand());
                if owner.incarnation == me.incarnation {
                    self.owned.insert(job.clone(), owner.create_revision);
                } else if owner.work_dir.as_deref() == Some(work_dir) {
                    self.left.insert(job.clone(), owner.create_revision);
                }
            }
            self.taken.insert(job);
        }
        self.done.retain(|job, epoch| {
            let predates_claim = (1..*epoch).contains(&mod_revision(view, &JobKey::new(job)));
            predates_claim || self.owned.get(job) == Some(&*epoch)
        });
        self.unconfirmed.retain(|job| self.placements.contains_key(job) && !self.taken.contains(job));
        examined
    }

    /// Returns the capacity that is taken, given the jobs that have a JobMaster.
    pub(crate) fn used<'a>(&'a self, running: impl Iterator<Item = &'a JobId>) -> Resources {
        let owned = self.owned_demands.iter().filter(|(job, _)| !self.done.contains_key(*job));
        let claimed = running.chain(&self.unconfirmed).filter(|job| !self.owned_demands.contains_key(*job));
        let claimed = claimed.filter_map(|job| self.placements.get(job)).map(|(_, demand)| *demand);
        owned.map(|(_, demand)| *demand).chain(claimed).fold(Resources::default(), Resources::plus)
    }

    /// Returns the jobs that this incarnation owns and has not ended. One without a JobMaster is a claim whose response
    /// was lost.
    pub(crate) fn owned_and_open(&self) -> impl Iterator<Item = (&JobId, &Revision)> {
        self.owned.iter().filter(|(job, epoch)| self.done.get(*job) != Some(*epoch))
    }

    /// Returns the jobs that are placed here, have no owner and were not rejected, oldest first.
    pub(crate) fn claimable(&self) -> Vec<JobId> {
        let open = |job: &JobId| {
            !self.taken.contains(job) && !self.rejected.contains(job) && !self.done.contains_key(job)
        };
        self.placed.iter().filter(|(_, job)| open(job)).map(|(_, job)| job.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use bytes::Bytes;
    use kv_client::{Snapshot, TypedKey, record::to_bytes};
    use kv_types::{Event, EventKind, KeyRange, KeyValue};
    use records::record::{Job, JobOwner, JobSpec, JobState, PackageRef, RestartStrategy};
    use records::testing::claimable;
    use records::{PackageId, TriggerId};
    use serde_json::json;

    use super::*;

    const WAITING: usize = 5_000;

    fn me() -> NodeRef {
        NodeRef::new("n1".into(), 7)
    }

    fn id(number: usize) -> JobId {
        JobId::from_random(number as u128)
    }

    fn job(placed: bool) -> Bytes {
        let program = PackageRef::new(PackageId::new("p", "1.0.0").unwrap(), "op".into());
        let spec = JobSpec {
            engine: Default::default(),
            name: "Main".into(),
            program,
            jar_file: "a.jar".into(),
            class_path: Vec::new(),
            entry_class: Some("Main".into()),
            args: Vec::new(),
            parallelism: 1,
            savepoint_path: None,
            restore_mode: None,
            allow_non_restored_state: false,
            configuration: Default::default(),
            restart: RestartStrategy::None,
            on_lost_store: Default::default(),
            extra: Default::default(),
        };
        let placed = placed.then(|| json!({ "node": "n1", "incarnation": 7 }));
        let job = json!({ "spec": spec, "trigger": TriggerId::from_random(1), "state": JobState::Initializing, "placed": placed, "admitted_at_ms": 0 });
        to_bytes(&serde_json::from_value::<Job>(job).unwrap())
    }

    fn put(key: &impl TypedKey, value: Bytes, revision: i64) -> Event {
        let kv = KeyValue {
            key: key.encode().into(),
            value,
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        };
        Event { kind: EventKind::Put, kv: Arc::new(kv), prev: None }
    }

    fn many_waiting() -> Snapshot {
        let mut snapshot = Snapshot::new(0, vec![KeyRange::prefix("/")], []);
        let jobs = (0..WAITING).map(|n| put(&JobKey::new(&id(n)), job(false), n as i64 + 1));
        snapshot.advance(WAITING as i64, &jobs.collect::<Vec<_>>());
        snapshot
    }

    #[test]
    fn what_is_placed_here_is_found_and_left_again() {
        let mut snapshot = many_waiting();
        let mut local = LocalJobs::default();
        assert_eq!(local.update(&snapshot.clone().into(), &me(), "w"), WAITING);
        assert!(local.claimable().is_empty());
        let revision = WAITING as i64 + 1;
        snapshot.advance(revision, &[put(&JobKey::new(&id(3)), job(true), revision)]);
        assert_eq!(local.update(&snapshot.clone().into(), &me(), "w"), 1);
        assert_eq!(local.claimable(), [id(3)]);
        // Rejected: not tried again until something changes.
        local.rejected.insert(id(3));
        assert!(local.claimable().is_empty());
        snapshot.advance(revision + 1, &[put(&JobKey::new(&id(3)), job(true), revision + 1)]);
        local.update(&snapshot.clone().into(), &me(), "w");
        assert_eq!(local.claimable(), [id(3)]);
        // A claim whose answer was lost shows as owned; the end of it frees what was rejected for want of slots.
        let owner = to_bytes(&JobOwner {
            node: "n1".into(),
            incarnation: 7,
            slots: 1,
            work_dir: None,
            ..Default::default()
        });
        let owned = put(&JobOwnerKey::new(&id(3)), owner, revision + 2);
        snapshot.advance(revision + 2, std::slice::from_ref(&owned));
        local.update(&snapshot.clone().into(), &me(), "w");
        assert_eq!(local.owned.get(&id(3)), Some(&(revision + 2)));
        assert_eq!(local.owned_and_open().count(), 1);
        // Its JobMaster is done, and the watch cache is behind: it is not started again. Another epoch is.
        local.done.insert(id(3), revision + 2);
        assert_eq!(local.owned_and_open().count(), 0);
        local.done.insert(id(3), revision + 1);
        assert_eq!(local.owned_and_open().count(), 1);
        assert!(local.claimable().is_empty());
        local.rejected.insert(id(9));
        let gone = KeyValue { mod_revision: revision + 3, ..(*owned.kv).clone() };
        snapshot.advance(revision + 3, &[Event { kind: EventKind::Delete, kv: Arc::new(gone), prev: None }]);
        local.update(&snapshot.into(), &me(), "w");
        assert!(local.rejected.is_empty() && local.owned.is_empty());
    }

    #[test]
    fn claims_that_the_view_does_not_show_take_slots_until_they_end() {
        let mut snapshot = Snapshot::new(0, vec![KeyRange::prefix("/")], []);
        snapshot.advance(1, &[1, 2, 3].map(|n| put(&JobKey::new(&id(n)), job(true), 1)));
        let mut local = LocalJobs::default();
        local.update(&snapshot.clone().into(), &me(), "w");
        local.unconfirmed.insert(id(2));
        assert_eq!(local.used([id(1)].iter()).slots, 2);
        // Job 1 was claimed at revision 5 and released before the view changed.
        local.done.insert(id(1), 5);
        local.update(&snapshot.clone().into(), &me(), "w");
        assert_eq!((local.used([].iter()).slots, local.claimable()), (1, vec![id(2), id(3)]));
        snapshot.advance(9, &[put(&JobKey::new(&id(1)), job(true), 9)]);
        local.update(&snapshot.into(), &me(), "w");
        assert!(local.claimable().contains(&id(1)) && local.done.is_empty());
    }

    /// What a change costs beside thousands of jobs that wait: as many records are looked at as changed.
    #[test]
    fn a_change_costs_no_look_at_the_jobs_that_wait() {
        let mut snapshot = many_waiting();
        let mut local = LocalJobs::default();
        local.update(&snapshot.clone().into(), &me(), "w");
        let rounds = 100;
        let mut spent = std::time::Duration::ZERO;
        for n in 0..rounds {
            let revision = (WAITING + n + 1) as i64;
            let event = put(&JobKey::new(&id(WAITING + n)), job(false), revision);
            let started = Instant::now();
            snapshot.advance(revision, &[event]);
            let view = View::from(snapshot.clone());
            assert_eq!(local.update(&view, &me(), "w"), 1);
            assert!(local.claimable().is_empty());
            spent += started.elapsed();
        }
        let started = Instant::now();
        let everything: Snapshot = Snapshot::new(0, vec![KeyRange::prefix("/")], snapshot.iter().cloned());
        assert!(claimable(&View::from(everything), &me()).unwrap().is_empty());
        println!(
            "{WAITING} jobs wait: {:?} a change; a copy and a look at all of them takes {:?}",
            spent / rounds as u32,
            started.elapsed()
        );
    }
}
