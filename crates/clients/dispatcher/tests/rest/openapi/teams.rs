//! Tests that the responses of the team and login routes conform to the OpenAPI document. They need a secured cluster.

use std::collections::{BTreeSet, HashMap};

use serde_json::{Value, json};

use super::{Security, document, operation_ids, operations, schema};
use crate::access::provider::{CLIENT, Provider};
use crate::access::secured::{ANONYMOUS, SecuredCluster, assert_ok};

#[tokio::test]
async fn responses_are_as_described() {
    let cluster = SecuredCluster::start().await;
    let provider = Provider::start().await;
    let document = document();
    let mut called = BTreeSet::new();
    let mut call = async |user: &str, operation: &str, path: &str, body: Option<Value>| {
        let found = operations(&document)
            .into_iter()
            .find(|(_, _, definition)| definition["operationId"] == operation);
        let (_, method, described) = found.unwrap();
        let line = format!("{} {path}", method.to_uppercase());
        let response = match body {
            Some(body) => cluster.send_json(user, &line, &body).await,
            None => cluster.call(user, &line).await,
        };
        assert_ok(&response);
        let schema = &described["responses"]["200"]["content"]["application/json"]["schema"];
        assert_eq!(schema::conforms(&document, schema, &response.json), Ok(()), "{line}");
        called.insert(operation.to_owned());
        response.json
    };
    call("admin", "team_put", "/teams/pay?private=true", None).await;
    call("admin", "team_member_put", "/teams/pay/members/group:dev?role=submitter", None).await;
    call("admin", "team_member_put", "/teams/pay/members/ci?role=submitter", None).await;
    call("admin", "team_transfer", "/teams/pay/transfer?from=alice", None).await;
    call("admin", "team_list", "/teams", None).await;
    let settings = json!({ "issuer": provider.url, "client-id": CLIENT });
    call("admin", "sso_provider_put", "/sso/provider", Some(settings)).await;
    let rule = json!({ "issuer": provider.url, "audience": CLIENT, "claims": { "sub": "42" } });
    call("admin", "sso_rule_put", "/sso/rules/ci", Some(rule)).await;
    call("admin", "sso_show", "/sso", None).await;

    // Log in as a command-line client does. The test skips the browser: it sets the ID token that the provider returns,
    // and builds the query of the provider's redirect itself.
    let request = json!({ "redirect-uri": "http://127.0.0.1:1/callback" });
    let mut started = call(ANONYMOUS, "sso_start", "/sso/start", Some(request)).await;
    let url = reqwest::Url::parse(started["url"].as_str().unwrap()).unwrap();
    let query: HashMap<_, _> = url.query_pairs().collect();
    provider.published.lock().id_token = provider.token(&json!({ "nonce": query["nonce"] }));
    started["proof"]["response"] = json!(format!("code=c&state={}&iss={}", query["state"], provider.url));
    let finished = call(ANONYMOUS, "sso_finish", "/sso/finish", Some(started["proof"].take())).await;
    // Log in as a CI pipeline does. The provider's tokens have the subject 42, which the rule above maps to `ci`.
    let exchange = json!({ "user": "ci", "token": provider.token(&json!({})) });
    call(ANONYMOUS, "sso_exchange", "/sso/exchange", Some(exchange)).await;
    call("admin", "sso_session_list", "/sso/sessions", None).await;

    // The session's token takes the place of a user name here.
    call(finished["session"]["token"].as_str().unwrap(), "sso_logout", "/sso/logout", None).await;
    call("admin", "sso_person_link", "/sso/people/alice", None).await;
    call("admin", "sso_people_list", "/sso/people", None).await;
    call("admin", "sso_person_forget", "/sso/people/alice", None).await;
    call("admin", "sso_session_revoke", "/sso/sessions/ci", None).await;
    call("admin", "sso_rule_delete", "/sso/rules/ci", None).await;
    call("admin", "sso_provider_delete", "/sso/provider", None).await;
    call("admin", "team_member_delete", "/teams/pay/members/ci", None).await;
    call("admin", "team_delete", "/teams/pay", None).await;
    assert_eq!(called, operation_ids(&document, Security::Enabled));
    cluster.stop().await;
}
