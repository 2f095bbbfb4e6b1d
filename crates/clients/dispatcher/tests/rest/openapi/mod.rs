//! Tests the OpenAPI document: it is valid OpenAPI 3.1, it describes exactly the dispatcher's own routes, and real
//! responses conform to it.

mod generators;
mod parameters;
mod responses;
mod schema;
mod teams;

use std::collections::BTreeSet;

use serde_json::Value;

use crate::support::{Cluster, D1};

const METHODS: [&str; 5] = ["get", "put", "post", "delete", "patch"];

fn document() -> Value {
    serde_json::from_str(&dispatcher::openapi_json()).unwrap()
}

/// Returns the path, method and definition of every operation.
fn operations(document: &Value) -> Vec<(&str, &str, &Value)> {
    let paths = document["paths"].as_object().unwrap().iter();
    paths
        .flat_map(|(path, item)| {
            item.as_object()
                .unwrap()
                .iter()
                .map(move |(method, operation)| (path.as_str(), method.as_str(), operation))
        })
        .collect()
}

/// The kind of cluster on which an operation is tested.
#[derive(PartialEq)]
enum Security {
    Enabled,
    Disabled,
}

/// Returns the ids of the operations for this kind of cluster. Only logins and teams need security.
fn operation_ids(document: &Value, security: Security) -> BTreeSet<String> {
    operations(document)
        .iter()
        .filter(|(_, _, operation)| {
            let tag = &operation["tags"][0];
            let needed = if tag == "sso" || tag == "teams" { Security::Enabled } else { Security::Disabled };
            needed == security
        })
        .map(|(_, _, operation)| operation["operationId"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn the_committed_document_matches_the_code() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/openapi.json");
    let committed = std::fs::read_to_string(file).unwrap_or_default();
    assert!(committed == dispatcher::openapi_json(), "docs/openapi.json is stale: run cargo xtask conf");
}

/// Checks the rules of OpenAPI 3.1 for the features that the document uses.
#[test]
fn the_document_is_valid_openapi() {
    let document = document();
    assert!(document["openapi"].as_str().unwrap().starts_with("3.1."));
    for field in ["title", "version"] {
        assert!(document["info"][field].as_str().is_some_and(|text| !text.is_empty()), "info.{field}");
    }
    let mut ids = BTreeSet::new();
    let mut tags = BTreeSet::new();
    for (path, method, operation) in operations(&document) {
        let at = format!("{method} {path}");
        assert!(path.starts_with('/') && METHODS.contains(&method), "{at}");
        let id = operation["operationId"].as_str().unwrap_or_else(|| panic!("{at} has no operationId"));
        assert!(ids.insert(id.to_owned()), "{at}: {id} is not unique");
        assert!(operation["summary"].as_str().is_some_and(|text| !text.is_empty()), "{at} has no summary");
        tags.extend(operation["tags"].as_array().unwrap().iter().map(|tag| tag.as_str().unwrap().to_owned()));
        check_parameters(&at, path, operation);
        let responses = operation["responses"].as_object().unwrap();
        for (status, response) in responses {
            let is_status =
                status == "default" || status.parse().is_ok_and(|code: u16| (200..600).contains(&code));
            assert!(is_status && response["description"].is_string(), "{at}: {status}");
            check_content(&document, &format!("{at} {status}"), response);
        }
        assert!(
            responses.contains_key("default")
                && responses.keys().any(|status| status.starts_with(['2', '3'])),
            "{at}"
        );
        if !operation["requestBody"].is_null() {
            assert!(method == "put" || method == "post", "{at} has a body");
            check_content(&document, &at, &operation["requestBody"]);
        }
    }
    assert_eq!(
        Vec::from_iter(tags),
        [
            "about",
            "deployments",
            "nodes",
            "packages",
            "quotas",
            "runs",
            "schedules",
            "secrets",
            "sso",
            "teams"
        ]
    );
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        assert!(name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)), "{name}");
        schema::check(&document, name, schema);
    }
}

