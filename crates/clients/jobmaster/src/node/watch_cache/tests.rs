//! Tests that a node's watch cache holds exactly that node's jobs and packages.
//!
//! The cache finds jobs through an index once that index is verified (*trusted*), and learns of package changes through
//! notices. It must also be correct if an entry or a notice is missing.

use std::time::Duration;

use kv_client::MemKv;
use kv_types::{Op, Txn};
use records::keys::{CopyKey, JobAssignedKey, JobKey, JobOwnerKey, PackageKey};
use records::record::{PackageRef, PackageState};
use records::{JobId, PackageId};
use serde_json::json;

use super::*;

fn id(number: u128) -> JobId {
    JobId::from_random(number)
}

/// Returns a write of a job that is placed on `node`.
fn job(number: u128, node: &str, state: &str) -> Op {
    let program = PackageRef::new(PackageId::new("p", "1").unwrap(), "op".into());
    let record = json!({
        "v": 1, "trigger": "t", "state": state, "admitted_at_ms": 0,
        "spec": { "name": "Main", "program": program, "jar_file": "a.jar", "parallelism": 1 },
        "placed": { "node": node, "incarnation": 1 },
    });
    Op::put(JobKey::new(&id(number)).encode(), record.to_string())
}

fn owner(number: u128, node: &str) -> Op {
    let record = json!({ "v": 1, "node": node, "incarnation": 1 });
    Op::put(JobOwnerKey::new(&id(number)).encode(), record.to_string())
}

/// Returns a write of the index entry that assigns a job to `node`.
fn entry(number: u128, node: &str) -> Op {
    Op::put(JobAssignedKey::new(&node.into(), &id(number)).encode(), r#"{"v":1}"#)
}

fn write(kv: &MemKv, success: Vec<Op>) -> Revision {
    kv.apply_txn(&Txn { success, ..Txn::default() }).unwrap().revision
}

/// Writes `ops` together with a drain request, and returns the first view that has their revision.
async fn view_after(kv: &MemKv, views: &mut watch::Receiver<View>, mut ops: Vec<Op>) -> View {
    ops.push(Op::put("/node-drain/other", r#"{"v":1}"#));
    let revision = write(kv, ops);
    let reached = views.wait_for(|view| view.revision() >= revision);
    tokio::time::timeout(Duration::from_secs(15), reached).await.unwrap().unwrap().clone()
}

fn jobs_in(view: &View) -> Vec<JobId> {
    view.keys::<JobKey>().unwrap().into_iter().map(|key| key.job).collect()
}

#[tokio::test(start_paused = true)]
async fn a_view_has_exactly_the_jobs_of_this_node() {
    for is_trusted in [true, false] {
        let (kv, shutdown) = (MemKv::new(), Shutdown::new());
        if is_trusted {
            write(&kv, vec![Op::put(IndexStatusKey::current().encode(), r#"{"v":1,"verified":1}"#)]);
        }
        write(&kv, vec![job(1, "a", "RUNNING"), entry(1, "a"), job(2, "b", "RUNNING"), owner(2, "b")]);
        // Job 3 has a stale index entry. Job 4 has a corrupt record and no entry, but this node owns it.
        let damaged = Op::put(JobKey::new(&id(4)).encode(), "{");
        write(&kv, vec![job(3, "a", "FINISHED"), entry(3, "a"), damaged, owner(4, "a")]);
        let (mut views, _rereads) = start(Arc::new(kv.clone()), "a", Readiness::new(), &shutdown);
        let view = view_after(&kv, &mut views, Vec::new()).await;
        assert_eq!(jobs_in(&view), [id(1), id(4)]);

        // With a trusted index, the node does not watch owner keys. The view must still show the claim.
        let view = view_after(&kv, &mut views, vec![owner(1, "a")]).await;
        assert_eq!(view.created_at(&JobOwnerKey::new(&id(1))).unwrap(), Some(view.revision()));

        // Add more jobs than one transaction can read.
        for number in 10..60 {
            let entry = is_trusted.then(|| entry(number, "a"));
            write(&kv, [job(number, "a", "INITIALIZING")].into_iter().chain(entry).collect());
        }
        let view = view_after(&kv, &mut views, vec![job(5, "b", "RUNNING")]).await;
        assert_eq!(jobs_in(&view).len(), 52);

        // Jobs leave the view when they move to another node or end.
        let mut ends: Vec<Op> = (10..60).map(|number| job(number, "b", "RUNNING")).collect();
        ends.extend([job(1, "a", "FINISHED"), Op::delete(JobOwnerKey::new(&id(1)).encode())]);
        let view = view_after(&kv, &mut views, ends).await;
        assert_eq!(jobs_in(&view), [id(4)]);
        assert_eq!(view.keys::<JobOwnerKey>().unwrap(), [JobOwnerKey::new(&id(4))]);
        shutdown.begin();
    }
}

fn package_key(name: &str) -> PackageKey {
    PackageKey::new(&PackageId::new(name, "1").unwrap())
}

/// Returns a write of a package without a notice.
fn package(name: &str, target: &str, state: &str) -> Op {
    let record = json!({
        "v": 1, "op": "op", "state": state, "origin": "icp", "coordinator": { "node": "c", "incarnation": 1 }, "epoch": 1,
        "bytes": 0, "files": 0, "policy": "all", "targets": [target], "created_at_ms": 0,
    });
    Op::put(package_key(name).encode(), record.to_string())
}

fn packages_in(view: &View) -> Vec<String> {
    view.all::<PackageKey>().unwrap().into_iter().map(|(key, _)| key.package.name).collect()
}

async fn until(views: &mut watch::Receiver<View>, limit: Duration, is_expected: impl FnMut(&View) -> bool) {
    tokio::time::timeout(limit, views.wait_for(is_expected)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_view_has_exactly_the_packages_of_this_node_and_misses_no_removal() {
    let (kv, shutdown) = (MemKv::new(), Shutdown::new());
    // Node `a` is the target of one package, has fetched another, and runs a job that uses `p`.
    let copy = Op::put(CopyKey::new(&package_key("fetched").package, &"a".into()).encode(), "{}");
    write(&kv, vec![package("target", "a", "READY"), package("fetched", "b", "READY"), copy]);
    write(&kv, vec![package("p", "b", "READY"), job(1, "a", "RUNNING"), entry(1, "a")]);
    // Add more packages of other nodes than fit in one page of a read.
    write(&kv, (0..100).map(|number| package(&format!("foreign{number}"), "b", "READY")).collect());
    let (mut views, rereads) = start(Arc::new(kv.clone()), "a", Readiness::new(), &shutdown);
    let view = view_after(&kv, &mut views, Vec::new()).await;
    assert_eq!(packages_in(&view), ["fetched", "p", "target"]);
    assert!(view.get(&package_key("foreign0")).is_err(), "an uncached package must not appear to be removed");

    // An explicit read adds a package to the cache.
    rereads.read(&package_key("foreign0").package).await;
    assert_eq!(packages_in(&views.borrow()), ["fetched", "foreign0", "p", "target"]);

    // The periodic recheck finds a removal that had no notice, and drops the packages that are no longer needed.
    write(&kv, vec![package("fetched", "b", "PURGING"), job(1, "a", "FINISHED")]);
    let is_purging =
        |view: &View| view.get(&package_key("fetched")).unwrap().unwrap().state == PackageState::Purging;
    until(&mut views, IDLE_RECHECK_EVERY * 2, is_purging).await;
    until(&mut views, Duration::from_secs(90), |view| packages_in(view) == ["fetched", "target"]).await;
    shutdown.begin();
}
