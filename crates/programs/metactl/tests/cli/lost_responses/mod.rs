//! Tests that every writing command is safe to retry. A proxy forwards each request, and then loses the response.

mod commands;
mod proxy;

use std::fs::{self, File};

use axum::http::{HeaderMap, header::HOST};
use axum::{Json, Router};
use jobmaster::Node;
use serde_json::{Value, json};
use server_runtime::Shutdown;
use tls_kit::secrets::KeyRing;

use self::commands::{COMMANDS, Recovery};
use self::proxy::{Fault, Proxy, serve};
use crate::{
    exit,
    test_cluster::{CommandResult, TIMEOUT, TestCluster, stop_all},
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
/// The record that a login of `alice` would write.
const SESSION: &str = r#"{"v":1,"name":"alice","role":"viewer","hash":"0","created_at_ms":1,"created_by":"x","is_session":true}"#;

/// A cluster behind the proxy, with all that the commands need.
struct Scene {
    cluster: TestCluster,
    nodes: Vec<(Node, Shutdown)>,
    proxy: Proxy,
    proxy_address: String,
    issuer: String,
    uploaded: String,
    _keys: tempfile::TempDir,
}

/// Serves one document as an OpenID provider's metadata and as its key set.
async fn provider(headers: HeaderMap) -> Json<Value> {
    let url = format!("http://{}", headers[HOST].to_str().unwrap());
    Json(json!({
        "issuer": url, "jwks_uri": url, "authorization_endpoint": url, "token_endpoint": url,
        "keys": [{ "kty": "RSA", "kid": "1", "n": "AQAB", "e": "AQAB" }],
    }))
}

impl Scene {
    async fn start() -> Self {
        let keys = tempfile::tempdir().unwrap();
        let (key_file, mut ring) = (keys.path().join("secrets.key"), KeyRing::default());
        ring.add().unwrap();
        ring.save(&key_file).unwrap();
        let cluster = TestCluster::start_with(|options| options.secrets_key_file = key_file).await;
        let (_node, gone) = cluster.start_node("gone").await;
        gone.finish(TIMEOUT).await;
        let nodes = vec![cluster.start_node("n1").await, cluster.start_node("n2").await];

        let directory = cluster.dir.path();
        for (file, content) in [
            ("schedule.yaml", format!("name: nightly\ncron: '@yearly'\nrun: {{jar: {JAR}}}")),
            ("deployment.yaml", format!("name: service\nrun: {{jar: {JAR}}}")),
            ("upgrade.yaml", format!("name: service\nrun: {{jar: {JAR}, args: [new]}}")),
            ("stdin", "value".to_owned()),
            ("tree/a.jar", "one".to_owned()),
            ("n1/icp/registered/1/a.jar", "two".to_owned()),
            ("n2/icp/registered/1/a.jar", "two".to_owned()),
        ] {
            let file = directory.join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
        let directory = directory.display();
        cluster.exits_with(&format!("icp create exported:1 {directory}/stdin"), exit::OK).await;
        cluster.exits_with(&format!("icp export exported:1 {directory}/exported.tar"), exit::OK).await;
        cluster.ok(&format!("put /login/session/0a {SESSION}")).await;
        let uploaded = cluster.rest().upload("hello.jar", fs::read(JAR).unwrap()).await;

        let issuer = format!("http://{}", serve(Router::new().fallback(provider)).await);
        let (proxy, address) = Proxy::start(&cluster).await;
        Self { cluster, nodes, proxy, proxy_address: address.to_string(), issuer, uploaded, _keys: keys }
    }

    /// Returns the whole command line of a row of the table.
    fn expand(&self, line: &str, recovery: Recovery) -> String {
        let line = line
            .replace("JAR", JAR)
            .replace("UPLOADED", &self.uploaded)
            .replace("ISSUER", &self.issuer)
            .replace("DIR", &self.cluster.dir.path().to_string_lossy());
        let flag = if recovery == Recovery::Resends { "--endpoints" } else { "--dispatcher" };
        format!("{} {flag} http://{} {line}", env!("CARGO_BIN_EXE_metactl"), self.proxy_address)
    }

    async fn run(&self, command: &str) -> CommandResult {
        let words = shlex::split(command).unwrap();
        let stdin = File::open(self.cluster.dir.path().join("stdin")).unwrap();
        let mut command = tokio::process::Command::new(&words[0]);
        command.args(&words[1..]).stdin(stdin).output().await.unwrap().into()
    }

    /// Runs a command with `fault` on the writes whose path contains `route`, and follows the advice of its error.
    async fn run_with_fault(&self, line: &str, recovery: Recovery, fault: Fault, route: &'static str) {
        let command = self.expand(line, recovery);
        self.proxy.inject(fault, route);
        let result = self.run(&command).await;
        // The proxy changes its state when it injects the fault.
        assert!(
            self.proxy.inject(Fault::None, "") != fault,
            "the fault was not injected: {line}: {result:?}"
        );
        if fault == Fault::LoseResponse && recovery != Recovery::Reports {
            assert_eq!(result.code, exit::OK, "{line}: {result:?}");
            return;
        }
        let is_unknown = result.code == exit::UNAVAILABLE && result.stderr.contains("the outcome is unknown");
        assert!(is_unknown, "{line}: {result:?}");
        if recovery != Recovery::Repeats {
            assert!(result.stderr.contains("check with metactl"), "{line}: {result:?}");
            return;
        }
        // The error does not print a command line that may have a credential.
        let same = result.stderr.contains("the same command is safe to repeat\n").then_some(command.as_str());
        let printed = result.stderr.lines().find_map(|line| Some(line.split_once("safe to repeat: ")?.1));
        let repeated = self.run(printed.or(same).unwrap_or_else(|| panic!("{line}: {result:?}"))).await;
        // The first attempt took effect, so a repeated deletion may find nothing.
        let verb = line.split(' ').nth(1).unwrap();
        let is_deletion = ["delete", "remove", "forget", "disconnect", "untrust", "revoke"].contains(&verb);
        assert!(
            repeated.code == exit::OK || (is_deletion && repeated.code == exit::NOT_FOUND),
            "{line}: {repeated:?}"
        );
    }

    /// Counts the rows of a list that contain `text`.
    async fn count(&self, list: &str, text: &str) -> usize {
        let rows = self.cluster.json(list).await;
        rows.as_array().unwrap().iter().filter(|row| row.to_string().contains(text)).count()
    }

    async fn generation(&self) -> Value {
        self.cluster.json("deployment describe service").await["generation"].take()
    }

    /// Checks that the command has taken effect, and that its retries have created nothing else.
    async fn check_effects(&self, line: &str) {
        let cluster = &self.cluster;
        let name = line.splitn(3, ' ').take(2).collect::<Vec<_>>().join(" ");
        match name.as_str() {
            "node cordon" => assert_eq!(self.count("node list", "cordoned").await, 1),
            "node drain" => assert_eq!(self.count("node list", r#""state":"draining""#).await, 1),
            "node uncordon" => assert_eq!(self.count("node list", r#""draining":true"#).await, 0),
            "node forget" => assert_eq!(self.count("node list --all", "gone").await, 0),
            "token create" => assert_eq!(self.count("token list", "").await, 1),
            "token revoke" => assert_eq!(self.count("token list", "").await, 0),
            "icp create" => assert_eq!(self.count("icp list lib", "READY").await, 1),
            "icp import" => assert_eq!(self.count("icp list imported", "READY").await, 1),
            "icp register" => assert_eq!(self.count("icp list registered", "READY").await, 1),
            // One run for each of the two `run submit` commands.
            "run cancel" => assert_eq!(self.count("run list", "").await, 2),
            // With the JAR that `Scene::start` has uploaded.
            "jar upload" => assert_eq!(self.count("jar list", "").await, 2),
            "jar delete" => assert_eq!(self.count("jar list", "").await, 1),
            // The apply created generation 1.
            "deployment restart" => assert_eq!(self.generation().await, 2),
            "deployment resume" => {
                // Repeating a restart with the same request id changes nothing. With another flag, it is a new request.
                let restart = "deployment restart service --request-id ci.1";
                let without_state = format!("{restart} --without-state");
                for (command, generation) in [(restart, 3), (restart, 3), (&without_state, 4)] {
                    cluster.exits_with(command, exit::OK).await;
                    assert_eq!(self.generation().await, generation);
                }
            }
            "deployment apply" => assert_eq!(self.generation().await, 5),
            "deployment rollback" => assert_eq!(self.generation().await, 6),
            "secret put" | "secret reencrypt" => assert_eq!(self.count("secret list", "").await, 1),
            "secret delete" => assert_eq!(self.count("secret list", "").await, 0),
            "sso revoke" => assert_eq!(cluster.ok("get /login/session/0a").await, ""),
            "sso connect" => assert_eq!(cluster.json("sso show").await["provider"]["issuer"], self.issuer),
            "sso link" => assert_eq!(self.count("sso people", "alice").await, 1),
            "sso forget" => assert_eq!(self.count("sso people", "").await, 0),
            "sso disconnect" => assert!(cluster.json("sso show").await["provider"].is_null()),
            "sso trust" => assert!(cluster.json("sso show").await["rules"]["deployer"].is_object()),
            "sso untrust" => assert!(cluster.json("sso show").await["rules"]["deployer"].is_null()),
            _ => {}
        }
    }
}

/// Injects `fault` into each command, and checks that the command takes effect exactly once.
async fn run_all(fault: Fault) {
    let scene = Scene::start().await;
    for (line, recovery) in COMMANDS {
        scene.run_with_fault(line, *recovery, fault, "").await;
        scene.check_effects(line).await;
    }
    stop_all(scene.cluster, scene.nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_acts_once_although_its_first_response_is_lost() {
    run_all(Fault::LoseResponse).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_with_an_unknown_outcome_prints_a_command_that_is_safe_to_repeat() {
    run_all(Fault::LoseResponseThenFail).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_package_is_created_although_the_response_to_its_upload_is_lost() {
    let scene = Scene::start().await;
    let line = "icp create lib:1.0 DIR/tree";
    scene.run_with_fault(line, Recovery::Repeats, Fault::LoseResponse, "/files/").await;
    scene.check_effects(line).await;
    stop_all(scene.cluster, scene.nodes).await;
}
