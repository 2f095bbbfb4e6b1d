//! Tests which records a node's watch cache holds, with and without the index.

use std::time::Duration;

use meta_client::MemKv;
use meta_types::{Op, Txn};
use records::keys::{JobAssignedKey, JobKey, JobOwnerKey};
use records::record::PackageRef;
use records::{JobId, UnitId};
use serde_json::json;

use super::*;

fn id(number: u128) -> JobId {
    JobId::from_random(number)
}

fn job(number: u128, node: &str, state: &str) -> Op {
    let program = PackageRef { unit: UnitId::new("p", "1").unwrap(), op: "op".into() };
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
        // A stale entry, and a damaged job that is kept here and has no entry.
        let damaged = Op::put(JobKey::new(&id(4)).encode(), "{");
        write(&kv, vec![job(3, "a", "FINISHED"), entry(3, "a"), damaged, owner(4, "a")]);
        let mut views = start(Arc::new(kv.clone()), "a", Readiness::new(), &shutdown);
        let view = view_after(&kv, &mut views, Vec::new()).await;
        assert_eq!(jobs_in(&view), [id(1), id(4)]);

        // No event announces a claim while the index is trusted.
        let view = view_after(&kv, &mut views, vec![owner(1, "a")]).await;
        assert_eq!(view.created_at(&JobOwnerKey::new(&id(1))).unwrap(), Some(view.revision()));

        // More than one transaction can read.
        for number in 10..60 {
            let entry = is_trusted.then(|| entry(number, "a"));
            write(&kv, [job(number, "a", "INITIALIZING")].into_iter().chain(entry).collect());
        }
        let view = view_after(&kv, &mut views, vec![job(5, "b", "RUNNING")]).await;
        assert_eq!(jobs_in(&view).len(), 52);

        let mut ends: Vec<Op> = (10..60).map(|number| job(number, "b", "RUNNING")).collect();
        ends.extend([job(1, "a", "FINISHED"), Op::delete(JobOwnerKey::new(&id(1)).encode())]);
        let view = view_after(&kv, &mut views, ends).await;
        assert_eq!(jobs_in(&view), [id(4)]);
        assert_eq!(view.keys::<JobOwnerKey>().unwrap(), [JobOwnerKey::new(&id(4))]);
        shutdown.begin();
    }
}
