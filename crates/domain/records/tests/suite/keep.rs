//! Tests jobs with `OnLostStore::Keep`, which keep running while their node has lost the store. No other node may start
//! such a job. Only its own node, once it returns, or a forced cancel can resolve it.

use std::collections::BTreeMap;

use records::jobs::{self, Cancel, CancelResponse, Driven, Ending, ON_LOST_STORE, on_lost_store};
use records::record::{Exit, JobOwner, JobSpec, JobState, OnLostStore, Role, Usage};
use records::{Class, keys, packages, testing};

use crate::failover::{OneJobCluster, cluster_with_edited_job};
use crate::world::{
    DEFAULT_SLOTS, LATER_MS, NO_LEASE, NOW_MS, PACKAGE_BYTES, Proc, begin, drive_request, job, node, report,
};

/// Starts a kept job and kills its node. Returns the cluster, that node, the other node and the job's epoch.
fn kept_job_on_lost_node() -> (OneJobCluster, Proc, Proc, i64) {
    let cluster = cluster_with_edited_job(|request| request.spec.on_lost_store = OnLostStore::Keep);
    let first = cluster.place_job().clone();
    let second = if first.me == cluster.a.me { cluster.b.clone() } else { cluster.a.clone() };
    let epoch = cluster.world.launch(&job(1), &first);
    cluster.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    cluster.world.kill(&first);
    (cluster, first, second, epoch)
}

/// Returns why the job is waiting for its lost node, if it is.
fn wait_reason(cluster: &OneJobCluster) -> Option<String> {
    let view = cluster.world.view();
    jobs::lost_host(&view, &jobs::job(&view, &job(1)).unwrap().unwrap()).unwrap()
}

fn cancel() -> Cancel {
    Cancel { job: job(1), reason: "cancelled".into(), retention: 0, now_ms: 0 }
}

/// Reports the node's copy and records the package use again, as a returning node does before it resumes the job.
fn use_again(cluster: &OneJobCluster, returned: &Proc, epoch: i64) {
    let program = jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap().job.spec.program.clone();
    cluster
        .world
        .must(|view| packages::present(view, &report(&program.id, &program.op, returned), PACKAGE_BYTES));
    let request = packages::BeginUse { epoch: Some(epoch), ..begin(&program, &job(1), returned) };
    cluster.world.must(|view| packages::begin_use(view, &request));
}

#[test]
fn a_kept_job_waits_for_its_lost_node_and_resumes_when_it_returns() {
    let (cluster, first, second, epoch) = kept_job_on_lost_node();
    // However often the scheduler runs, it does not move the job.
    for _ in 0..3 {
        assert_eq!(cluster.world.must(|view| jobs::drive(view, &drive_request(&job(1)))), Driven::Settled);
    }
    let rejection =
        cluster.world.rejection_of(|view| testing::claim(view, &job(1), &second.me, second.lease));
    assert_eq!(rejection.class, Class::Fenced);
    let reason = wait_reason(&cluster).expect("the job waits for its node");
    for word in [first.me.node.as_str(), "cancel --force"] {
        assert!(reason.contains(word), "{reason}");
    }
    // No other node may resume the job, not even one with the same name but another work directory.
    assert_eq!(
        cluster.world.rejection_of(|view| jobs::resume(view, &job(1), epoch, &second.me)).class,
        Class::Fenced
    );
    let lease = cluster.world.kv.grant(std::time::Duration::from_secs(15)).id;
    let request = records::nodes::Register {
        name: first.me.node.clone(),
        node: node(&[Role::Jobmaster], DEFAULT_SLOTS, "another-1"),
        lease,
    };
    let other = cluster.world.must(|view| records::nodes::register(view, &request));
    assert_eq!(
        cluster.world.rejection_of(|view| jobs::resume(view, &job(1), epoch, &other)).class,
        Class::Fenced
    );
    cluster.world.kill(&Proc { me: other, lease });
    // The node returns. The kept job occupies a slot even before it is resumed.
    let returned = cluster.world.node(&first.me.node);
    let free = cluster.world.slots_of(&returned).free;
    assert_eq!(free, 3, "of four slots");
    // The node's use of the package expired with its old lease, and resuming needs a new one.
    assert_eq!(
        cluster.world.rejection_of(|view| jobs::resume(view, &job(1), epoch, &returned.me)).class,
        Class::PackageNotReady
    );
    use_again(&cluster, &returned, epoch);
    // Resuming is idempotent.
    for _ in 0..2 {
        cluster.world.must(|view| jobs::resume(view, &job(1), epoch, &returned.me));
    }
    assert_eq!(wait_reason(&cluster), None);
    // The job can still end in the same epoch after the node has lost another lease.
    cluster.world.kill(&returned);
    let end = Ending {
        state: JobState::Finished,
        exit: Exit { code: Some(0), ..Exit::default() },
        created: true,
        retention: 0,
        now_ms: 9,
    };
    cluster.world.must(|view| jobs::ended(view, &job(1), epoch, &end, Usage::default()));
    let done = jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap();
    assert_eq!(done.state(), JobState::Finished);
    assert_eq!(done.job.attempt, 1);
    assert_eq!(done.owner, None);
}

#[test]
fn a_kept_job_whose_process_is_gone_moves_without_counting_a_failure() {
    let (cluster, first, _, epoch) = kept_job_on_lost_node();
    // The node releases the job, as it does when it returns and finds none of the job's processes.
    cluster
        .world
        .must(|view| jobs::release_job(view, jobs::Release::new(&job(1), epoch, "nothing is left", NOW_MS)));
    let next = cluster.place_job().clone();
    assert_ne!(next.me, first.me);
    let second = cluster.world.launch(&job(1), &next);
    let record = jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap().job.value.clone();
    assert!(second > epoch);
    assert_eq!(record.attempt, 2);
    assert_eq!(record.failures, 0);
}

