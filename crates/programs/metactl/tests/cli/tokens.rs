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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_token_gets_what_a_former_user_has_left_only_on_request() {
    let cluster = TestCluster::start().await;
    // A membership may be granted in advance, and a rotation needs no further flag.
    cluster.ok("team create pay").await;
    cluster.ok("team add pay lee --role viewer").await;
    cluster.ok("token create lee --role viewer").await;
    cluster.ok("token create lee --role viewer --add").await;
    cluster.ok("token revoke lee").await;
    for command in ["token create lee --role viewer", "token create lee --role viewer --add"] {
        cluster.exits(command, exit::CONFLICT, "has a role in team pay").await;
    }
    assert_eq!(cluster.json("token list").await, serde_json::json!([]));
    cluster.ok("token create lee --role viewer --inherit").await;

    // An object counts even if no record says that its owner had a credential.
    let secret = r#"{"v":1,"value":{"key_id":"","ciphertext":""},"updated_at_ms":0,"created_by":"ada"}"#;
    cluster.ok(&format!("put /run-secret/db {secret}")).await;
    cluster.exits("token create ada --role submitter", exit::CONFLICT, "owns secret db").await;

    // An expired token is no credential. A name that has left nothing is free.
    cluster.ok("token create kim --role viewer --ttl 1ms").await;
    cluster.ok("token create kim --role viewer --ttl 1ms").await;
    cluster.ok("team add pay kim --role viewer").await;
    cluster.exits("token create kim --role viewer", exit::CONFLICT, "--inherit").await;
    cluster.shutdown.finish(TIMEOUT).await;
    cluster.replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfreeze_needs_a_decision_about_the_restored_tokens_and_rights() {
    let cluster = TestCluster::start().await;
    let freeze = r#"put /cluster-frozen/1f {"v":1,"since_ms":0,"snapshot_revision":1}"#;
    let holders = async || {
        let listed = cluster.json("token list").await;
        Vec::from_iter(
            listed.as_array().unwrap().iter().map(|token| token["name"].as_str().unwrap().to_owned()),
        )
    };
    cluster.ok("token create old --role admin").await;
    cluster.ok(freeze).await;
    cluster.exits("cluster unfreeze --keep-rights", exit::CONFLICT, "--revoke-tokens").await;
    cluster.exits("cluster unfreeze --keep-tokens", exit::OK, "is unfrozen").await;
    assert_eq!(holders().await, ["old"]);

    cluster.ok("team create pay --private").await;
    cluster.ok("team add pay lee --role viewer").await;
    cluster.ok(freeze).await;
    cluster.ok("token create new --role admin").await;
    cluster.exits("cluster unfreeze --revoke-tokens", exit::CONFLICT, "--keep-rights").await;
    assert_eq!(holders().await, ["new", "old"], "a rejected command must change nothing");
    cluster.exits("cluster unfreeze --revoke-tokens --keep-rights", exit::OK, "revoked 1 tokens").await;
    assert_eq!(holders().await, ["new"]);
    assert_eq!(cluster.json("cluster unfreeze --dry-run").await["frozen"], false);
    cluster.shutdown.finish(TIMEOUT).await;
    cluster.replica.shutdown().await;
}
