//! Checks that the `etcd-client` crate works against the cluster at `$ENDPOINTS`: put, get, transaction, lease, watch
//! and compaction. During the watch, the shell command in `$KILL_LEADER` kills the leader.

use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, Error, EventType, GetOptions, PutOptions, Txn, TxnOp, WatchOptions,
};

type TestResult = Result<(), Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> TestResult {
    let endpoints = std::env::var("ENDPOINTS")?;
    let options = ConnectOptions::new().with_timeout(Duration::from_secs(5)).with_connect_timeout(Duration::from_secs(2));
    let mut client = Client::connect(endpoints.split(',').collect::<Vec<_>>(), Some(options)).await?;

    client.put("rust/a", "1", None).await?;
    assert_eq!(client.get("rust/a", None).await?.kvs()[0].value(), b"1");
    let txn = Txn::new()
        .when([Compare::version("rust/a", CompareOp::Greater, 0)])
        .and_then([TxnOp::put("rust/b", "2", None)])
        .or_else([TxnOp::put("rust/b", "3", None)]);
    assert!(client.txn(txn).await?.succeeded());

    let lease = client.lease_grant(60, None).await?.id();
    client.put("rust/l", "x", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keeper, mut renewed) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewed.message().await?.map(|response| response.ttl()), Some(60));

    watch_across_leader_kill(&mut client).await?;

    with_retries(async || client.clone().lease_revoke(lease).await).await?;
    let leased_keys = with_retries(async || client.clone().get("rust/l", None).await).await?;
    assert_eq!(leased_keys.count(), 0);
    let revision_now = leased_keys.header().map_or(0, |header| header.revision());
    with_retries(async || match client.clone().compact(revision_now, None).await {
        // An earlier attempt was applied, but its response was lost.
        Err(error) if is_compacted(&error) => Ok(()),
        result => result.map(drop),
    })
    .await?;
    let is_rejected = with_retries(async || {
        match client.clone().get("rust/a", Some(GetOptions::new().with_revision(revision_now - 1))).await {
            Err(error) if is_compacted(&error) => Ok(true),
            read => read.map(|_| false),
        }
    });
    assert!(is_rejected.await?, "a compacted revision was read");
    Ok(())
}

/// `etcd-client` does not resume a watch after its server dies, so this function resumes after the last revision seen.
async fn watch_across_leader_kill(client: &mut Client) -> TestResult {
    let mut resume_at = client.get("rust/a", None).await?.header().map_or(0, |header| header.revision()) + 1;
    client.put("rust/w1", "1", None).await?;
    let mut seen = Vec::new();
    let mut killed = false; // The first event triggers the kill and a second put, whose event must also arrive.
    while seen.len() < 2 {
        let from = WatchOptions::new().with_prefix().with_start_revision(resume_at);
        let Ok((_watcher, mut watch)) = client.watch("rust/w", Some(from)).await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        while let Ok(Some(response)) = watch.message().await {
            for event in response.events() {
                assert_eq!(event.event_type(), EventType::Put);
                let kv = event.kv().expect("an event has a key");
                resume_at = kv.mod_revision() + 1;
                seen.push(kv.value_str()?.to_owned());
            }
            if seen.len() == 1 && !killed {
                killed = true;
                let kill = std::env::var("KILL_LEADER")?;
                assert!(tokio::process::Command::new("sh").args(["-c", &kill]).output().await?.status.success());
                with_retries(async || client.clone().put("rust/w2", "2", None).await).await?;
            }
            if seen.len() == 2 {
                break;
            }
        }
    }
    assert_eq!(seen, ["1", "2"]);
    Ok(())
}

fn is_compacted(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message().contains("has been compacted"))
}

/// Retries a failed call. `etcd-client` sends some calls to the dead replica, and does not retry them itself.
async fn with_retries<T>(call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    for _ in 0..20 {
        if let Ok(response) = call().await {
            return Ok(response);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    call().await
}
