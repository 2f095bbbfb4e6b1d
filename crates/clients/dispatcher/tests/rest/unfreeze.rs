//! Tests a cluster that is frozen after a restore from a snapshot. A process that waits for `metactl cluster unfreeze`
//! must take no leases, poll rarely, and register immediately after the unfreeze.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use client_runtime::session::Registration;
use dispatcher::DispatcherOptions;
use jobmaster::NodeConfig;
use kv_client::{Kv as _, MemKv, TypedKey as _};
use kv_types::PutRequest;
use records::frozen::unfreeze;
use records::keys::FrozenKey;
use records::record::Node;
use records::{Scope, commit};
use server_runtime::Shutdown;

use crate::support::{WAIT_TIMEOUT, disable_node};

/// How long the cluster stays frozen. A process that retried its registration would make several attempts in this time.
const FROZEN_FOR: Duration = Duration::from_secs(2);
/// The time allowed for registration on a busy machine. Without the watch event, it would take ten seconds.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a store with the marker that a restore leaves.
async fn frozen() -> Arc<MemKv> {
    let kv = Arc::new(MemKv::new());
    let key = FrozenKey::new(&"1f".to_owned()).encode().into();
    let value = r#"{"v":1,"since_ms":0,"snapshot_revision":1}"#.into();
    kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    kv
}

#[tokio::test]
async fn a_dispatcher_takes_no_lease_while_frozen_and_registers_right_after_the_unfreeze() {
    let kv = frozen().await;
    let shutdown = Shutdown::new();
    let dir = tempfile::tempdir().unwrap();
    let lease_before = kv.grant(WAIT_TIMEOUT).id;
    let mut dispatchers = Vec::new();
    for (name, runs_node) in [("d1", false), ("d2", true)] {
        let mut options = DispatcherOptions {
            node_name: name.to_owned(),
            listen_rest: testkit::own_port(),
            web_tmpdir: dir.path().join(name),
            ..DispatcherOptions::default()
        };
        if !runs_node {
            disable_node(&mut options);
        }
        let config = NodeConfig {
            work_dir: dir.path().join(name).join("work"),
            listen_node: Some(testkit::own_port()),
            ..NodeConfig::default()
        };
        dispatchers.push(hosting::start(kv.clone(), options, config, None, shutdown.clone()).await.unwrap());
    }
    let mut sessions: Vec<_> = dispatchers.iter().map(|dispatcher| dispatcher.session.clone()).collect();
    // A fixed sleep, because the test checks that nothing happens in this time.
    tokio::time::sleep(FROZEN_FOR).await;
    assert!(
        sessions.iter().all(|session| session.borrow().is_none()),
        "a dispatcher registered while frozen"
    );
    // The in-memory store numbers its leases consecutively, so a gap would reveal a grant.
    assert_eq!(kv.grant(WAIT_TIMEOUT).id, lease_before + 1, "a lease was granted while frozen");
    commit(&*kv, &Scope::registration(), unfreeze).await.unwrap();
    for session in &mut sessions {
        let registered = tokio::time::timeout(REGISTRATION_TIMEOUT, session.wait_for(Option::is_some)).await;
        assert!(
            registered.is_ok_and(|session| session.is_ok()),
            "not registered in {REGISTRATION_TIMEOUT:?}"
        );
    }
    shutdown.finish(WAIT_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn a_frozen_cluster_is_polled_rarely_and_the_unfreeze_is_seen_immediately() {
    let kv = frozen().await;
    let polls = AtomicU32::new(0);
    let node = node();
    let registration = Registration::new(&*kv, "n", &node, Duration::from_secs(15));
    // The second closure gets the reason for each rejection.
    let waiting = registration.register(
        || (),
        |why| {
            assert!(why.contains("metactl cluster unfreeze"), "{why}");
            polls.fetch_add(1, Ordering::Relaxed);
        },
    );
    let mut waiting = std::pin::pin!(waiting);
    assert!(
        tokio::time::timeout(Duration::from_secs(60), &mut waiting).await.is_err(),
        "the wait must last while the cluster is frozen"
    );
    let polls = polls.load(Ordering::Relaxed);
    // One poll at the start, and one every ten seconds.
    assert!((1..=7).contains(&polls), "{polls} polls in a minute");
    commit(&*kv, &Scope::registration(), unfreeze).await.unwrap();
    tokio::time::timeout(Duration::from_millis(100), waiting).await.expect("the watch reports the unfreeze");
}

fn node() -> Node {
    Node {
        roles: Vec::new(),
        rest_address: None,
        node_address: None,
        slots: 1,
        version: String::new(),
        java: None,
        single_enable: None,
        boot: "b".to_owned(),
        work_dir: None,
        started_at_ms: 0,
        flink: None,
        flink_home: None,
        stopping: false,
        ..Default::default()
    }
}
