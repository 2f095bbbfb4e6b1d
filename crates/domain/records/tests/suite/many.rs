//! Tests that transactions stay within the store's limit on operations when a node has many jobs or a manifest has many
//! holders.

use kv_client::TypedKey;
use records::jobs;
use records::keys::{JobKey, JobOwnerKey, ManifestKey};
use records::packages::{collect_manifest, manifest_scope};
use records::record::Placed;
use records::{Class, Failure, Plan, Scope, TxnBuilder, View, commit, testing};

use crate::world::{World, admit_request, content, drive_request, job};

/// More than the maximum number of operations in a transaction.
const MANY: u32 = 150;

#[tokio::test]
async fn campaign_a_node_claims_as_many_jobs_as_it_has_slots() {
    let slots = testkit::campaign_size(10, MANY);
    let world = World::default();
    let node = world.node_with_slots("n1", slots);
    let dispatcher = world.dispatcher("d1");
    let program = world.package("p:1", &node, "x");
    let place = |number| {
        world.admit(&admit_request(&format!("t{number}"), job(number), &program, &dispatcher));
        world.must(|view| jobs::drive(view, &drive_request(&job(number))))
    };
    let (me, lease) = (&node.me, node.lease);
    for number in 1..=u128::from(slots) {
        let (id, placed) = (job(number), place(number));
        assert_eq!(placed, jobs::Driven::Placed(me.clone()));
        let claimed = commit(&world.kv, &Scope::claim(&id, &me.node).and_all::<JobOwnerKey>(), |view| {
            testing::claim(view, &id, me, lease)
        })
        .await;
        assert!(claimed.unwrap().wrote, "job {number}");
    }
    // The node rejects one more job, even if a dispatcher with a stale view places it there.
    let id = job(0);
    world.admit(&admit_request("t0", job(0), &program, &dispatcher));
    let driven = world.must(|view| jobs::drive(view, &drive_request(&id)));
    assert!(matches!(driven, jobs::Driven::Waiting(_)), "{driven:?}");
    let mut record = world.view().get(&JobKey::new(&id)).unwrap().unwrap().value;
    record.placed = Some(Placed {
        node: me.node.clone(),
        incarnation: me.incarnation,
        at_ms: 0,
        extra: Default::default(),
    });
    put(&world, &JobKey::new(&id), &record);
    let extra_claim = commit(&world.kv, &Scope::claim(&id, &me.node).and_all::<JobOwnerKey>(), |view| {
        testing::claim(view, &id, me, lease)
    })
    .await;
    assert!(matches!(extra_claim, Err(Failure::Rejected(rejection)) if rejection.class == Class::NotYet));
}

#[tokio::test]
async fn a_manifest_with_many_stale_holders_is_collected_in_batches() {
    let world = World::default();
    let (digest, mut manifest) = content("x");
    manifest.holders = (0..2 * MANY).map(|number| format!("gone:{number}")).collect();
    let key = ManifestKey { digest };
    put(&world, &key, &manifest);
    // Each round removes a batch of holders, and the last one deletes the manifest.
    for round in 1.. {
        let view = View::load(&world.kv, Scope::default().and_manifest(&key.digest)).await.unwrap();
        if view.get(&key).unwrap().is_none() {
            return;
        }
        assert!(round < 10, "the collection makes no progress");
        let scope = manifest_scope(&view, &key.digest).unwrap();
        commit(&world.kv, &scope, |view| collect_manifest(view, &key.digest)).await.unwrap();
    }
}

/// Writes a record directly, bypassing the planners and the invariant checks.
fn put<K: TypedKey>(world: &World, key: &K, record: &K::Value) {
    let plan: Plan<()> = TxnBuilder::new().put(key, record).returning(());
    world.kv.apply_txn(plan.txn()).unwrap();
}
