//! Checks the expiry of simple tokens and JWTs, and the JWT key files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::v3lockpb::lock_client::LockClient;
use etcd_api::pb::v3lockpb::{LockRequest, UnlockRequest};
use futures_util::StreamExt as _;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use kv_client::etcd::{Login, Token};
use kv_client::{EtcdKv, EtcdOptions, Kv as _, WatchRequest};
use kv_types::{KeyRange, PutRequest, RangeRequest};
use replica::ReplicaOptions;
use serde_json::{Value, json};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;

use super::{client_options, enable_auth, log_in, read, write};
use crate::rig::{ANY_LEASE_ID, MIN_BCRYPT_COST, NO_LEASE, SingleReplica, TIMEOUT, within};

/// Long enough that a token survives from its login to its first use on a busy machine.
const TTL: Duration = Duration::from_secs(3);

/// The file name that leaves a key option unset.
const NO_FILE: &str = "";

/// Returns the path of a JWT key file, or an empty path for [`NO_FILE`].
fn testdata(name: &str) -> PathBuf {
    if name == NO_FILE {
        PathBuf::new()
    } else {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/jwt").join(name)
    }
}

fn use_jwt(options: &mut ReplicaOptions, method: &str, private: &str, public: &str) {
    let auth = &mut options.auth;
    auth.jwt_method = method.into();
    auth.jwt_private_key = testdata(private);
    auth.jwt_public_key = testdata(public);
}

