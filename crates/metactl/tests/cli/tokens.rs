//! Tests `metactl token` against a store.

use records::tokens::Secret;

use crate::{
    exit,
    test_cluster::{TIMEOUT, TestCluster},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_created_listed_rotated_and_revoked() {
    let cluster = TestCluster::start().await;
    let printed = cluster.ok("token create alice --role submitter --ttl 1h").await;
    let first = Secret::parse(printed.strip_suffix('\n').unwrap()).expect("stdout has only the token");
    // A second token for the same user, as in a rotation, needs `--add`.
    cluster.exits("token create alice --role viewer", exit::CONFLICT, "--add").await;
    let second = cluster.json("token create alice --role viewer --add").await;

    // A user's tokens are listed oldest first.
    let listed = cluster.json("token list").await;
    assert_eq!(listed[0]["id"], serde_json::Value::from(first.key().id));
    assert_eq!(listed[0]["role"], "submitter");
    assert!(listed[0]["expiresAt"].is_string() && listed[1]["expiresAt"].is_null(), "{listed}");
    // Neither the list nor the stored records contain the token's secret.
    let shown = cluster.ok("token list").await + &cluster.ok("get /token/ --prefix").await;
    assert!(shown.contains("VALID") && !shown.contains(&first.expose()["mst_".len()..]), "{shown}");
    assert!(cluster.ok("whoami").await.starts_with("user: admin"));
    // The token records break no invariant.
    assert!(cluster.ok("doctor").await.contains("0 violations"));

    cluster.ok(&format!("token revoke alice --id {}", first.key().id)).await;
    assert_eq!(cluster.json("token revoke alice").await["revoked"], serde_json::json!([second["id"]]));
    cluster.exits("token revoke alice", exit::NOT_FOUND, "has no token").await;
    // A user may also have a certificate, so the command says how to revoke that, with or without a token.
    cluster.exits("token revoke bob", exit::NOT_FOUND, "metactl cluster cert revoke bob").await;
    cluster.ok("token create bob --role viewer").await;
    assert!(cluster.ok("token revoke bob").await.contains("metactl cluster cert revoke bob"));
    // The argument must be a name, and not the token itself.
    cluster.exits(&format!("token revoke {}", first.expose()), exit::USAGE, "not a token").await;
    cluster.exits("token create bob --role root", exit::USAGE, "viewer, submitter or admin").await;
    cluster.exits("token create bob --role admin --ttl 0", exit::USAGE, "above 0").await;

    // Without a dispatcher, `whoami` asks the store.
    cluster.shutdown.finish(TIMEOUT).await;
    assert_eq!(cluster.json("whoami").await["server"], format!("https://{}", cluster.replica.client_addr()));
    cluster.replica.shutdown().await;
}
