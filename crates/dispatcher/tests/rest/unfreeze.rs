//! A cluster that was restored from a snapshot: whoever waits for `metactl cluster unfreeze` grants nothing meanwhile,
//! looks seldom, and goes on at once after it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cluster_member::session::until_free;
use dispatcher::{Dispatcher, DispatcherOptions};
use jobmaster::HostConfig;
use meta_client::{Kv as _, MemKv, TypedKey as _};
use meta_types::PutRequest;
use process_kit::Shutdown;
use records::frozen::unfreeze;
use records::keys::FrozenKey;
use records::record::Node;
use records::{Scope, carry_out};

use crate::support::PATIENCE;

/// How long the operator looks at it: as long as several tries took once.
const FROZEN_FOR: Duration = Duration::from_secs(2);
/// "At once" on a busy machine; without a word from the watch it would take ten seconds.
const AT_ONCE: Duration = Duration::from_secs(5);

async fn frozen() -> Arc<MemKv> {
    let kv = Arc::new(MemKv::new());
    let key = FrozenKey::new(&"1f".to_owned()).encode().into();
    let value = r#"{"v":1,"since_ms":0,"snapshot_revision":1}"#.into();
    kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    kv
}

#[tokio::test]
async fn who_waits_in_a_frozen_cluster_grants_nothing_and_registers_at_once_when_it_may() {
    let (kv, shutdown, dir) = (frozen().await, Shutdown::new(), tempfile::tempdir().unwrap());
    let before = kv.grant(PATIENCE).id;
    let mut dispatchers = Vec::new();
    // The one registers as a dispatcher only, the other as a node does.
    for (name, single_enable) in [("d1", true), ("d2", false)] {
        let options = DispatcherOptions {
            node_name: name.to_owned(),
            listen_rest: testkit::own_port(),
            web_tmpdir: dir.path().join(name),
            single_enable,
            ..DispatcherOptions::default()
        };
        let host = HostConfig {
            work_dir: dir.path().join(name).join("work"),
            listen_node: Some(testkit::own_port()),
            ..HostConfig::default()
        };
        dispatchers.push(Dispatcher::start(kv.clone(), options, host, shutdown.clone()).await.unwrap());
    }
    let mut sessions: Vec<_> = dispatchers.iter().map(|dispatcher| dispatcher.session.clone()).collect();
    // The length of the wait, not a wait for something.
    tokio::time::sleep(FROZEN_FOR).await;
    assert!(sessions.iter().all(|session| session.borrow().is_none()), "somebody registered");
    // The store in memory numbers its leases.
    assert_eq!(kv.grant(PATIENCE).id, before + 1, "leases were granted for nothing");
    carry_out(&*kv, &Scope::registration(), unfreeze).await.unwrap();
    for session in &mut sessions {
        let registered = tokio::time::timeout(AT_ONCE, session.wait_for(Option::is_some)).await;
        assert!(registered.is_ok_and(|session| session.is_ok()), "not registered in {AT_ONCE:?}");
    }
    shutdown.finish(PATIENCE).await;
}

#[tokio::test(start_paused = true)]
async fn a_frozen_cluster_is_looked_at_seldom_and_its_end_is_seen_at_once() {
    let (kv, looks, node) = (frozen().await, AtomicU32::new(0), node());
    let waits = until_free(&*kv, "n", &node, |why| {
        assert!(why.contains("metactl cluster unfreeze"), "{why}");
        looks.fetch_add(1, Ordering::Relaxed);
    });
    let mut waits = std::pin::pin!(waits);
    assert!(tokio::time::timeout(Duration::from_secs(60), &mut waits).await.is_err(), "it is frozen");
    let looks = looks.load(Ordering::Relaxed);
    assert!((1..=7).contains(&looks), "{looks} looks in a minute");
    carry_out(&*kv, &Scope::registration(), unfreeze).await.unwrap();
    tokio::time::timeout(Duration::from_millis(100), waits).await.expect("seen at once").unwrap();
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
        extra: Default::default(),
    }
}
