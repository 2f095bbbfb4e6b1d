//! Checks the debug-level log of a secured replica: it has the expected audit lines, and it contains no secret.

use std::fs::{self, File};
use std::process::{Child, Stdio};

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kv_client::EtcdOptions;
use serde_json::Value;
use testkit::pki::TestPki;
use tls_kit::Role;
use tonic::Request;
use tonic::transport::Channel;

use crate::support::{TIMEOUT, metastored, terminate};
use testkit::closed_port;

// All three contain "sesame", which the test searches for in the log.
const PASSWORD: &str = "sesame-password";
const WRONG_PASSWORD: &str = "sesame-wrong";
const VALUE: &str = "sesame-value";

/// Kills the child process when dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a put with a forged `x-forwarded-for` header.
fn put(key: &'static str) -> Request<pb::PutRequest> {
    let mut request =
        Request::new(pb::PutRequest { key: key.into(), value: VALUE.into(), ..Default::default() });
    request.metadata_mut().insert("x-forwarded-for", "192.0.2.1".parse().unwrap());
    request
}

fn put_with_token(key: &'static str, token: &str) -> Request<pb::PutRequest> {
    let mut request = put(key);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// Makes the calls that must be audited. Returns a valid token and the text of all errors.
async fn make_calls([admin, node, anonymous]: [Channel; 3]) -> (String, String) {
    // A client without a certificate or token is denied.
    let mut errors = vec![KvClient::new(anonymous.clone()).put(put("k")).await.unwrap_err()];
    // An allowed write is audited only if its key is sensitive, such as one under `/token/`.
    KvClient::new(admin.clone()).put(put("ordinary")).await.unwrap();
    KvClient::new(admin.clone()).put(put("/token/t")).await.unwrap();
    errors.push(KvClient::new(node).put(put("/token/t")).await.unwrap_err());
    let mut auth = AuthClient::new(admin.clone());
    let user =
        pb::AuthUserAddRequest { name: "root".into(), password: PASSWORD.into(), ..Default::default() };
    auth.user_add(user).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() })
        .await
        .unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let log_in = async |name: &str, password: &str| {
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        AuthClient::new(anonymous.clone()).authenticate(request).await
    };
    errors.push(log_in("root", WRONG_PASSWORD).await.unwrap_err());
    // A user types the password into the name field, so an unknown name must not be logged.
    errors.push(log_in(PASSWORD, "root").await.unwrap_err());
    let token = log_in("root", PASSWORD).await.unwrap().into_inner().token;
    let mut kv = KvClient::new(anonymous);
    kv.put(put_with_token("/token/u", &token)).await.unwrap();
    let invalid_token = format!("00{token}");
    errors.push(kv.put(put_with_token("k", &invalid_token)).await.unwrap_err());
    // There is no such member, so the call fails. It is authorized, however, and so is audited as allowed.
    ClusterClient::new(admin.clone()).member_remove(pb::MemberRemoveRequest { id: 0xab }).await.unwrap_err();
    MaintenanceClient::new(admin).snapshot(pb::SnapshotRequest {}).await.unwrap();
    (token, format!("{errors:?}"))
}

#[tokio::test]
async fn changes_and_denials_are_audited_and_no_secret_is_logged() {
    let dir = tempfile::tempdir().unwrap();
    let pki = TestPki::new();
    let address = closed_port();
    let mut request = TestPki::request("r1", Some(Role::Replica));
    request.hosts.push(address.ip().to_string());
    let mut settings = pki.settings(&pki.issue_request(&request));
    settings.extend([
        format!("data-dir={}", dir.path().join("data").display()),
        format!("listen.client={address}"),
    ]);
    let fixed =
        "security.enable=true listen.peer=127.0.0.1:0 auth.bcrypt-cost=4 log.level=debug log.format=json";
    let mut command = metastored(&["replica"]);
    for setting in settings.iter().map(String::as_str).chain(fixed.split(' ')) {
        command.args(["--set", setting]);
    }
    let log = dir.path().join("log");
    let mut process =
        Process(command.stdout(Stdio::null()).stderr(File::create(&log).unwrap()).spawn().unwrap());

    let url = format!("https://{address}");
    let [admin, node] =
        [("ops", Role::Admin), ("n1", Role::Node)].map(|(name, role)| pki.issue(name, Some(role)));
    let http = pki.http_client(Some(&admin));
    let ready = async {
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(50));
        while !http.get(format!("{url}/readyz")).send().await.is_ok_and(|response| response.status() == 200) {
            ticks.tick().await;
        }
    };
    tokio::time::timeout(TIMEOUT, ready).await.expect("the replica is ready");
    let options = EtcdOptions { connect_timeout: TIMEOUT, probe_interval: TIMEOUT, ..EtcdOptions::default() };
    let connect = |cert| kv_client::etcd::channel(&url, &options, &pki.connector(cert)).unwrap();
    let (token, errors) = make_calls([Some(&admin), Some(&node), None].map(connect)).await;
    let metrics = http.get(format!("{url}/metrics")).send().await.unwrap().text().await.unwrap();
    drop(http);
    let log = tokio::task::spawn_blocking(move || {
        terminate(&mut process.0);
        fs::read_to_string(log).unwrap()
    });
    let log = log.await.unwrap();

    // The log and the metrics have content, so the search for secrets below is meaningful.
    assert!(log.lines().any(|line| line.contains("\"debug\"")) && metrics.contains("metastore_revision"));
    let token_secret = token.rsplit('.').next().unwrap();
    // `$2b$` starts a password hash. 192.0.2.1 is the forged `x-forwarded-for` address, which must not be logged as the
    // client's address (CVE-2024-51504).
    for secret in ["sesame", token_secret, "$2b$", "192.0.2.1"] {
        for text in [&log, &errors, &metrics] {
            assert_eq!(text.lines().find(|line| line.contains(secret)), None);
        }
    }
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut audited = Vec::new();
    for line in lines.filter(|line| line["audit"] == true) {
        assert!(line["peer"].as_str().unwrap().starts_with("127."), "{line}");
        let fields = ["msg", "user", "role", "action", "resource"].map(|field| line[field].as_str().unwrap());
        audited.push(fields.join("|"));
    }
    // The fields are: message|user|role|action|resource.
    let expected = [
        "request denied|||Put|",
        "request allowed|ops|admin|Put|/token/t",
        "request denied|n1|node|Put|/token/t",
        "request allowed|ops|admin|UserAdd|user root",
        "request allowed|ops|admin|UserGrantRole|user root, role root",
        "request allowed|ops|admin|AuthEnable|",
        "request denied|||Authenticate|user root",
        "request denied|||Authenticate|unknown user",
        "request allowed|root|store-user|Put|/token/u",
        "request denied|||Put|",
        "request allowed|ops|admin|MemberRemove|member ab",
        "request allowed|ops|admin|Snapshot|",
    ];
    assert_eq!(audited, expected);
}
