//! Tests the calls between dispatchers and nodes under each `tls.mode` and in a secured cluster.

use std::fs;

use axum::Router;
use axum::response::Redirect;
use axum::routing::get;
use dispatcher::Dispatcher;
use meta_client::Kv as _;
use meta_types::PutRequest;
use process_kit::security::{SecurityOptions, TlsMode};
use reqwest::multipart::{Form, Part};
use serde_json::{Value, json};
use tls_kit::{ClientAuth, Role};

use super::{Site, assert_response, send};

const CONTENT: &str = "the content of a file";

async fn get_json(client: &reqwest::Client, url: String) -> Value {
    client.get(url).send().await.unwrap().error_for_status().unwrap().json().await.unwrap()
}

/// Deploys a package through the dispatcher at `base`, and checks that each of `nodes` has stored it.
async fn deploy(site: &Site, client: &reqwest::Client, base: &str, nodes: &[&str]) {
    let form = Form::new().part("file", Part::text(CONTENT).file_name("a.txt"));
    assert_response(send(client.put(format!("{base}/icp/lib/1.0.0")).multipart(form)).await, 200, "READY");
    for node in nodes {
        let copy = site.dir.path().join(node).join("icp/lib/1.0.0/a.txt");
        assert_eq!(fs::read_to_string(copy).unwrap(), CONTENT, "{node}");
    }
}

/// Starts a dispatcher that hosts no node.
async fn dispatcher_without_node(site: &Site, name: &str, security: SecurityOptions) -> Dispatcher {
    let (mut options, host) = site.config(name, security);
    options.single_enable = true;
    site.start((options, host)).await
}

#[tokio::test]
async fn a_package_replicates_between_secured_nodes() {
    let site = Site::new();
    let client = site.client(Role::Admin);
    let dispatcher = site.secured("d1", Role::Dispatcher);
    let base = format!("https://{}", dispatcher_without_node(&site, "d1", dispatcher).await.rest_address);
    site.node("n1", site.secured("n1", Role::Node)).await;
    site.dispatcher("d2", site.secured("d2", Role::Dispatcher)).await;
    deploy(&site, &client, &base, &["n1", "d2"]).await;
    // The same content again makes the coordinator verify the other node's copy.
    deploy(&site, &client, &base, &["n1", "d2"]).await;
    let file = format!("{base}/icp/lib/1.0.0/files/{}", blake3::hash(CONTENT.as_bytes()));
    assert_response(send(client.get(file)).await, 200, CONTENT);
    assert_eq!(get_json(&client, format!("{base}/reconcilers")).await["unreachable"], json!([]));
    assert_eq!(get_json(&client, format!("{base}/jars")).await["address"], base);
    let nodes = get_json(&client, format!("{base}/nodes")).await;
    let (own, hosting) = (&nodes["nodes"][0], &nodes["nodes"][1]);
    assert_eq!((&own["rest-url"], &own["rest-address"]), (&json!(base), &json!(base["https://".len()..])));
    assert!(hosting["rest-url"].as_str().unwrap().starts_with("https://"), "{nodes}");
    site.stop().await;
}

#[tokio::test]
async fn processes_in_adjacent_tls_modes_work_together() {
    let (allow, prefer) = (Some(TlsMode::Allow), Some(TlsMode::Prefer));
    for modes in [[None, allow], [allow, prefer], [prefer, Some(TlsMode::Require)]] {
        let site = Site::new();
        let mut bases = Vec::new();
        let client = site.pki.http_client(None);
        for (name, mode) in ["d1", "d2"].into_iter().zip(modes) {
            let security =
                mode.map(|mode| SecurityOptions { mode, ..site.encrypted(site.pki.issue(name, None)) });
            let scheme = if mode.is_none() || mode == allow { "http" } else { "https" };
            let address = site.dispatcher(name, security.unwrap_or_default()).await.rest_address;
            bases.push(format!("{scheme}://{address}"));
        }
        for (index, base) in bases.iter().enumerate() {
            deploy(&site, &client, base, &["d1", "d2"]).await;
            assert_eq!(get_json(&client, format!("{base}/nodes")).await["nodes"][index]["rest-url"], *base);
            assert_eq!(get_json(&client, format!("{base}/reconcilers")).await["unreachable"], json!([]));
        }
        site.stop().await;
    }
}

#[tokio::test]
async fn a_caller_without_tls_reports_that_a_node_requires_it() {
    let site = Site::new();
    let address = dispatcher_without_node(&site, "d1", SecurityOptions::default()).await.rest_address;
    site.node("n1", site.secured("n1", Role::Node)).await;
    let request = site.pki.http_client(None).get(format!("http://{address}/reconcilers"));
    assert_response(send(request).await, 200, "it requires TLS; set tls.cert-file");
    site.stop().await;
}

#[tokio::test]
async fn a_caller_rejects_a_server_of_another_role_and_follows_no_redirect() {
    let site = Site::new();
    let address =
        dispatcher_without_node(&site, "d1", site.secured("d1", Role::Dispatcher)).await.rest_address;
    let empty = get(|| async { r#"{"reconcilers": []}"# });
    let app = Router::new().route("/moved", empty).fallback(|| async { Redirect::temporary("/moved") });
    for (role, expected) in [(Role::Submitter, "has the role submitter"), (Role::Node, "307")] {
        let options = site.pki.options(Some(&site.pki.issue("mock", Some(role))));
        let url = site.mock(options, ClientAuth::Required, app.clone()).await;
        let record =
            json!({ "v": 1, "roles": ["jobmaster"], "node_address": url["https://".len()..], "boot": "b" });
        let put =
            PutRequest { key: "/node/n1".into(), value: record.to_string().into(), ..PutRequest::default() };
        site.kv.put(put).await.unwrap();
        let request = site.client(Role::Admin).get(format!("https://{address}/reconcilers"));
        assert_response(send(request).await, 200, expected);
    }
    site.stop().await;
}
