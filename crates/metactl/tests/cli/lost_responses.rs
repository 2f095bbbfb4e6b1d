//! Tests that every writing command is safe to retry. A proxy forwards each request, and then loses the response.

use std::sync::{Arc, Mutex};

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use reqwest::{Method, StatusCode};

use crate::{
    exit,
    test_cluster::{CommandResult, TestCluster, start_with_package, stop_all},
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");

/// The commands, in order: each needs the effects of those before it. The runs require a label that no node has, so they
/// stay active. `prepare` expands `JAR`, `UPLOADED` and `DIR`.
const COMMANDS: [&str; 26] = [
    // The last word is an argument of the program. It must not be mistaken for the flag `--trigger-id`.
    "run submit --require gpu=yes JAR --trigger-id-of-the-program",
    "run submit --trigger-id first --require gpu=yes JAR",
    "run cancel first",
    "run delete first",
    "jar delete UPLOADED",
    "schedule apply -f DIR/schedule.yaml",
    "schedule pause nightly",
    "schedule resume nightly",
    "schedule trigger nightly",
    "schedule backfill nightly --from 2020-01-01 --to 2020-01-01",
    "schedule dismiss nightly --all",
    "schedule delete nightly",
    "apply -f DIR/deployment.yaml",
    "deployment restart service",
    "deployment suspend service",
    "deployment resume service",
    "deployment delete service --force",
    "quota set bob --waiting 5",
    "quota delete bob",
    "team create pay",
    "team add pay bob --role viewer",
    "team remove pay bob",
    "team transfer pay --from bob",
    "team delete pay",
    "icp check lib:1.0 --repair",
    "icp remove lib:1.0",
];

/// What the proxy does with the next write request.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// Forwards one request, and replaces its successful response with a 502.
    LoseResponse,
    /// Like `LoseResponse`, and then switches to `Fail`.
    LoseResponseThenFail,
    /// Responds 503 without forwarding the request.
    Fail,
}

#[derive(Clone)]
struct Proxy {
    dispatcher: String,
    http: reqwest::Client,
    fault: Arc<Mutex<Fault>>,
}

async fn forward(State(proxy): State<Proxy>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let path = head.uri.to_string();
    let only_reads = head.method == Method::GET
        || ["/records", "/run-preview", "dry-run=true"].iter().any(|sign| path.contains(sign));
    let fault = if only_reads { Fault::None } else { *proxy.fault.lock().unwrap() };
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    if fault == Fault::Fail {
        return (StatusCode::SERVICE_UNAVAILABLE, r#"{"errors": ["unavailable; try again"]}"#)
            .into_response();
    }
    let request = proxy.http.request(head.method, format!("{}{path}", proxy.dispatcher));
    let response = request.headers(head.headers).body(body).send().await.unwrap();
    let (status, headers) = (response.status(), response.headers().clone());
    let body: Bytes = response.bytes().await.unwrap();
    if fault == Fault::None || !status.is_success() {
        return (status, headers, Body::from(body)).into_response();
    }
    *proxy.fault.lock().unwrap() = if fault == Fault::LoseResponse { Fault::None } else { Fault::Fail };
    StatusCode::BAD_GATEWAY.into_response()
}

async fn run(words: Vec<String>) -> CommandResult {
    tokio::process::Command::new(&words[0]).args(&words[1..]).output().await.unwrap().into()
}

/// Creates the files and the JAR that the commands need. Returns a function that expands a command's placeholders.
async fn prepare(cluster: &TestCluster) -> impl Fn(&str) -> String + use<> {
    let directory = cluster.dir.path().to_owned();
    let schedule = format!("name: nightly\ncron: '@yearly'\nrun: {{jar: {JAR}}}");
    std::fs::write(directory.join("schedule.yaml"), schedule).unwrap();
    std::fs::write(directory.join("deployment.yaml"), format!("name: service\nrun: {{jar: {JAR}}}")).unwrap();
    let uploaded = cluster.rest().upload("hello.jar", std::fs::read(JAR).unwrap()).await;
    move |line| {
        line.replace("JAR", JAR).replace("UPLOADED", &uploaded).replace("DIR", &directory.to_string_lossy())
    }
}

/// Injects `fault` into each command, and checks that the command takes effect exactly once.
async fn run_all(fault: Fault) {
    let (cluster, nodes) = start_with_package().await;
    let proxy =
        Proxy { dispatcher: cluster.url(), http: cluster.http(), fault: Arc::new(Mutex::new(Fault::None)) };
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    let metactl =
        format!("{} --dispatcher http://{}", env!("CARGO_BIN_EXE_metactl"), listener.local_addr().unwrap());
    let router = axum::Router::new().fallback(forward).with_state(proxy.clone());
    tokio::spawn(async move { axum::serve(listener, router).await });
    let expand = prepare(&cluster).await;
    for line in COMMANDS {
        *proxy.fault.lock().unwrap() = fault;
        let result = run(shlex::split(&format!("{metactl} {}", expand(line))).unwrap()).await;
        // The proxy changes its state when it injects the fault.
        let state_after = std::mem::replace(&mut *proxy.fault.lock().unwrap(), Fault::None);
        assert!(state_after != fault, "the fault was not injected: {line}: {result:?}");
        if fault == Fault::LoseResponse {
            assert_eq!(result.code, 0, "{line}: {result:?}");
        } else {
            assert!(
                result.code == exit::UNAVAILABLE && result.stderr.contains("the outcome is unknown"),
                "{line}: {result:?}"
            );
            let advice = result.stderr.lines().find_map(|line| line.split_once("safe to repeat: "));
            let (_, command) = advice.expect(line);
            let repeated = run(shlex::split(command).unwrap()).await;
            // The first attempt took effect, so a repeated deletion may find nothing.
            let is_deletion = line.contains(" delete ") || line.contains(" remove ");
            assert!(
                repeated.code == 0 || (is_deletion && repeated.code == exit::NOT_FOUND),
                "{line}: {repeated:?}"
            );
        }
        // Retries must not have created an extra run or generation.
        match line {
            // One run for each of the two `run submit` commands.
            "run cancel first" => assert_eq!(cluster.json("run list").await.as_array().unwrap().len(), 2),
            // The apply created generation 1.
            "deployment restart service" => {
                assert_eq!(cluster.json("deployment describe service").await["generation"], 2);
            }
            "deployment resume service" => {
                // Repeating a restart with the same request id changes nothing. With another flag, it is a new request.
                let restart = "deployment restart service --request-id ci.1";
                let without_state = format!("{restart} --without-state");
                for (command, generation) in [(restart, 3), (restart, 3), (&without_state, 4)] {
                    assert_eq!(cluster.ctl(command).await.code, 0);
                    assert_eq!(cluster.json("deployment describe service").await["generation"], generation);
                }
            }
            _ => {}
        }
    }
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_succeeds_although_its_first_response_is_lost() {
    run_all(Fault::LoseResponse).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_with_an_unknown_outcome_prints_a_command_that_is_safe_to_repeat() {
    run_all(Fault::LoseResponseThenFail).await;
}
