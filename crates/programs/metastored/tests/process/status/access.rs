//! Tests access control on a replica's read-only job status routes: in a secured cluster, with only store
//! authentication, and from a browser.

use etcd_api::pb::authpb::{Permission, permission::Type};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use kv_client::{EtcdKv, EtcdOptions};
use kv_types::KeyRange;
use records::commit;
use records::record::UserRole;
use records::tokens::{self, NewToken, Secret};
use tempfile::TempDir;
use testkit::eventually_async;
use testkit::pki::TestPki;
use tls_kit::Role;

use super::{Server, assert_error, plain_client, send};
use crate::support::{HttpResponse, TIMEOUT};
use testkit::closed_port;

const ROUTES: [&str; 5] = ["/run-async", "/jobs", "/v1/jobs/", "/icp", "/nodes"];

/// Starts a single replica, with TLS if there is a `pki`. `extra_settings` is a space-separated list of `key=value`.
async fn replica(dir: &TempDir, pki: Option<&TestPki>, extra_settings: &str) -> Server {
    let address = closed_port();
    let mut settings = vec![format!("data-dir={}", dir.path().join("data").display())];
    settings.extend(
        format!("listen.client={address} listen.peer=127.0.0.1:0 {extra_settings}")
            .split(' ')
            .map(String::from),
    );
    let (mut scheme, mut http) = ("http", plain_client());
    if let Some(pki) = pki {
        let mut request = TestPki::request("r1", Some(Role::Replica));
        request.hosts.push(address.ip().to_string());
        settings.extend(pki.settings(&pki.issue_request(&request)));
        (scheme, http) = ("https", client_of(pki, "probe", None));
    }
    let server = Server::start("replica", dir, "r1", format!("{scheme}://{address}"), &settings);
    server.ready(&http).await;
    server
}

fn client_of(pki: &TestPki, name: &str, role: Option<Role>) -> reqwest::Client {
    pki.http_client(Some(&pki.issue(name, role)))
}

fn client_options() -> EtcdOptions {
    EtcdOptions {
        call_timeout: TIMEOUT,
        connect_timeout: TIMEOUT,
        probe_interval: TIMEOUT,
        ..Default::default()
    }
}

#[tokio::test]
async fn a_secured_replica_applies_the_tokens_and_roles_of_the_rest_api() {
    let (dir, pki) = (tempfile::tempdir().unwrap(), TestPki::new());
    let server = replica(&dir, Some(&pki), "security.enable=true").await;
    let admin = pki.connector(Some(&pki.issue("ops", Some(Role::Admin))));
    let kv = EtcdKv::connect_with([&server.url], client_options(), admin).unwrap();
    let now_ms = 1;
    let token = NewToken::new(Secret::from_random([1; 32]), "vera", UserRole::Viewer, now_ms);
    commit(&kv, &tokens::scope_of(&token.name), |view| tokens::create(view, &token)).await.unwrap();
    let token = token.secret.expose();
    let unknown = Secret::from_random([2; 32]);

    let anonymous = pki.http_client(None);
    let [viewer, submitter, node] =
        [Role::Viewer, Role::Submitter, Role::Node].map(|role| client_of(&pki, role.name(), Some(role)));
    let no_role = client_of(&pki, "someone", None);
    // Reading needs the viewer role, from a certificate or a token.
    for url in ROUTES.map(|path| server.at(path)) {
        assert_error(send(anonymous.get(&url)).await, 401, "authentication required");
        assert_error(send(viewer.get(&url).bearer_auth(unknown.expose())).await, 401, "invalid");
        assert_error(send(node.get(&url)).await, 403, "requires the role viewer");
        assert_error(send(no_role.get(&url)).await, 403, "requires the role viewer");
        assert_eq!(send(viewer.get(&url)).await.status, 200);
        assert_eq!(send(anonymous.get(&url).bearer_auth(token)).await.status, 200);
    }
    // Submitting needs the submitter role, and even then a replica refers the client to a dispatcher.
    let runs = server.at("/run-async");
    assert_error(send(anonymous.post(&runs)).await, 401, "authentication required");
    assert_error(send(viewer.post(&runs)).await, 403, "requires the role submitter");
    assert_error(send(submitter.post(&runs)).await, 405, "to a dispatcher (none is registered)");
    // Neither a viewer's token nor its certificate gives access to `/kv`.
    assert_eq!(send(anonymous.get(server.at("/kv//job/?prefix=1")).bearer_auth(token)).await.status, 401);
    assert_eq!(send(viewer.get(server.at("/kv//job/?prefix=1"))).await.status, 403);
    // `x-forwarded-prefix` cannot turn the path into `/records`. The route stays `/jobs/ID`, with an invalid job id.
    assert_eq!(
        send(viewer.get(server.at("/jobs/records")).header("x-forwarded-prefix", "/jobs")).await.status,
        400
    );

    // A frozen cluster accepts no token of its snapshot, and serves no user below admin.
    let marker = r#"{"v":1,"since_ms":0,"snapshot_revision":1}"#;
    let marker =
        kv_types::PutRequest { key: "/cluster-frozen/1f".into(), value: marker.into(), ..Default::default() };
    kv_client::Kv::put(&kv, marker).await.unwrap();
    assert_error(send(viewer.get(&runs)).await, 503, "frozen");
    eventually_async(TIMEOUT, "the restored token is rejected", || async {
        let body = send(anonymous.get(&runs).bearer_auth(token)).await.body.to_string();
        if body.contains("no token from before the restore") { Ok(()) } else { Err(body) }
    })
    .await;
    assert_eq!(send(client_of(&pki, "ops", Some(Role::Admin)).get(&runs)).await.status, 200);

    commit(&kv, &tokens::scope_of("vera"), |view| tokens::revoke(view, "vera", None)).await.unwrap();
    eventually_async(TIMEOUT, "the token is rejected", || async {
        let HttpResponse { status, body } = send(anonymous.get(&runs).bearer_auth(token)).await;
        if status == 401 { Ok(()) } else { Err(body.to_string()) }
    })
    .await;
    let log = server.log();
    assert!(log.contains("request denied") && !log.contains(token), "{log}");
}

