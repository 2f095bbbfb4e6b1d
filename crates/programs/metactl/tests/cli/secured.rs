//! Tests `metactl` against a secured cluster: TLS, tokens, error messages and the warnings of `cluster status`.

use std::{
    os::unix::fs::PermissionsExt as _,
    sync::Arc,
    time::{Duration, SystemTime},
};

use dispatcher::DispatcherOptions;
use jobmaster::{Node, NodeConfig, NodeOptions, SandboxConfig};
use kv_client::{EtcdKv, EtcdOptions, Kv, KvError};
use replica::{Replica, ReplicaOptions};
use server_runtime::{ByteSize, Shutdown};
use testkit::{
    eventually,
    pki::{TestCert, TestPki},
};
use tls_kit::Role;

use crate::{
    exit, lone,
    test_cluster::{TIMEOUT, security},
    user::User,
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");

/// A replica, a dispatcher and a node. The user's home has `ca.crt` and the context file `admin.toml`, whose only address
/// is that of the replica.
struct Secured {
    user: User,
    pki: TestPki,
    store: String,
    rest: String,
}

/// Returns the flags that present `cert`.
fn cert_flags(cert: &TestCert) -> String {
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
    let replica = Replica::start(options, None, &Shutdown::new()).await.unwrap();
    replica.ready().await;
    let store = replica.client_addr().to_string();
    // Returns the store client and the config of a process.
    let client_and_config = |name: &str, role| {
        let cert = pki.issue(name, Some(role));
        let kv = EtcdKv::connect_with(
            [format!("https://{store}")],
            Default::default(),
            pki.connector(Some(&cert)),
        );
        let config = NodeConfig {
            security: security(&pki, &cert),
            work_dir: user.path(name),
            listen_node: Some(any_port),
            java: "/no/such/java".into(),
            min_free: ByteSize(0),
            // A sandbox needs a job guard (the supervisor of a job), and the test binary cannot act as one.
            sandbox: SandboxConfig { mode: "off".into(), ..SandboxConfig::default() },
            ..NodeConfig::default()
        };
        (Arc::new(kv.unwrap()) as Arc<dyn Kv>, config)
    };
    let options = DispatcherOptions {
        node_name: "d1".into(),
        listen_rest: any_port,
        web_tmpdir: user.path("spool"),
        // No node runs inside the dispatcher.
        single_enable: true,
        ..DispatcherOptions::default()
    };
    let (kv, config) = client_and_config("d1", Role::Dispatcher);
    let dispatcher = hosting::start(kv, options, config, None, shutdown.clone()).await.unwrap();
    let (kv, config) = client_and_config("n1", Role::Node);
    let options = NodeOptions { name: "n1".into(), slots: 1, config, ..NodeOptions::default() };
    let node = Node::start(kv, options, shutdown.clone()).await.unwrap();
    // A process has a session once it has registered in the store.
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
    // Any request would do.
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
        self.user.expect(&format!("--context admin.toml {line}"), exit::OK, text)
    }

    /// Like [`Self::admin`], without a check of the output.
    #[track_caller]
    fn admin_ok(&self, line: &str) -> String {
        self.admin(line, "")
    }

    /// These commands look up the addresses of members or dispatchers in the store. Later scenarios use `k` and `base:1`.
    fn addresses_from_the_store_use_tls(&self) {
        self.admin("put k v", "OK");
        self.admin("endpoint health --cluster", &format!("https://{}", self.store));
        self.admin("defrag --cluster", &format!("defragmented https://{}", self.store));
        self.admin("move-leader r1", "leadership moved");
        self.admin_ok("snapshot save s.snap");
        self.admin(&format!("icp create base:1 {JAR}"), "READY");
        self.admin("doctor", "0 violations");
    }

    fn the_production_checklist_names_what_is_missing(&self) {
        let check = |flags, text| {
            self.user.expect(&format!("--context admin.toml doctor --production {flags}"), exit::FAILED, text)
        };
        let report = check("-o table", "FAILED  backups: not checked");
        for line in ["FAILED  layout", "FAILED  capacity", "ok      versions", "ok      ports"] {
            assert!(report.contains(line), "{report}");
        }
        // The home directory has no backup yet. The command keeps failing after the save, because of the other items.
        check("--backups .", "has no complete backup of this cluster");
        self.admin("backup save saved", "saved");
        check("--backups saved", "ok      backups");
    }

    fn a_written_context_works_in_another_home(&self) {
        let (user, colleague) = (&self.user, User::new());
        // "expires: 2" matches the first digit of the year.
        self.admin("whoami", "user: admin\nrole: admin\nexpires: 2");
        // The CA bundle also contains a private key, which must not be copied into the written context.
        let bundle = ["admin.key", "ca.crt"].map(|name| std::fs::read(user.path(name)).unwrap());
        user.write("bundle.pem", bundle.concat());
        let create = "--cacert bundle.pem token create carol --role submitter --ttl 1h --write-context";
        user.expect(&format!("--context admin.toml {create} admin.toml"), exit::CONFLICT, "already exists");
        user.expect(&format!("--context admin.toml {create} absent/carol.toml"), exit::FAILED, "absent");
        user.expect(
            &format!("--context admin.toml {create} x --context-dispatcher http://d1"),
            exit::USAGE,
            "plain HTTP",
        );
        assert!(!self.admin_ok("token list").contains("carol"), "a failed command created a token");
        // The command warns that the context has a loopback address, and does not print the token, which starts with `mst_`.
        let printed = self.admin(&format!("{create} carol.toml"), "loopback");
        assert!(!printed.contains("mst_"));
        assert_eq!(user.path("carol.toml").metadata().unwrap().permissions().mode() & 0o777, 0o600);

        let context = std::fs::read_to_string(user.path("carol.toml")).unwrap();
        assert!(!context.contains("-file") && !context.contains("PRIVATE"), "{context}");
        colleague.write(crate::user::DEFAULT_CONTEXT, context);
        let shown = colleague.expect("whoami", exit::OK, "user: carol\nrole: submitter\nexpires: 2");
        assert!(shown.ends_with(&format!("credential: token\nserver: https://{}\n", self.rest)), "{shown}");
        colleague.expect("icp list", exit::OK, "base");
        self.admin_ok("token revoke carol");
        eventually(TIMEOUT, "the token is rejected", || match colleague.run("whoami") {
            result if result.code == exit::FAILED => Ok(()),
            result => Err(format!("{result:?}")),
        });
    }

    fn a_token_grants_only_its_role(&self) {
        let user = &self.user;
        // Each token belongs to a user who is named after the role.
        for role in ["viewer", "submitter"] {
            let token = user.run(&format!("--context admin.toml token create {role} --role {role}")).stdout;
            let context =
                format!("dispatchers = ['{}']\nca-file = 'ca.crt'\ntoken = '{}'", self.rest, token.trim());
            user.write(&format!("{role}.toml"), context);
        }
        // This file is larger than a socket's buffer, so the rejection arrives during the upload.
        user.write("big.jar", vec![0; 8 << 20]);
        user.write("lib.txt", "text");
        // No node has nine slots, so the job keeps waiting.
        let submit = format!("run submit --trigger-id t -p 9 -C base:1 -C lib.txt --env A=b {JAR}");
        // The error of a denied command names the role that the command requires.
        for (role, line, code, text) in [
            ("submitter", "icp create lib:1 lib.txt", exit::OK, "READY"),
            ("submitter", &submit, exit::OK, "t"),
            ("viewer", "run status t", exit::OK, "IN_PROGRESS"),
            ("viewer", "run describe t", exit::OK, "only to users who may change the run"),
            ("submitter", "run describe t", exit::OK, "A=b"),
            ("viewer", "job status 0123abcd", exit::NOT_FOUND, "there is no job"),
            ("viewer", "jar list", exit::OK, "AGE"),
            ("viewer", "jar upload big.jar", exit::FAILED, "submitter"),
            ("viewer", "run cancel t", exit::FAILED, "submitter"),
            ("viewer", "run wait t --timeout 100ms", exit::UNAVAILABLE, "has not ended"),
            ("viewer", "icp status lib:1", exit::OK, "PRESENT"),
            ("viewer", "icp export lib:1 lib.tar", exit::OK, "1 files"),
            ("viewer", "run submit big.jar", exit::FAILED, "submitter"),
            ("viewer", "run delete t", exit::FAILED, "submitter"),
            ("submitter", "icp remove base:1", exit::FAILED, "admin"),
            ("submitter", "run delete t", exit::OK, ""),
            ("submitter", "icp remove lib:1", exit::OK, "lib:1"),
        ] {
            user.expect(&format!("--context {role}.toml {line}"), code, text);
        }
        self.admin_ok("token revoke viewer");
        eventually(TIMEOUT, "the token is rejected", || match user.run("--context viewer.toml job list") {
            result if result.code == exit::FAILED && result.stderr.contains("metactl token create") => Ok(()),
            result => Err(format!("{result:?}")),
        });
    }

    fn a_team_owns_what_its_member_creates(&self) {
        self.admin("team create pay --private", "team pay is private");
        // The first `submitter` is the user from `a_token_grants_only_its_role`, and the second is the role in the team.
        self.admin("team add pay submitter --role submitter", "has the role");
        self.user.expect("--context admin.toml team remove pay ..", exit::USAGE, "is not a valid name");
        let member = |line: &str, code, text| {
            self.user.expect(&format!("--context submitter.toml {line}"), code, text)
        };
        member("team list", exit::OK, "submitter=submitter");
        member(&format!("--team pay run submit --trigger-id paid -p 9 {JAR}"), exit::OK, "paid");
        member("run status paid", exit::OK, "team: pay");
        // The team is private, so a former member no longer sees its run.
        self.admin("team remove pay submitter", "removed");
        member("run status paid", exit::NOT_FOUND, "paid");
        self.user.expect("--context admin.toml team delete pay", exit::CONFLICT, "still owns");
        self.admin_ok("run delete paid");
    }

    /// Each request names the missing package `absent:1`, so its local file `rates.jar` must not become a package.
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
            self.user.expect(&format!("--context submitter.toml {line}"), exit::NOT_FOUND, "absent");
            assert!(!self.admin_ok("icp list --all").contains("rates"), "{line}");
        }
    }

    fn an_admin_with_only_a_token_checks_the_cluster(&self) {
        self.admin_ok("token create operator --role admin --write-context operator.toml");
        // Give `doctor` two findings: a quota that names a team as if it were a user, and a damaged record.
        self.admin(r#"put /run-quota/pay {"v":1,"caps":{}}"#, "OK");
        self.admin("put /run-schedule/damaged {", "OK");
        let report =
            self.user.expect("--context operator.toml doctor", exit::FAILED, "/run-schedule/damaged");
        assert!(
            report.contains("the quota pay: pay is a team, and no known user: write team:pay"),
            "{report}"
        );
        self.admin_ok("del /run-schedule/damaged");
        self.admin_ok("quota delete pay");
        let status =
            self.user.expect("--context operator.toml cluster status", exit::OK, "security: secured");
        assert!(
            status.contains("r1") && status.contains("leader") && status.contains("nodes: 1"),
            "{status}"
        );
        for command in ["doctor", "cluster status"] {
            self.user.expect(
                &format!("--context submitter.toml {command}"),
                exit::FAILED,
                "requires the role admin",
            );
        }
    }

    fn errors_name_the_cause_and_the_remedy(&self) {
        let (store, rest) = (&self.store, &self.rest);
        let other = TestPki::new();
        let revoked = self.pki.issue("revoked", Some(Role::Admin));
        self.pki.revoke(&revoked);
        let foreign_ca = other.ca_file();
        let expired = cert_flags(&self.pki.issue_expired("old", Some(Role::Admin)));
        for (target, command) in
            [(format!("--endpoints {store}"), "put k v"), (format!("--dispatcher {rest}"), "job list")]
        {
            for (settings, code, text) in [
                (String::new(), exit::FAILED, "requires TLS: pass --context"),
                (
                    format!(" --cacert {}", foreign_ca.display()),
                    exit::FAILED,
                    "not signed by a trusted CA; configure",
                ),
                (" --cacert ca.crt".to_owned(), exit::FAILED, "--context"),
                (format!(" --cacert ca.crt {expired}"), exit::USAGE, "expired"),
            ] {
                self.user.expect(&format!("{target}{settings} {command}"), code, text);
            }
            // In TLS 1.3 this rejection arrives after the handshake.
            let line = format!("{target} --cacert ca.crt {} {command}", cert_flags(&revoked));
            eventually(TIMEOUT, "the CRL is reloaded", || match self.user.run(&line) {
                result
                    if result.code == exit::FAILED
                        && result.stderr.contains("our certificate is revoked") =>
                {
                    Ok(())
                }
                result => Err(format!("{result:?}")),
            });
        }
        self.user.expect(&format!("--endpoints {store} token list"), exit::FAILED, "requires TLS");
        self.user.expect(&format!("--endpoints {store},{store} member list"), exit::FAILED, "requires TLS");
        self.user.expect(&format!("--endpoints {store} watch k"), exit::FAILED, "requires TLS");
    }

    fn a_revoked_server_is_rejected(&self) {
        // This CRL revokes the replica and the dispatcher. Only the client gets it, or the servers would reject each other.
        let served = ["r1.crt", "d1.crt"].map(|name| self.pki.ca_file().with_file_name(name));
        let user = &self.user;
        std::fs::create_dir(user.path("team")).unwrap();
        user.write("team/crl.pem", self.pki.revocation_list(&served));
        user.write("team/ca.crt", std::fs::read(self.pki.ca_file()).unwrap());
        let context = std::fs::read_to_string(user.path("admin.toml")).unwrap();
        // One context names the CRL. The other finds it beside its CA file.
        user.write("named.toml", format!("{context}\ncrl-file = 'team/crl.pem'"));
        user.write("beside.toml", context.replace("ca.crt", "team/ca.crt"));
        for command in ["put k v".to_owned(), format!("--dispatcher {} job list", self.rest)] {
            for settings in [
                "--context admin.toml --crl team/crl.pem",
                "METACTL_CRL=team/crl.pem --context admin.toml",
                "--context named.toml",
                "--context beside.toml",
            ] {
                user.expect(&format!("{settings} {command}"), exit::FAILED, "the certificate is revoked");
            }
            // The flag overrides the context's CRL with one that does not list the servers.
            user.succeeds(&format!("--context named.toml --crl {} {command}", self.pki.crl_file().display()));
        }
        let mirror = "--context admin.toml mirror --once --prefix k --from-context admin.toml";
        user.expect(&format!("{mirror} --from-crl team/crl.pem"), exit::FAILED, "the certificate is revoked");
        user.expect("--context admin.toml --crl ca.crt get k", exit::USAGE, "contains no CRL");
    }

    fn a_node_cannot_pose_as_a_dispatcher(&self, node: &str) {
        self.user.expect(
            &format!("--context submitter.toml --dispatcher {node} job list"),
            exit::FAILED,
            "has the role node",
        );
    }

    fn each_side_of_a_mirror_has_its_own_tls_settings(&self, plain: &str) {
        // The prefix matches only the key `k`, which an earlier scenario wrote. `plain` is a replica without TLS.
        let (store, once) = (&self.store, "mirror --once --overwrite --prefix k");
        self.user.expect(
            &format!("--endpoints {plain} {once} --from-context admin.toml"),
            exit::OK,
            "1 keys",
        );
        self.admin(&format!("{once} --from {plain}"), "1 keys");
        // The source does not inherit the target's TLS settings.
        let without_source_tls = format!("--context admin.toml {once} --from https://{store}");
        self.user.expect(&without_source_tls, exit::FAILED, "--from-cacert");
        self.user.succeeds(&format!(
            "{without_source_tls} --from-cacert ca.crt --from-cert admin.crt --from-key admin.key"
        ));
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
        // Overwrite each process's certificate with one that expires soon. The processes reload their files.
        let processes = [("r1", Role::Replica), ("d1", Role::Dispatcher), ("n1", Role::Node)];
        for (name, role) in processes {
            let mut request = TestPki::request(name, Some(role));
            // The extra hour keeps the remaining time above 10 days during the test.
            request.not_after = SystemTime::now() + Duration::from_secs(10 * 24 * 3600 + 3600);
            self.pki.issue_request(&request);
        }
        eventually(TIMEOUT, "each process reports its new certificate", || {
            let status = self.admin_ok("cluster status");
            let warns =
                |(name, role)| status.contains(&format!("certificate of {role} {name} expires in 10 days"));
            if processes.into_iter().all(warns) { Ok(()) } else { Err(status) }
        });
    }
}
