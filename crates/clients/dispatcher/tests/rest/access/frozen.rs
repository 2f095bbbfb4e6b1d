//! Tests that the tokens, rules and memberships of a restored cluster grant nothing while it is frozen.

use kv_client::Kv as _;
use kv_types::{DeleteRangeRequest, KeyRange};
use records::frozen::unfreeze;
use records::record::UserRole;
use records::{Scope, commit};
use serde_json::json;
use testkit::eventually_async;
use tls_kit::Role;

use super::provider::CLIENT;
use super::secured::{ANONYMOUS, assert_ok, assert_response};
use super::sso::{exchange, start};
use crate::support::WAIT_TIMEOUT;

#[tokio::test]
async fn a_frozen_cluster_serves_only_admins_whose_credential_is_not_restored() {
    let (cluster, provider) = start().await;
    let rule = json!({ "issuer": provider.url, "audience": CLIENT, "claims": { "sub": "7" } });
    assert_ok(&cluster.send_json("admin", "PUT /sso/rules/ci", &rule).await);
    cluster.create_private_team("pay", &["carol=viewer"]).await;
    let with_certificate = async |name: &str, role: Role, line: &str| {
        cluster
            .send(cluster.request(ANONYMOUS, line).extension(cluster.peer_with(name, Some(role))), "")
            .await
    };
    let until_status = async |status: u16| {
        eventually_async(WAIT_TIMEOUT, "the token and the member's certificate get the status", || async {
            let member = with_certificate("carol", Role::Viewer, "GET /teams").await;
            let found = [cluster.call("admin", "GET /teams").await.status, member.status];
            if found == [status; 2] { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    };
    until_status(200).await;

    // What a restore does to a dispatcher that has outlived the old cluster.
    cluster.put("/cluster-frozen/1f", &json!({ "v": 1, "since_ms": 0, "snapshot_revision": 1 })).await;
    let registrations = DeleteRangeRequest { range: KeyRange::prefix("/node/"), prev_kv: true };
    for registration in cluster.kv.delete_range(registrations).await.unwrap().value.prev_kvs {
        cluster.kv.lease_revoke(registration.lease).await.unwrap();
    }
    until_status(503).await;
    assert_response(&cluster.call("admin", "GET /teams").await, 503, "--keep-tokens or --revoke-tokens");
    assert_response(&exchange(&cluster, "ci", "any").await, 503, "frozen");
    assert_ok(&with_certificate("prometheus", Role::Viewer, "GET /metrics").await);
    assert_ok(&with_certificate("ops", Role::Admin, "GET /teams").await);
    assert_ok(&cluster.call(&cluster.create_token("new", UserRole::Admin, None).await, "GET /teams").await);

    commit(&cluster.kv, &Scope::registration(), unfreeze).await.unwrap();
    until_status(200).await;
    cluster.stop().await;
}
