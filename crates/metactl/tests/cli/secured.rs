//! Tests `metactl` against a secured cluster: TLS, tokens, error messages and the warnings of `cluster status`.

use std::{
    os::unix::fs::PermissionsExt as _,
    sync::Arc,
    time::{Duration, SystemTime},
};

use dispatcher::{Dispatcher, DispatcherOptions};
use jobmaster::{HostConfig, Node, NodeOptions, SandboxConfig};
use meta_client::{EtcdKv, EtcdOptions, Kv, KvError};
use meta_replica::{Replica, ReplicaOptions};
use process_kit::{ByteSize, Shutdown};
use testkit::{
    eventually,
    pki::{TestCert, TestPki},
};
use tls_kit::Role;

use crate::{
    lone,
    test_cluster::{TIMEOUT, security},
    user::User,
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");

/// A replica, a dispatcher and a node. The user's home has `ca.crt` and `admin.toml`, which lists only the replica.
struct Secured {
    user: User,
    pki: TestPki,
    store: String,
    rest: String,
}

/// Returns the flags that present `cert`.
fn flags(cert: &TestCert) -> String {
    format!("--cert {} --key {}", cert.cert.display(), cert.key.display())
}

/// Starts one cluster, and runs the scenarios below on it in order. Later scenarios use the contexts of earlier ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_work_with_certificates_and_tokens_on_a_secured_cluster() {
    let user = User::new();
    let pki = TestPki::new();
    let shutdown = Shutdown::new();
    let any_port = "127.0.0.1:0".parse().unwrap();
    let options = ReplicaOptions {
        data_dir: user.path("r1"),
        listen_client: any_port,
        listen_peer: any_port,
        security: security(&pki, &pki.issue("r1", Some(Role::Replica))),
        ..ReplicaOptions::default()
    };
    let replica = Replica::start(options, &Shutdown::new()).await.unwrap();
    replica.ready().await;
    let store = replica.client_addr().to_string();
    let process = |name: &str, role| {
        let cert = pki.issue(name, Some(role));
        let kv = EtcdKv::connect_with(
            [format!("https://{store}")],
            Default::default(),
            pki.connector(Some(&cert)),
        );
        let host = HostConfig {
            security: security(&pki, &cert),
            work_dir: user.path(name),
            listen_node: Some(any_port),
            java: "/no/such/java".into(),
            min_free: ByteSize(0),
            // This binary cannot act as a job guard.
            sandbox: SandboxConfig { mode: "off".into(), ..SandboxConfig::default() },
            ..HostConfig::default()
        };
        (Arc::new(kv.unwrap()) as Arc<dyn Kv>, host)
    };
    let options = DispatcherOptions {
        node_name: "d1".into(),
        listen_rest: any_port,
        web_tmpdir: user.path("spool"),
        single_enable: true,
        ..DispatcherOptions::default()
    };
    let (kv, host) = process("d1", Role::Dispatcher);
    let dispatcher = Dispatcher::start(kv, options, host, shutdown.clone()).await.unwrap();
    let (kv, host) = process("n1", Role::Node);
    let options = NodeOptions { name: "n1".into(), slots: 1, host, ..NodeOptions::default() };
    let node = Node::start(kv, options, shutdown.clone()).await.unwrap();
    for mut session in [dispatcher.session.clone(), node.session()] {
        tokio::time::timeout(TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
    }
    let admin = pki.issue("admin", Some(Role::Admin));
    for (name, from) in [("ca.crt", pki.ca_file()), ("admin.crt", admin.cert), ("admin.key", admin.key)] {
        user.write(name, std::fs::read(from).unwrap());
    }
    let files = "ca-file = 'ca.crt'\ncert-file = 'admin.crt'\nkey-file = 'admin.key'";
    user.write("admin.toml", format!("endpoints = ['{store}']\n{files}"));
    let cluster = Secured { user, pki, store, rest: dispatcher.rest_address.to_string() };

    // A client without TLS gets an error that lets it fail over, and not a final rejection.
    let options = EtcdOptions { call_timeout: Duration::from_secs(1), ..EtcdOptions::default() };
    let plain_client = EtcdKv::connect([&cluster.store], options).unwrap();
    let error = plain_client.lease_time_to_live(1).await.unwrap_err();
    assert!(!matches!(error, KvError::Rejected { .. }), "a client must try its other endpoints: {error}");

    cluster.addresses_from_the_store_use_tls();
    cluster.the_production_checklist_names_what_is_missing();
    cluster.a_token_grants_only_its_role();
    cluster.a_team_owns_what_its_member_creates();
    cluster.a_rejected_request_uploads_nothing();
    cluster.an_admin_with_only_a_token_checks_the_cluster();
    cluster.a_written_context_works_in_another_home();
    cluster.errors_name_the_cause_and_the_remedy();
    cluster.a_revoked_server_is_rejected();
    cluster.a_node_cannot_pose_as_a_dispatcher(&node.address().to_string());
    let (_dir, plain) = lone::replica().await;
    cluster.each_side_of_a_mirror_has_its_own_tls_settings(&plain.client_addr().to_string());
    cluster.status_warns_of_reloaded_certificates_that_expire_soon();
    shutdown.finish(TIMEOUT).await;
    plain.shutdown().await;
    replica.shutdown().await;
}

impl Secured {
    /// Runs a command line as the administrator, and asserts that it succeeds and prints `text`.
    #[track_caller]
    fn admin(&self, line: &str, text: &str) -> String {
        self.user.expect(&format!("--context admin.toml {line}"), 0, text)
    }

    fn addresses_from_the_store_use_tls(&self) {
        self.admin("put k v", "OK");
        self.admin("endpoint health --cluster", &format!("https://{}", self.store));
        self.admin("defrag --cluster", &format!("defragmented https://{}", self.store));
        self.admin("move-leader r1", "leadership moved");
        self.admin("snapshot save s.snap", "");
        self.admin(&format!("icp create base:1 {JAR}"), "READY");
        self.admin("doctor", "0 violations");
    }

    fn the_production_checklist_names_what_is_missing(&self) {
        let check = |flags, text| {
            self.user.expect(&format!("--context admin.toml doctor --production {flags}"), 1, text)
        };
        let report = check("-o table", "FAILED  backups: not checked");
        for line in ["FAILED  layout", "FAILED  capacity", "ok      versions", "ok      ports"] {
            assert!(report.contains(line), "{report}");
        }
        check("--backups .", "has no complete backup of this cluster");
        self.admin("backup save saved", "saved");
        check("--backups saved", "ok      backups");
    }

    fn a_written_context_works_in_another_home(&self) {
        let (user, colleague) = (&self.user, User::new());
        self.admin("whoami", "user: admin\nrole: admin\nexpires: 2");
        // The CA bundle also contains a private key, which must not be copied into the written context.
        let bundle = ["admin.key", "ca.crt"].map(|name| std::fs::read(user.path(name)).unwrap());
        user.write("bundle.pem", bundle.concat());
        let create = "--cacert bundle.pem token create carol --role submitter --ttl 1h --write-context";
        user.expect(&format!("--context admin.toml {create} admin.toml"), 4, "already exists");
        user.expect(&format!("--context admin.toml {create} absent/carol.toml"), 1, "absent");
        user.expect(
            &format!("--context admin.toml {create} x --context-dispatcher http://d1"),
            2,
            "plain HTTP",
        );
        assert!(!self.admin("token list", "").contains("carol"), "a failed command created a token");
        assert!(!self.admin(&format!("{create} carol.toml"), "loopback").contains("mst_"));
        assert_eq!(user.path("carol.toml").metadata().unwrap().permissions().mode() & 0o777, 0o600);

        let context = std::fs::read_to_string(user.path("carol.toml")).unwrap();
        assert!(!context.contains("-file") && !context.contains("PRIVATE"), "{context}");
        colleague.write(crate::user::DEFAULT_CONTEXT, context);
        let shown = colleague.expect("whoami", 0, "user: carol\nrole: submitter\nexpires: 2");
        assert!(shown.ends_with(&format!("credential: token\nserver: https://{}\n", self.rest)), "{shown}");
        colleague.expect("icp list", 0, "base");
        self.admin("token revoke carol", "");
        eventually(TIMEOUT, "the token is rejected", || match colleague.run("whoami") {
            result if result.code == 1 => Ok(()),
            result => Err(format!("{result:?}")),
        });
    }

    fn a_token_grants_only_its_role(&self) {
        let user = &self.user;
        for role in ["viewer", "submitter"] {
            let token = user.run(&format!("--context admin.toml token create {role} --role {role}")).stdout;
            let context =
                format!("dispatchers = ['{}']\nca-file = 'ca.crt'\ntoken = '{}'", self.rest, token.trim());
            user.write(&format!("{role}.toml"), context);
        }
        // This file is larger than a socket's buffer, so the rejection arrives during the upload.
        user.write("big.jar", vec![0; 8 << 20]);
        user.write("lib.txt", "text");
        let submit = format!("run submit --trigger-id t -p 9 -C base:1 -C lib.txt --env A=b {JAR}");
        for (role, line, code, text) in [
            ("submitter", "icp create lib:1 lib.txt", 0, "READY"),
            ("submitter", &submit, 0, "t"),
            ("viewer", "run status t", 0, "IN_PROGRESS"),
            ("viewer", "run describe t", 0, "not served through a dispatcher"),
            ("viewer", "job status 0123abcd", 5, "there is no job"),
            ("viewer", "jar list", 0, "AGE"),
            ("viewer", "jar upload big.jar", 1, "submitter"),
            ("viewer", "run cancel t", 1, "submitter"),
            ("viewer", "run wait t --timeout 100ms", 3, "has not ended"),
            ("viewer", "icp status lib:1", 0, "PRESENT"),
            ("viewer", "icp export lib:1 lib.tar", 0, "1 files"),
            ("viewer", "run submit big.jar", 1, "submitter"),
            ("viewer", "run delete t", 1, "submitter"),
            ("submitter", "icp remove base:1", 1, "admin"),
            ("submitter", "run delete t", 0, ""),
            ("submitter", "icp remove lib:1", 0, "lib:1"),
        ] {
            user.expect(&format!("--context {role}.toml {line}"), code, text);
        }
        self.admin("token revoke viewer", "");
        eventually(TIMEOUT, "the token is rejected", || match user.run("--context viewer.toml job list") {
            result if result.code == 1 && result.stderr.contains("metactl token create") => Ok(()),
            result => Err(format!("{result:?}")),
        });
    }

    fn a_team_owns_what_its_member_creates(&self) {
        self.admin("team create pay --private", "team pay is private");
        self.admin("team add pay submitter --role submitter", "has the role");
        self.user.expect("--context admin.toml team remove pay ..", 2, "is not a valid name");
        let member = |line: &str, code, text| {
            self.user.expect(&format!("--context submitter.toml {line}"), code, text)
        };
        member("team list", 0, "submitter=submitter");
        member(&format!("--team pay run submit --trigger-id paid -p 9 {JAR}"), 0, "paid");
        member("run status paid", 0, "team: pay");
        self.admin("team remove pay submitter", "removed");
        member("run status paid", 5, "paid");
        self.user.expect("--context admin.toml team delete pay", 4, "still owns");
        self.admin("run delete paid", "");
    }

    fn a_rejected_request_uploads_nothing(&self) {
        self.user.write("rates.jar", "rates");
        let run = format!("run: {{jar: {JAR}, classpath: [./rates.jar, absent:1]}}");
        self.user.write("d.yaml", format!("name: d\n{run}"));
        self.user.write("s.yaml", format!("name: s\ncron: '@yearly'\n{run}"));
        for line in [
            "deployment apply -f d.yaml",
            "schedule apply -f s.yaml",
            &format!("run submit -C rates.jar -C absent:1 {JAR}"),
        ] {
            self.user.expect(&format!("--context submitter.toml {line}"), 5, "absent");
            assert!(!self.admin("icp list --all", "").contains("rates"), "{line}");
        }
    }

    fn an_admin_with_only_a_token_checks_the_cluster(&self) {
        self.admin("token create operator --role admin --write-context operator.toml", "");
        self.admin(r#"put /run-quota/pay {"v":1,"caps":{}}"#, "OK");
        self.admin("put /run-schedule/damaged {", "OK");
        let report = self.user.expect("--context operator.toml doctor", 1, "/run-schedule/damaged");
        assert!(
            report.contains("the quota pay: pay is a team, and no known user: write team:pay"),
            "{report}"
        );
        self.admin("del /run-schedule/damaged", "");
        self.admin("quota delete pay", "");
        let status = self.user.expect("--context operator.toml cluster status", 0, "security: secured");
        assert!(
            status.contains("r1") && status.contains("leader") && status.contains("nodes: 1"),
            "{status}"
        );
        for command in ["doctor", "cluster status"] {
            self.user.expect(&format!("--context submitter.toml {command}"), 1, "requires the role admin");
        }
    }

    fn errors_name_the_cause_and_the_remedy(&self) {
        let (store, rest, other) = (&self.store, &self.rest, TestPki::new());
        let revoked = self.pki.issue("revoked", Some(Role::Admin));
        self.pki.revoke(&revoked);
        let (foreign_ca, expired) =
            (other.ca_file(), flags(&self.pki.issue_expired("old", Some(Role::Admin))));
        for (target, command) in
            [(format!("--endpoints {store}"), "put k v"), (format!("--dispatcher {rest}"), "job list")]
        {
            for (settings, code, text) in [
                (String::new(), 1, "requires TLS: pass --context"),
                (format!(" --cacert {}", foreign_ca.display()), 1, "not signed by a trusted CA; configure"),
                (" --cacert ca.crt".to_owned(), 1, "--context"),
                (format!(" --cacert ca.crt {expired}"), 2, "expired"),
            ] {
                self.user.expect(&format!("{target}{settings} {command}"), code, text);
            }
            // In TLS 1.3 this rejection arrives after the handshake.
            let line = format!("{target} --cacert ca.crt {} {command}", flags(&revoked));
            eventually(TIMEOUT, "the CRL is reloaded", || match self.user.run(&line) {
                result if result.code == 1 && result.stderr.contains("our certificate is revoked") => Ok(()),
                result => Err(format!("{result:?}")),
            });
        }
        self.user.expect(&format!("--endpoints {store} token list"), 1, "requires TLS");
        self.user.expect(&format!("--endpoints {store},{store} member list"), 1, "requires TLS");
        self.user.expect(&format!("--endpoints {store} watch k"), 1, "requires TLS");
    }

    fn a_revoked_server_is_rejected(&self) {
        // Only the client gets this CRL. With it, the servers would reject each other.
        let served = ["r1.crt", "d1.crt"].map(|name| self.pki.ca_file().with_file_name(name));
        let user = &self.user;
        std::fs::create_dir(user.path("team")).unwrap();
        user.write("team/crl.pem", self.pki.revocation_list(&served));
        user.write("team/ca.crt", std::fs::read(self.pki.ca_file()).unwrap());
        let context = std::fs::read_to_string(user.path("admin.toml")).unwrap();
        user.write("named.toml", format!("{context}\ncrl-file = 'team/crl.pem'"));
        user.write("beside.toml", context.replace("ca.crt", "team/ca.crt"));
        for command in ["put k v".to_owned(), format!("--dispatcher {} job list", self.rest)] {
            for settings in [
                "--context admin.toml --crl team/crl.pem",
                "METACTL_CRL=team/crl.pem --context admin.toml",
                "--context named.toml",
                "--context beside.toml",
            ] {
                user.expect(&format!("{settings} {command}"), 1, "the certificate is revoked");
            }
            user.expect(
                &format!("--context named.toml --crl {} {command}", self.pki.crl_file().display()),
                0,
                "",
            );
        }
        let mirror = "--context admin.toml mirror --once --prefix k --from-context admin.toml";
        user.expect(&format!("{mirror} --from-crl team/crl.pem"), 1, "the certificate is revoked");
        user.expect("--context admin.toml --crl ca.crt get k", 2, "contains no CRL");
    }

    fn a_node_cannot_pose_as_a_dispatcher(&self, node: &str) {
        self.user.expect(
            &format!("--context submitter.toml --dispatcher {node} job list"),
            1,
            "has the role node",
        );
    }

    fn each_side_of_a_mirror_has_its_own_tls_settings(&self, plain: &str) {
        let (store, once) = (&self.store, "mirror --once --overwrite --prefix k");
        self.user.expect(&format!("--endpoints {plain} {once} --from-context admin.toml"), 0, "1 keys");
        self.admin(&format!("{once} --from {plain}"), "1 keys");
        let inherited = format!("--context admin.toml {once} --from https://{store}");
        self.user.expect(&inherited, 1, "--from-cacert");
        self.user.expect(
            &format!("{inherited} --from-cacert ca.crt --from-cert admin.crt --from-key admin.key"),
            0,
            "",
        );
    }

    fn status_warns_of_reloaded_certificates_that_expire_soon(&self) {
        let status = self.admin("cluster status", "security: secured");
        assert!(status.contains("node n1 does not fully isolate jobs: job.sandbox.mode is off"), "{status}");
        assert!(
            !status.contains("expire")
                && !status.contains("any client")
                && !status.contains("reconciler status"),
            "{status}"
        );
        let processes = [("r1", Role::Replica), ("d1", Role::Dispatcher), ("n1", Role::Node)];
        for (name, role) in processes {
            let mut request = TestPki::request(name, Some(role));
            request.not_after = SystemTime::now() + Duration::from_secs(10 * 24 * 3600 + 3600);
            self.pki.issue_request(&request);
        }
        eventually(TIMEOUT, "each process reports its new certificate", || {
            let status = self.admin("cluster status", "");
            let warns =
                |(name, role)| status.contains(&format!("certificate of {role} {name} expires in 10 days"));
            if processes.into_iter().all(warns) { Ok(()) } else { Err(status) }
        });
    }
}
