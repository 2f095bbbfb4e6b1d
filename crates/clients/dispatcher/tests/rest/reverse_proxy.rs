//! Tests a dispatcher behind a reverse proxy with a path prefix: the paths that it accepts and the URLs that it returns.

use std::sync::Arc;

use dispatcher::DispatcherOptions;
use jobmaster::NodeConfig;
use serde_json::json;

use crate::support::{Cluster, D1, D2, Slots};

async fn cluster_with(change: impl FnOnce(&mut DispatcherOptions)) -> Cluster {
    let mut cluster = Cluster::without_dispatchers();
    cluster.add_dispatcher_with(Arc::new(cluster.kv.clone()), change).await;
    cluster
}

#[tokio::test]
async fn routes_and_links_have_the_advertised_prefix() {
    let cluster = cluster_with(|options| options.advertise_rest = "http://127.0.0.1:1/a/b/".into()).await;
    assert!(cluster.record("/node/d1").contains(r#""rest_address":"127.0.0.1:1/a/b""#));
    cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    for trigger in ["T/1", "T2"] {
        let body = json!({ "triggerId": trigger, "jarId": jar }).to_string();
        assert_eq!(cluster.post(D1, "/a/b/v1/run-async", &body).await.status, 200);
    }
    let job = cluster.until_completed(D1, "T%2F1").await.json["run"]["jobid"].as_str().unwrap().to_owned();
    // A proxy may keep or remove the prefix, and may decode the slash in an id.
    for prefix in ["/a/b", ""] {
        let get = async |route: &str| cluster.get(D1, &format!("{prefix}{route}")).await;
        let status = get("/run-async/T/1").await.json;
        assert_eq!(status["run"]["output"]["stdout"], format!("/a/b/jobs/{job}/attempts/1/stdout"));
        let page = get("/run-async?limit=1").await;
        assert!(page.header("link").unwrap().starts_with("</a/b/run-async?"), "{page:?}");
        assert_eq!(get("/jars").await.json["address"], "http://127.0.0.1:1/a/b");
        assert_eq!(get("/openapi.json").await.json["servers"], json!([{ "url": "/a/b" }]));
        assert_eq!(get("/livez").await.status, 200);
    }
    // The bare prefix redirects to its directory. A prefix matches only whole path segments.
    let root = cluster.get(D1, "/a/b?x=1").await;
    assert_eq!((root.status, root.header("location")), (308, Some("/a/b/?x=1")));
    assert_eq!(cluster.get(D1, "/a/bjars").await.status, 404);
    cluster.stop().await;
}

#[tokio::test]
async fn forwarded_headers_apply_unless_a_public_url_is_set() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    let public = |options: &mut DispatcherOptions| options.public_url = "https://public.test/p".into();
    cluster.add_dispatcher_with(Arc::new(cluster.kv.clone()), public).await;
    let headers = [
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "a.test, b.test"),
        ("x-forwarded-prefix", "/m/"),
    ];
    for (dispatcher, path, address) in [
        (D1, "/jars", "https://a.test/m"),
        (D1, "/m/jars", "https://a.test/m"),
        (D2, "/p/jars", "https://public.test/p"),
    ] {
        assert_eq!(cluster.send(dispatcher, "GET", path, &headers, vec![]).await.json["address"], address);
    }
    // A prefix that is also a route is never removed.
    let jobs = cluster.send(D1, "GET", "/jobs/overview", &[("x-forwarded-prefix", "/jobs")], vec![]).await;
    assert_eq!(jobs.json, json!({ "jobs": [] }));
    assert!(cluster.get(D1, "/openapi.json").await.json["servers"].is_null());
    cluster.stop().await;
}

/// `/reconcilers` calls every other dispatcher. A load balancer could route the call for d2 to d1, so d1 must report d2
/// as unreachable, with advice on the configuration.
#[tokio::test]
async fn dispatchers_that_share_an_address_are_not_mistaken_for_each_other() {
    let shared = |options: &mut DispatcherOptions| options.advertise_rest = "127.0.0.1:1/lb".into();
    let mut cluster = cluster_with(shared).await;
    cluster.add_dispatcher_with(Arc::new(cluster.kv.clone()), shared).await;
    let unreachable = &cluster.get(D1, "/reconcilers").await.json["unreachable"];
    assert_eq!(unreachable[0]["node"], "d2", "{unreachable}");
    assert!(unreachable[0]["error"].as_str().unwrap().contains("web.public-url"));
    cluster.stop().await;
}

#[test]
fn an_invalid_url_is_rejected_with_its_config_key() {
    for (advertise, public, error) in [
        ("ftp://h/a", "", "advertise.rest: expected"),
        ("http://h/jobs", "", "advertise.rest: the prefix /jobs"),
        ("", "h:port", "web.public-url: expected"),
    ] {
        let options = DispatcherOptions {
            advertise_rest: advertise.into(),
            public_url: public.into(),
            ..Default::default()
        };
        let found = hosting::check(&options, &NodeConfig::default()).unwrap_err().to_string();
        assert!(found.starts_with(error), "{found}");
    }
}