#[tokio::test]
async fn requiring_client_certificates_also_applies_to_the_status_routes() {
    let (dir, pki) = (tempfile::tempdir().unwrap(), TestPki::new());
    let server = replica(&dir, Some(&pki), "security.enable=true tls.client.require-cert=true").await;
    assert!(pki.http_client(None).get(server.at("/jobs")).send().await.is_err());
    assert_eq!(send(client_of(&pki, "vera", Some(Role::Viewer)).get(server.at("/jobs"))).await.status, 200);
}

#[tokio::test]
async fn store_authentication_requires_a_user_that_may_read_the_records() {
    let (dir, http) = (tempfile::tempdir().unwrap(), plain_client());
    let server = replica(&dir, None, "auth.bcrypt-cost=4").await;
    assert_eq!(send(http.get(server.at("/jobs"))).await.status, 200);
    let mut auth = AuthClient::connect(server.url.clone()).await.unwrap();
    // The prefixes that a user must be able to read to use the status routes, as docs/reference/store.md lists them.
    let records = ["/flink-job/", "/icp/", "/jar/", "/job", "/node", "/run"];
    // Each user has its name as its password. `status` may read all records, and `app` only some.
    for (name, prefixes) in [("root", &[][..]), ("status", &records), ("app", &["/app/", "/job/"])] {
        let user = pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
        auth.user_add(user).await.unwrap();
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.unwrap();
        for KeyRange { key, end } in prefixes.iter().map(|prefix| KeyRange::prefix(*prefix)) {
            let perm = Some(Permission { perm_type: Type::Read.into(), key, range_end: end });
            let grant = pb::AuthRoleGrantPermissionRequest { name: name.into(), perm };
            auth.role_grant_permission(grant).await.unwrap();
        }
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() })
            .await
            .unwrap();
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let login = pb::AuthenticateRequest { name: "status".into(), password: "status".into() };
    let token = auth.authenticate(login).await.unwrap().into_inner().token;

    for url in ROUTES.map(|path| server.at(path)) {
        assert_error(send(http.get(&url)).await, 401, "require a store user");
        assert_error(send(http.get(&url).basic_auth("app", Some("app"))).await, 403, "may read all records");
        assert_eq!(send(http.get(&url).basic_auth("status", Some("status"))).await.status, 200);
        assert_eq!(send(http.get(&url).bearer_auth(&token)).await.status, 200);
    }
    let jobs = || http.get(server.at("/jobs"));
    assert_eq!(send(jobs().basic_auth("status", Some("wrong"))).await.status, 401);
    // A REST API token is not a store credential.
    assert_eq!(send(jobs().bearer_auth(Secret::from_random([1; 32]).expose())).await.status, 401);
    assert_eq!(send(http.post(server.at("/run-async"))).await.status, 401);
}

#[tokio::test]
async fn a_web_page_reads_status_only_from_an_allowed_origin() {
    let (dir, http) = (tempfile::tempdir().unwrap(), plain_client());
    let server = replica(&dir, None, "http.allowed-origins=https://ops.example").await;
    for (header, value, status, allow_origin_header) in [
        ("accept", "*/*", 200, None),
        ("origin", "https://ops.example", 200, Some("https://ops.example")),
        ("origin", "https://other.example", 403, None),
        ("sec-fetch-site", "cross-site", 403, None),
        ("host", "other.example", 403, None),
    ] {
        let response = http.get(server.at("/jobs")).header(header, value).send().await.unwrap();
        let origin =
            response.headers().get("access-control-allow-origin").map(|origin| origin.to_str().unwrap());
        assert_eq!(response.status().as_u16(), status, "{header}: {value}");
        assert_eq!(origin, allow_origin_header, "{header}: {value}");
    }
}
