//! Tests the calls between dispatchers and nodes under each `tls.mode` and in a secured cluster.

use std::fs;

use axum::Router;
use axum::response::Redirect;
use axum::routing::get;
use dispatcher::Dispatcher;
use kv_client::Kv as _;
use kv_types::PutRequest;
use reqwest::multipart::{Form, Part};
use serde_json::{Value, json};
use server_runtime::security::{SecurityOptions, TlsMode};
use tls_kit::{ClientAuth, Role};

use super::{TlsCluster, assert_response, send};
use crate::support::disable_node;

const CONTENT: &str = "the content of a file";

async fn get_json(client: &reqwest::Client, url: String) -> Value {
    client.get(url).send().await.unwrap().error_for_status().unwrap().json().await.unwrap()
}

/// Deploys a package through the dispatcher at `base`, and checks that each of `nodes` has stored it.
async fn deploy(cluster: &TlsCluster, client: &reqwest::Client, base: &str, nodes: &[&str]) {
    let form = Form::new().part("file", Part::text(CONTENT).file_name("a.txt"));
    assert_response(send(client.put(format!("{base}/icp/lib/1.0.0")).multipart(form)).await, 200, "READY");
    for node in nodes {
        let copy = cluster.dir.path().join(node).join("icp/lib/1.0.0/a.txt");
        assert_eq!(fs::read_to_string(copy).unwrap(), CONTENT, "{node}");
    }
}

/// Starts a dispatcher that hosts no node.
async fn dispatcher_without_node(cluster: &TlsCluster, name: &str, security: SecurityOptions) -> Dispatcher {
    let (mut options, config) = cluster.config(name, security);
    disable_node(&mut options);
    cluster.start((options, config)).await
}

#[tokio::test]
async fn a_package_replicates_between_secured_nodes() {
    let cluster = TlsCluster::new();
    let client = cluster.client(Role::Admin);
    let security = cluster.secured("d1", Role::Dispatcher);
    let base = format!("https://{}", dispatcher_without_node(&cluster, "d1", security).await.rest_address);
    cluster.node("n1", cluster.secured("n1", Role::Node)).await;
    cluster.dispatcher("d2", cluster.secured("d2", Role::Dispatcher)).await;
    deploy(&cluster, &client, &base, &["n1", "d2"]).await;
    // When the same content is deployed again, the node that coordinates the upload verifies the other node's copy.
    deploy(&cluster, &client, &base, &["n1", "d2"]).await;
    let file = format!("{base}/icp/lib/1.0.0/files/{}", blake3::hash(CONTENT.as_bytes()));
    assert_response(send(client.get(file)).await, 200, CONTENT);
    assert_eq!(get_json(&client, format!("{base}/reconcilers")).await["unreachable"], json!([]));
    assert_eq!(get_json(&client, format!("{base}/jars")).await["address"], base);
    let nodes = get_json(&client, format!("{base}/nodes")).await;
    let (d1, d2) = (&nodes["nodes"][0], &nodes["nodes"][1]);
    assert_eq!(d1["rest-url"], base);
    assert_eq!(d1["rest-address"], base.strip_prefix("https://").unwrap());
    assert!(d2["rest-url"].as_str().unwrap().starts_with("https://"), "{nodes}");
    cluster.stop().await;
}

/// A rolling change to TLS goes through `allow`, `prefer` and `require`, so two consecutive modes run at the same time.
#[tokio::test]
async fn processes_in_adjacent_tls_modes_work_together() {
    let without_tls = None;
    let [allow, prefer, require] = [TlsMode::Allow, TlsMode::Prefer, TlsMode::Require].map(Some);
    for modes in [[without_tls, allow], [allow, prefer], [prefer, require]] {
        let cluster = TlsCluster::new();
        let mut bases = Vec::new();
        let client = cluster.pki.http_client(None);
        for (name, mode) in ["d1", "d2"].into_iter().zip(modes) {
            let security =
                mode.map(|mode| SecurityOptions { mode, ..cluster.encrypted(cluster.pki.issue(name, None)) });
            let scheme = if mode == without_tls || mode == allow { "http" } else { "https" };
            let address = cluster.dispatcher(name, security.unwrap_or_default()).await.rest_address;
            bases.push(format!("{scheme}://{address}"));
        }
        for (index, base) in bases.iter().enumerate() {
            deploy(&cluster, &client, base, &["d1", "d2"]).await;
            assert_eq!(get_json(&client, format!("{base}/nodes")).await["nodes"][index]["rest-url"], *base);
            assert_eq!(get_json(&client, format!("{base}/reconcilers")).await["unreachable"], json!([]));
        }
        cluster.stop().await;
    }
}

#[tokio::test]
async fn a_caller_without_tls_reports_that_a_node_requires_it() {
    let cluster = TlsCluster::new();
    let address = dispatcher_without_node(&cluster, "d1", SecurityOptions::default()).await.rest_address;
    cluster.node("n1", cluster.secured("n1", Role::Node)).await;
    let request = cluster.pki.http_client(None).get(format!("http://{address}/reconcilers"));
    // The dispatcher calls every node for `/reconcilers`. It returns 200, and reports a failed call in the body.
    assert_response(send(request).await, 200, "it requires TLS; set tls.cert-file");
    cluster.stop().await;
}

#[tokio::test]
async fn a_caller_rejects_a_server_of_another_role_and_follows_no_redirect() {
    let cluster = TlsCluster::new();
    let address =
        dispatcher_without_node(&cluster, "d1", cluster.secured("d1", Role::Dispatcher)).await.rest_address;
    // The mock node redirects to a valid response, which the dispatcher would get if it followed the redirect.
    let empty = get(|| async { r#"{"reconcilers": []}"# });
    let app = Router::new().route("/moved", empty).fallback(|| async { Redirect::temporary("/moved") });
    for (role, call_error) in [(Role::Submitter, "has the role submitter"), (Role::Node, "307")] {
        let options = cluster.pki.options(Some(&cluster.pki.issue("mock", Some(role))));
        let url = cluster.mock(options, ClientAuth::Required, app.clone()).await;
        // Register the mock as the node n1.
        let record = json!({
            "v": 1, "roles": ["jobmaster"], "node_address": url["https://".len()..], "boot": "b",
        });
        let put =
            PutRequest { key: "/node/n1".into(), value: record.to_string().into(), ..PutRequest::default() };
        cluster.kv.put(put).await.unwrap();
        let request = cluster.client(Role::Admin).get(format!("https://{address}/reconcilers"));
        // The request succeeds. Its body reports why the dispatcher's call to the mock node failed.
        assert_response(send(request).await, 200, call_error);
    }
    cluster.stop().await;
}