fn check_parameters(at: &str, path: &str, operation: &Value) {
    let mut seen = BTreeSet::new();
    let mut in_path = BTreeSet::new();
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let (name, location) = (parameter["name"].as_str().unwrap(), parameter["in"].as_str().unwrap());
        assert!(["path", "query", "header"].contains(&location), "{at}: {name} in {location}");
        assert!(seen.insert((name.to_owned(), location)), "{at}: {name} is not unique");
        assert!(parameter["description"].is_string() && parameter["schema"].is_object(), "{at}: {name}");
        if location == "path" {
            assert_eq!(parameter["required"], true, "{at}: {name}");
            in_path.insert(format!("{{{name}}}"));
        }
    }
    let template: BTreeSet<String> =
        path.split('/').filter(|step| step.starts_with('{')).map(str::to_owned).collect();
    assert_eq!(template, in_path, "{at}");
}

fn check_content(document: &Value, at: &str, body: &Value) {
    for (media_type, content) in body["content"].as_object().into_iter().flatten() {
        assert!(media_type.contains('/'), "{at}: {media_type}");
        if !content["schema"].is_null() {
            schema::check(document, at, &content["schema"]);
        }
    }
}

/// Scans the routers' source. A route that is registered without `routes!` has no OpenAPI description, and its path
/// appears as a string literal. Only Flink's routes may be registered that way.
#[test]
fn every_route_except_flinks_is_described() {
    let sources =
        [include_str!("../../../src/api/router/mod.rs"), include_str!("../../../src/api/flink_routes.rs")];
    // Every second piece between quotation marks is a string literal.
    let quoted = sources.iter().flat_map(|source| source.split('"').skip(1).step_by(2));
    let literal: Vec<&str> = quoted.filter(|text| text.starts_with('/')).collect();
    for path in ["/jars", "/savepoint-disposal"] {
        assert!(literal.contains(&path), "the scan of the source must find {path}");
    }
    let flink_roots = [
        "/applications",
        "/config",
        "/datasets",
        "/jars",
        "/jobmanager",
        "/jobs",
        "/overview",
        "/savepoint-disposal",
        "/taskmanagers",
    ];
    for path in literal {
        let root = path.match_indices('/').nth(1).map_or(path, |(at, _)| &path[..at]);
        assert!(
            // The routes with `/attempts/` are below `/jobs`, but are the dispatcher's own.
            flink_roots.contains(&root) && !path.contains("/attempts/"),
            "{path} has no description: use routes!"
        );
    }
    let document = document();
    let described: BTreeSet<&str> = operations(&document).iter().map(|(path, ..)| *path).collect();
    for root in ["/icp", "/run-async", "/nodes", "/openapi.json"] {
        assert!(described.contains(root), "{root}");
    }
}

#[tokio::test]
async fn a_documented_path_serves_exactly_its_documented_methods() {
    let cluster = Cluster::with_dispatchers(1).await;
    let document = document();
    let described: BTreeSet<(&str, &str)> =
        operations(&document).iter().map(|(path, method, _)| (*path, *method)).collect();
    let paths: BTreeSet<&str> = described.iter().map(|(path, _)| *path).collect();
    for path in paths {
        // Fill every parameter with `1`. The test needs only a match of the route, not an existing object.
        let filled: Vec<&str> =
            path.split('/').map(|step| if step.starts_with('{') { "1" } else { step }).collect();
        let filled = filled.join("/");
        for method in METHODS {
            let response = cluster.send(D1, &method.to_uppercase(), &filled, &[], vec![]).await;
            // The fallback imitates Flink's, so only the message distinguishes an unknown route from a missing object.
            let no_route =
                [format!("Unable to load requested file {filled}."), format!("Not found: {filled}")];
            let is_route = response.status != 404 || !no_route.iter().any(|text| response.error() == text);
            // `GET /jobs/{jobid}` is Flink's route and is not described, but it shares its path with the cancellation.
            let is_expected =
                described.contains(&(path, method)) || (path, method) == ("/jobs/{jobid}", "get");
            assert_eq!(is_route, is_expected, "{method} {path}: {}", response.text);
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_dispatcher_serves_the_document() {
    let cluster = Cluster::with_dispatchers(1).await;
    for path in ["/openapi.json", "/v1/openapi.json"] {
        let response = cluster.get(D1, path).await;
        assert_eq!((response.status, &response.json), (200, &document()));
    }
    cluster.stop().await;
}