#[test]
fn a_forced_cancel_ends_a_kept_job_at_once_and_fences_its_node() {
    let (cluster, first, _, epoch) = kept_job_on_lost_node();
    // A plain cancel waits for the node.
    assert_eq!(cluster.world.must(|view| jobs::request_cancel(view, &cancel())), CancelResponse::Asked);
    assert_eq!(cluster.state(), JobState::Cancelling);
    // The returning node's resume races with the operator's forced cancel. Only one of them may commit.
    let returned = cluster.world.node(&first.me.node);
    use_again(&cluster, &returned, epoch);
    let resumed = jobs::resume(&cluster.world.view(), &job(1), epoch, &returned.me).unwrap();
    let forced = jobs::cancel_by_force(&cluster.world.view(), &cancel()).unwrap();
    assert_eq!(cluster.world.commit(forced), Some(CancelResponse::Canceled));
    assert!(cluster.world.commit(resumed).is_none(), "the forced cancel has ended the epoch");
    let rejection = cluster.world.rejection_of(|view| jobs::resume(view, &job(1), epoch, &returned.me));
    assert_eq!(rejection.class, Class::Fenced);
    let done = jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap();
    assert_eq!(done.state(), JobState::Canceled);
    assert_eq!(done.job.attempt, 1);
    let text = done.job.exit.clone().unwrap().text;
    assert!(text.contains(&first.me.node) && text.contains("by force"), "{text}");
    assert_eq!(cluster.world.view().count("/icp/use/"), Ok(0));
    assert_eq!(cluster.world.view().count("/icp/pin/"), Ok(0));
    assert_eq!(cluster.world.must(|view| jobs::cancel_by_force(view, &cancel())), CancelResponse::Canceled);
}

#[test]
fn a_forced_cancel_is_a_plain_cancel_while_the_node_is_alive() {
    for setting in [OnLostStore::Keep, OnLostStore::Kill] {
        let cluster = cluster_with_edited_job(|request| request.spec.on_lost_store = setting);
        let first = cluster.place_job().clone();
        let epoch = cluster.world.launch(&job(1), &first);
        let owner = cluster.world.view().get(&keys::JobOwnerKey::new(&job(1))).unwrap().unwrap();
        assert_eq!(
            owner.lease == NO_LEASE,
            setting == OnLostStore::Keep,
            "only the owner key of a kept job has no lease"
        );
        assert_eq!(owner.create_revision, epoch, "the same epoch as before main() was started");
        // A later plain cancel does not clear the force flag, which matters if the node is lost afterwards.
        let is_forced =
            || cluster.world.view().get(&keys::JobCancelKey::new(&job(1))).unwrap().unwrap().force;
        assert_eq!(cluster.world.must(|view| jobs::request_cancel(view, &cancel())), CancelResponse::Asked);
        assert!(!is_forced());
        assert_eq!(cluster.world.must(|view| jobs::cancel_by_force(view, &cancel())), CancelResponse::Asked);
        assert_eq!(cluster.world.must(|view| jobs::request_cancel(view, &cancel())), CancelResponse::Asked);
        assert!(is_forced());
        assert_eq!(cluster.state(), JobState::Cancelling);
    }
}

/// A claim starts no process, so the job moves like any other.
#[test]
fn a_kept_job_that_has_not_started_moves_when_its_nodes_lease_expires() {
    let cluster = cluster_with_edited_job(|request| request.spec.on_lost_store = OnLostStore::Keep);
    let first = cluster.place_job().clone();
    cluster.world.must(|view| testing::claim(view, &job(1), &first.me, first.lease));
    cluster.world.kill(&first);
    assert_ne!(cluster.place_job().me, first.me);
}

#[test]
fn on_lost_store_accepts_kill_or_keep_and_defaults_to_kill_in_old_records() {
    // The first argument is the run's configuration, and the second is the default.
    let configured = |value: &str| BTreeMap::from([(ON_LOST_STORE.to_owned(), value.to_owned())]);
    assert_eq!(on_lost_store(&BTreeMap::new(), "kill").unwrap(), OnLostStore::Kill);
    assert_eq!(on_lost_store(&BTreeMap::new(), "keep").unwrap(), OnLostStore::Keep);
    assert_eq!(on_lost_store(&configured(" kill "), "keep").unwrap(), OnLostStore::Kill);
    assert_eq!(on_lost_store(&configured("keep"), "kill").unwrap(), OnLostStore::Keep);
    let rejection = on_lost_store(&configured("Kept"), "kill").unwrap_err();
    assert_eq!(rejection.class, Class::BadRequest);
    assert_eq!(rejection.text, "on-lost-store = \"Kept\": expected kill or keep");

    let cluster = cluster_with_edited_job(|request| request.spec.on_lost_store = OnLostStore::Keep);
    let spec = jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap().job.spec.clone();
    let mut json = serde_json::to_value(&spec).unwrap();
    assert_eq!(json["on_lost_store"], "keep");
    json.as_object_mut().unwrap().remove("on_lost_store");
    let old: JobSpec = serde_json::from_value(json).unwrap();
    assert_eq!(old, JobSpec { on_lost_store: OnLostStore::Kill, ..spec });
    let owner: JobOwner = serde_json::from_str("{\"node\":\"a\",\"incarnation\":3,\"slots\":1}").unwrap();
    assert_eq!(owner.work_dir, None);
}
