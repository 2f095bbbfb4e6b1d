//! Checks how `UserAdd` and `UserChangePassword` treat `password`, `hashedPassword` and `no_password`, and that
//! logins are rejected when they arrive faster than the replica can hash their passwords.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use etcd_api::pb::authpb::UserAddOptions;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::status::{OVERLOADED_HEADER, TOO_MANY_REQUESTS};
use futures_util::future::join_all;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::rig::{MIN_BCRYPT_COST, SingleReplica, within};

/// The passwords that [`Users::accepted`] tries.
const CANDIDATES: [&str; 4] = ["", "old", "plain", "hashed"];

/// The value of a `password` or `hashedPassword` field that the request does not set.
const UNSET: &str = "";

/// A replica, with helpers that manage its users.
struct Users {
    auth: AuthClient<Channel>,
    _single: SingleReplica,
}

impl Users {
    async fn start() -> Self {
        let single = SingleReplica::start_with(|options| options.bcrypt_cost = MIN_BCRYPT_COST).await;
        Self { auth: AuthClient::new(single.channel().await), _single: single }
    }

    async fn add(&mut self, name: &str, password: &str, hash: &str) -> Result<(), Status> {
        self.add_with_options(name, password, hash, UserAddOptions { no_password: false }).await
    }

    async fn add_with_options(
        &mut self,
        name: &str,
        password: &str,
        hash: &str,
        options: UserAddOptions,
    ) -> Result<(), Status> {
        let request = pb::AuthUserAddRequest {
            name: name.into(),
            password: password.into(),
            hashed_password: hash.into(),
            options: Some(options),
        };
        self.auth.user_add(request).await.map(drop)
    }

    async fn change(&mut self, name: &str, password: &str, hash: &str) -> Result<(), Status> {
        let (name, password, hashed_password) = (name.into(), password.into(), hash.into());
        let request = pb::AuthUserChangePasswordRequest { name, password, hashed_password };
        self.auth.user_change_password(request).await.map(drop)
    }

    /// Adds `root` and enables authentication.
    async fn enable(&mut self) {
        self.add("root", "secret", UNSET).await.unwrap();
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        self.auth.user_grant_role(grant).await.unwrap();
        self.auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    }

    /// Returns the candidate passwords with which the user can log in.
    async fn accepted(&mut self, name: &str) -> Vec<&'static str> {
        let mut accepted = Vec::new();
        for password in CANDIDATES {
            let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
            match self.auth.authenticate(request).await {
                Ok(_) => accepted.push(password),
                Err(status) => assert!(status.message().contains("authentication failed"), "{status:?}"),
            }
        }
        accepted
    }
}