/// Starts a replica with authentication enabled.
async fn start(change: impl FnOnce(&mut ReplicaOptions)) -> SingleReplica {
    let single = SingleReplica::start_with(|options| {
        options.bcrypt_cost = MIN_BCRYPT_COST;
        change(options);
    })
    .await;
    enable_auth(single.channel().await).await;
    single
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_simple_token_expires_and_a_busy_one_does_not() {
    let single = start(|options| options.auth.token_ttl = TTL).await;
    let channel = single.channel().await;
    let idle = log_in(channel.clone(), "root", "root").await.unwrap();
    let busy = log_in(channel.clone(), "alice", "alice").await.unwrap();
    // Use only the busy token until the TTL has passed. Polling the idle token would keep it alive.
    let expired = tokio::time::Instant::now() + TTL + Duration::from_millis(100);
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    while ticks.tick().await < expired {
        assert_eq!(read(&channel, "/job/a", &[("token", &busy)]).await, Code::Ok);
    }
    assert_eq!(write(&channel, "/job/a", &[("token", &busy)]).await, Code::Ok);
    assert_eq!(read(&channel, "/job/a", &[("token", &idle)]).await, Code::Unauthenticated);
    assert_eq!(write(&channel, "/job/a", &[("token", &idle)]).await, Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_and_their_streams_outlive_a_jwt() {
    let single = start(|options| {
        use_jwt(options, "ES256", "ec.key", "ec.pub");
        options.auth.token_ttl = TTL;
    })
    .await;
    let channel = single.channel().await;
    let login = Login::parse("alice:alice");
    let client = || {
        let options = EtcdOptions { login: login.clone(), ..client_options() };
        EtcdKv::connect([single.replica.client_addr().to_string()], options).unwrap()
    };
    let [writer, watcher, lease_holder] = [client(), client(), client()];
    let request = WatchRequest { range: KeyRange::one("/job/a"), ..WatchRequest::default() };
    let mut opened_before_expiry = watcher.watch(request.clone()).await.unwrap();
    let lease = lease_holder.lease_grant(ANY_LEASE_ID, Duration::from_secs(600)).await.unwrap().id;
    let lock = |lease| LockRequest { name: "/job/lock".into(), lease };
    let fresh_login = async || {
        let token = Token::default();
        token.renew(login.as_ref().unwrap(), channel.clone(), TIMEOUT).await.unwrap();
        token.on(channel.clone())
    };

    // A client that never renews its token opens a keep-alive stream and waits for a lock.
    let logged_in_once = fresh_login().await;
    let held = LockClient::new(logged_in_once.clone()).lock(lock(lease)).await.unwrap().into_inner().key;
    let (renew, requests) = tokio::sync::mpsc::unbounded_channel();
    let renewals = LeaseClient::new(logged_in_once.clone())
        .lease_keep_alive(UnboundedReceiverStream::new(requests))
        .await;
    let waiter = tokio::spawn(async move { LockClient::new(logged_in_once).lock(lock(NO_LEASE)).await });
    // This read makes `writer` log in now, so that its token has expired by the time of its put.
    writer.range(RangeRequest::get("/job/a")).await.unwrap();

    // Wait until the newest token expires. By then all earlier tokens have expired too.
    let newest_token = log_in(channel.clone(), "alice", "alice").await.unwrap();
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    within("the expiry of a token in use", async {
        while read(&channel, "/job/a", &[("token", &newest_token)]).await != Code::Unauthenticated {
            ticks.tick().await;
        }
    })
    .await;

    // New calls succeed, and the streams and the lock request from before the expiry still work.
    let mut opened_after_expiry = watcher.watch(request).await.unwrap();
    writer.put(PutRequest { key: "/job/a".into(), ..PutRequest::default() }).await.unwrap();
    for watch in [&mut opened_before_expiry, &mut opened_after_expiry] {
        assert_eq!(within("an event", watch.batches.next()).await.unwrap().unwrap().events.len(), 1);
    }
    assert!(lease_holder.lease_keep_alive(lease).await.unwrap().is_some());
    renew.send(pb::LeaseKeepAliveRequest { id: lease }).unwrap();
    assert_eq!(renewals.unwrap().into_inner().message().await.unwrap().unwrap().ttl, 600);
    LockClient::new(fresh_login().await).unlock(UnlockRequest { key: held }).await.unwrap();
    within("the lock", waiter).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jwt_needs_the_configured_method_and_the_current_password() {
    let single = start(|options| use_jwt(options, "RS256", "rsa.key", "rsa.pub")).await;
    let channel = single.channel().await;
    let issued = log_in(channel.clone(), "alice", "alice").await.unwrap();
    let claims: Value = jsonwebtoken::dangerous::insecure_decode(&issued).unwrap().claims;
    assert_eq!(claims["username"], "alice");
    let file = |name| std::fs::read(testdata(name)).unwrap();
    let rsa = EncodingKey::from_rsa_pem(&file("rsa.key")).unwrap();
    // Signs the issued claims, with `field` replaced by `value`.
    let sign = |algorithm, key: &EncodingKey, field: &str, value: Value| {
        let mut claims = claims.clone();
        claims[field] = value;
        jsonwebtoken::encode(&Header::new(algorithm), &claims, key).unwrap()
    };
    // A token from another issuer is valid if it is signed with the configured key.
    let external = sign(Algorithm::RS256, &rsa, "iss", json!("another issuer"));
    assert_eq!(write(&channel, "/job/a", &[("token", &external)]).await, Code::Ok);
    assert_eq!(write(&channel, "other", &[("token", &issued)]).await, Code::PermissionDenied);
    // A token with the wrong algorithm, an unknown user or no valid expiry is rejected.
    let public_as_secret = EncodingKey::from_secret(&file("rsa.pub")).unwrap();
    for invalid in [
        // Algorithm confusion: the RSA public key serves as an HMAC secret.
        sign(Algorithm::HS256, &public_as_secret, "username", json!("root")),
        sign(Algorithm::RS512, &rsa, "username", json!("root")),
        sign(Algorithm::RS256, &rsa, "username", json!("unknown")),
        sign(Algorithm::RS256, &rsa, "exp", json!(1)),
        sign(Algorithm::RS256, &rsa, "exp", Value::Null),
        // The issued claims without a signature, under the header {"alg":"none"}.
        format!("eyJhbGciOiJub25lIn0.{}.", issued.split('.').nth(1).unwrap()),
    ] {
        assert_eq!(
            read(&channel, "/job/a", &[("token", &invalid)]).await,
            Code::Unauthenticated,
            "{invalid}"
        );
    }
    // A password change invalidates the tokens that were issued before it.
    let root = Token::default();
    root.renew(&Login::parse("root:root").unwrap(), channel.clone(), TIMEOUT).await.unwrap();
    let change = pb::AuthUserChangePasswordRequest { name: "alice".into(), ..Default::default() };
    AuthClient::new(root.on(channel.clone())).user_change_password(change).await.unwrap();
    assert_eq!(write(&channel, "/job/a", &[("token", &issued)]).await, Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_only_the_public_key_issues_no_jwt() {
    let single = start(|options| use_jwt(options, "EdDSA", NO_FILE, "ed.pub")).await;
    let status = log_in(single.channel().await, "root", "root").await.unwrap_err();
    assert_eq!(status.message(), "auth: token signing attempted with verify-only key");
}

#[test]
fn jwt_keys_are_validated_at_startup() {
    let check = |method, private, public| {
        let mut options = ReplicaOptions::default();
        use_jwt(&mut options, method, private, public);
        options.check().map_err(|error| error.to_string())
    };
    // A private key is valid with and without its public key. HS* methods take any file as their secret.
    for (methods, private, public) in [
        ("RS256 RS384 RS512 PS256 PS384 PS512", "rsa.key", "rsa.pub"),
        ("ES256", "ec.key", "ec.pub"),
        ("ES384", "ec384.key", NO_FILE),
        ("EdDSA", "ed.key", "ed.pub"),
        ("HS256 HS384 HS512", "ed.key", NO_FILE),
    ] {
        for method in methods.split(' ') {
            assert_eq!(check(method, private, public), Ok(()), "{method}");
            assert_eq!(check(method, private, NO_FILE), Ok(()), "{method}");
        }
    }
    for (method, private, public, message) in [
        ("ES512", "ec.key", NO_FILE, "auth.jwt.sign-method: \"ES512\" is not supported"),
        ("", "ec.key", NO_FILE, "auth.jwt.sign-method: is required"),
        ("RS256", NO_FILE, NO_FILE, "RS256 needs a key file"),
        ("HS256", NO_FILE, "rsa.pub", "HS256 needs a key file"),
        ("RS256", "missing.key", NO_FILE, "cannot read"),
        ("RS256", "ec.key", NO_FILE, "ec.key holds no private key for RS256"),
        ("ES384", "ec.key", NO_FILE, "ec.key holds no private key for ES384"),
        ("RS256", "rsa.key", "ed.pub", "ed.pub holds no public key for RS256"),
        ("ES384", "ec384.key", "ec.pub", "ec.pub does not match the private key"),
    ] {
        let error = check(method, private, public).unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}