/// The bcrypt hash of "hashed", in the version that Go writes.
fn hash() -> String {
    bcrypt::hash_with_salt("hashed", MIN_BCRYPT_COST, [7; 16])
        .unwrap()
        .format_for_version(bcrypt::Version::TwoA)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_logs_in_only_with_the_password_that_the_request_set() {
    let mut users = Users::start().await;
    let encoded = BASE64.encode(hash());
    // As `base64` prints the output of a command: the hash ends with a newline, and lines wrap after 76 characters.
    let mut wrapped = BASE64.encode(hash() + "\n");
    wrapped.insert(76, '\n');
    // Name, password, hashedPassword, and the passwords accepted after an add and after a change.
    let cases = [
        ("password", "plain", UNSET, vec!["plain"], vec!["plain"]),
        ("hash", UNSET, &encoded, vec!["hashed"], vec!["hashed"]),
        ("wrapped hash", UNSET, &wrapped, vec!["hashed"], vec!["hashed"]),
        ("both", "plain", &encoded, vec!["plain"], vec!["plain"]),
        // An add without a password sets the empty password. After such a change, no password is accepted.
        ("neither", UNSET, UNSET, vec![""], vec![]),
    ];
    for (name, password, hash, ..) in &cases {
        users.add(&format!("added {name}"), password, hash).await.unwrap();
        users.add(&format!("changed {name}"), "old", UNSET).await.unwrap();
        users.change(&format!("changed {name}"), password, hash).await.unwrap();
        let no_password = UserAddOptions { no_password: true };
        users.add_with_options(&format!("no_password {name}"), password, hash, no_password).await.unwrap();
        users.change(&format!("no_password {name}"), password, hash).await.unwrap();
    }
    users.enable().await;
    for (name, _, _, added, changed) in cases {
        assert_eq!(users.accepted(&format!("added {name}")).await, added, "{name}");
        assert_eq!(users.accepted(&format!("changed {name}")).await, changed, "{name}");
        assert!(users.accepted(&format!("no_password {name}")).await.is_empty(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_hash_is_rejected_and_changes_nothing() {
    let mut users = Users::start().await;
    users.add("u", "old", UNSET).await.unwrap();
    let valid = hash();
    let malformed = [
        "not a hash".to_owned(),
        valid[..59].to_owned(),        // One character too short.
        format!("{}!", &valid[..59]),  // An invalid character.
        valid.replace("$2a$", "$1a$"), // An unknown version.
        valid.replace("$04$", "$03$"), // A cost below the minimum.
        valid.replace("$04$", "$17$"), // A cost above the maximum for a supplied hash.
    ];
    // Two more values are invalid: the valid hash without its base64 encoding, and a lone newline.
    for hash in malformed.map(|hash| BASE64.encode(hash)).into_iter().chain([valid, "\n".to_owned()]) {
        for result in [users.change("u", UNSET, &hash).await, users.add("v", UNSET, &hash).await] {
            let status = result.expect_err(&hash);
            assert_eq!(status.code(), Code::InvalidArgument);
            assert!(status.message().contains("hashedPassword"), "{status:?}");
        }
    }
    users.enable().await;
    assert_eq!(users.accepted("u").await, ["old"]);
    assert!(users.accepted("v").await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_storm_is_rejected_as_overload_and_shows_in_the_status() {
    // At cost 10 a hash takes about 50 ms of CPU, so 500 concurrent logins cannot all finish within their 500 ms timeout.
    let single = SingleReplica::start_with(|options| options.bcrypt_cost = 10).await;
    let channel = single.channel().await;
    let mut users = Users { auth: AuthClient::new(channel.clone()), _single: single };
    users.enable().await;
    let log_in = async |timeout| {
        let credentials = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
        let mut request = tonic::Request::new(credentials);
        request.set_timeout(timeout);
        users.auth.clone().authenticate(request).await.map(|response| response.into_inner().token)
    };
    let token = log_in(Duration::from_secs(60)).await.unwrap();
    let mut rejections = 0;
    let overloaded = async {
        loop {
            for outcome in join_all((0..500).map(|_| log_in(Duration::from_millis(500)))).await {
                if let Err(status) = outcome
                    && status.code() == Code::ResourceExhausted
                {
                    assert_eq!(status.message(), TOO_MANY_REQUESTS, "{status:?}");
                    rejections += 1;
                }
            }
            let mut request = tonic::Request::new(pb::StatusRequest {});
            request.metadata_mut().insert("token", token.parse().unwrap());
            let status = MaintenanceClient::new(channel.clone()).status(request).await.unwrap();
            if let Some(overloaded_work) = status.metadata().get(OVERLOADED_HEADER) {
                break (overloaded_work.clone(), status.into_inner().errors);
            }
        }
    };
    let (overloaded_work, errors) = within("the replica to report its overload", overloaded).await;
    assert_eq!(overloaded_work, "logins");
    assert!(errors.is_empty(), "overload must not be listed as an error: {errors:?}");
    assert!(rejections > 0);
    // After the storm, a login succeeds again.
    log_in(Duration::from_secs(60)).await.unwrap();
}
