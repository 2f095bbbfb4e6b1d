//! Tests `metactl cluster init` and the other commands that write a cluster directory, which holds the CA and each
//! process's certificate and config. The tests check the files, their modes, and which certificates are accepted after
//! each change.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tls_kit::{Identity, Role, Setting, Tls, TlsOptions, pki};

use crate::exit;

/// A temporary `METASTORE_HOME`. The cluster directory is its subdirectory `secure`.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join("secure").join(file)
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.path(file)).unwrap()
    }

    /// Runs `metactl cluster LINE` and returns the exit code and all output. With umask 0, only the command can make a
    /// file private. The context file is missing, because these commands must not need one.
    fn run(&self, line: &str) -> (i32, String) {
        let mut command = Command::new("sh");
        command.args(["-c", "umask 0; exec \"$0\" cluster \"$@\" 2>&1", env!("CARGO_BIN_EXE_metactl")]);
        command.args(line.split(' ')).env("METASTORE_HOME", self.0.path()).env_remove("METASTORE_SECURE_DIR");
        let output = command.env("METACTL_CONTEXT", self.path("missing.toml")).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let (code, printed) = self.run(line);
        assert_eq!(code, 0, "{line}: {printed}");
        printed
    }

    /// Asserts that a command exits with `code`, prints `text`, and changes no file.
    #[track_caller]
    fn fails(&self, line: &str, code: i32, text: &str) {
        let before = files(self.0.path());
        let (actual_code, printed) = self.run(line);
        assert!(actual_code == code && printed.contains(text), "{line}: exit {actual_code}: {printed}");
        assert_eq!(before, files(self.0.path()), "{line} changed files");
    }

    fn identity(&self, folder: &str) -> Identity {
        pki::inspect(self.read(&format!("{folder}/tls.crt")).as_bytes()).unwrap().remove(0)
    }

    /// Whether a process with the CA bundle and the CRL of `verifier` accepts the certificate of `holder`.
    fn accepts(&self, verifier: &str, holder: &str) -> bool {
        let file = |folder: &str, name| Setting::new(name, self.path(folder).join(name));
        let options = TlsOptions {
            cert: file(holder, "tls.crt"),
            key: file(holder, "tls.key"),
            ca: file(verifier, "ca.crt"),
            crl: file(verifier, "crl.pem"),
            ..TlsOptions::default()
        };
        Tls::load(options).unwrap().check_mutual().is_ok()
    }

    /// Copies the current files of `replica-1` to the folder `name`.
    fn copy_replica_1(&self, name: &str) {
        let copied = Command::new("cp").arg("-r").arg(self.path(REPLICA_1)).arg(self.path(name)).status();
        assert!(copied.unwrap().success());
    }
}

const REPLICA_1: &str = "processes/replica-1";
const REPLICA_2: &str = "processes/replica-2";

/// Returns the mode and the content of every entry below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, (u32, String)> {
    let mut found = BTreeMap::new();
    for path in std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()) {
        found.extend(files(&path));
        let mode = path.metadata().unwrap().permissions().mode() & 0o777;
        found.insert(path.clone(), (mode, std::fs::read_to_string(path).unwrap_or_default()));
    }
    found
}

/// `--store-names` adds host names and addresses to the certificates of all replicas.
#[test]
fn store_names_stay_in_replica_certificates_until_a_renewal_overrides_them() {
    let home = Home::new();
    home.ok("init --hosts a.example --store-names store.example,10.0.0.9");
    home.ok("cert renew");
    assert_eq!(home.identity(REPLICA_1).hosts(), ["a.example", "store.example", "10.0.0.9"]);
    assert_eq!(home.identity("processes/dispatcher-1").hosts(), ["a.example"]);
    home.ok("cert renew --store-names other.example");
    assert_eq!(home.identity(REPLICA_1).hosts(), ["a.example", "other.example"]);
    home.ok("cert renew --store-names=");
    assert_eq!(home.identity(REPLICA_1).hosts(), ["a.example"]);
}

#[test]
fn init_writes_private_files_and_a_certificate_with_a_role_for_each_process() {
    let home = Home::new();
    home.ok("init --hosts a.example --replicas [fd00::2],r3=10.0.0.3:3000 --rest-names lb.example,10.0.0.9");
    let ca_key = home.read("ca/ca-1.key");
    for (path, (mode, content)) in files(home.0.path()) {
        if path.is_dir() {
            assert!(mode == 0o700, "{path:?} has mode {mode:o}");
        }
        if content.contains("PRIVATE KEY") {
            assert!(mode == 0o600, "{path:?} has mode {mode:o}");
        }
        if content.contains(&ca_key) {
            assert!(path == home.path("ca/ca-1.key"), "{path:?} has the CA's key");
        }
    }
    for (folder, role, hosts) in [
        (REPLICA_1, Role::Replica, &["a.example"][..]),
        (REPLICA_2, Role::Replica, &["fd00::2"]),
        ("processes/r3", Role::Replica, &["10.0.0.3"]),
        ("processes/dispatcher-1", Role::Dispatcher, &["a.example", "lb.example", "10.0.0.9"]),
        ("processes/jobmaster-1", Role::Node, &["a.example"]),
        ("users/admin", Role::Admin, &[]),
    ] {
        let identity = home.identity(folder);
        assert_eq!(identity.common_name, folder.split_once('/').unwrap().1);
        assert!(identity.role == Some(role) && identity.hosts() == hosts, "{identity:?}");
    }
    // A P-256 key has about 240 characters in PEM, so a much longer key is RSA.
    assert!(home.read("processes/dispatcher-1/tls.key").len() > 1600, "Flink's client needs RSA");
    // A replica's peer port is its client port plus one, so r3 has 3001.
    let config = home.read("processes/r3/config.toml");
    assert!(config.contains(r#"["replica-1=a.example:2380","replica-2=[fd00::2]:2380","r3=10.0.0.3:3001"]"#));
    assert!(config.contains("security.enable = true") && !config.contains("insecure"), "{config}");
    home.fails("init --replicas b", exit::CONFLICT, "already contains a cluster");

    // Issue and revoke a user's certificate.
    home.ok("cert issue alice --role submitter");
    let context = home.read("users/alice/context.toml");
    assert!(context.contains("https://a.example:8081") && !context.contains("endpoints"), "{context}");
    assert_eq!(home.read("users/alice/crl.pem"), home.read("crl.pem"));
    home.fails("cert issue alice --role admin", exit::CONFLICT, "already exists");
    home.fails("cert issue replica-1 --role viewer", exit::CONFLICT, "already exists");
    home.fails("cert issue ../ca --role viewer", exit::USAGE, "is invalid");
    home.fails("cert issue root --role viewer", exit::USAGE, "superuser");
    // A user may also have tokens, so the command says how to revoke those. A process has none.
    assert!(home.ok("cert revoke alice").contains("metactl token revoke alice"));
    home.fails("cert issue alice --role viewer", exit::CONFLICT, "--inherit");
    home.ok("cert issue alice --role viewer --inherit");
    assert!(!home.ok("cert revoke r3").contains("token"));
    home.fails("cert revoke bob", exit::NOT_FOUND, "metactl token revoke bob");
}

/// Returns the hosts of the processes that have this role. Each line of `PROCESSES` starts with `NAME ROLE HOST`.
fn hosts_of(home: &Home, role: &str) -> Vec<String> {
    let inventory = home.read("PROCESSES");
    let rows = inventory.lines().skip(1).map(|line| line.split(' ').collect::<Vec<_>>());
    rows.filter(|row| row[1] == role).map(|row| row[2].to_owned()).collect()
}

#[test]
fn init_separates_dispatchers_from_replicas_and_reports_the_fault_tolerance() {
    let home = Home::new();
    let printed = home.ok("init --hosts a,b,c,d,e");
    assert_eq!(hosts_of(&home, "replica"), ["a", "b", "c"]);
    assert_eq!(hosts_of(&home, "dispatcher"), ["d", "e"]);
    assert_eq!(hosts_of(&home, "jobmaster"), ["a", "b", "c", "d", "e"]);
    for expected in [
        "layout: if any one of the 5 hosts fails, the jobs there move",
        "layout: if the hosts of all replicas fail, the jobs on the other hosts keep running",
        "layout: if 3 hosts such as a, b and d fail, all jobs stop",
    ] {
        assert!(printed.contains(expected), "{printed}");
    }
}

#[test]
fn an_added_host_gets_every_role_and_the_layout_is_reported_again() {
    let home = Home::new();
    let layout = |line| serde_json::from_str::<serde_json::Value>(&home.ok(line)).unwrap()["layout"].take();
    // `survivesReplicaHosts` says whether the jobs on other hosts survive the loss of any of the replicas' hosts. Without a
    // quorum, jobs keep running only while the dispatchers respond. So it becomes false once c has both a replica and a
    // dispatcher.
    assert_eq!(
        layout("init --replicas a --dispatchers b --jobmasters b -o json")["survivesReplicaHosts"],
        true
    );
    assert_eq!(layout("add-host --hosts c -o json")["survivesReplicaHosts"], false);
    assert_eq!(hosts_of(&home, "replica"), ["a", "c"]);
    assert_eq!(hosts_of(&home, "dispatcher"), ["b", "c"]);
    assert_eq!(hosts_of(&home, "jobmaster"), ["b", "c"]);
}

#[test]
fn configs_and_contexts_are_updated_when_replicas_are_added_or_removed() {
    let home = Home::new();
    assert!(
        home.ok("init --replicas a,b,c,d,e")
            .contains("if any 2 of the 5 hosts fail, the store keeps serving")
    );
    home.ok("add-host --dispatchers a");
    home.ok("remove-host b");
    home.ok("add-host --replicas f");
    for file in
        ["processes/replica-1/config.toml", "processes/dispatcher-1/config.toml", "users/admin/context.toml"]
    {
        let text = home.read(file);
        // "23" matches both the client port 2379 and the peer port 2380.
        assert!(text.contains("f:23") && !text.contains("b:23"), "{file}: {text}");
    }
}

#[test]
fn the_manual_and_the_examples_name_the_directories_that_init_configures() {
    let home = Home::new();
    home.ok("init --hosts a");
    let config = home.read("processes/jobmaster-1/config.toml");
    let work_dir =
        config.lines().find_map(|line| line.strip_prefix("work-dir = ")).unwrap().trim_matches('"');
    for text in [
        include_str!("../../../../../deploy/monitoring/syslog-ng.conf"),
        include_str!("../../../../../docs/jobs/logs.md"),
    ] {
        assert!(text.contains(work_dir));
        // Every path under /var/lib/metastore in the text is the work directory.
        assert_eq!(text.matches("/var/lib/metastore").count(), text.matches(work_dir).count());
    }
}

#[test]
fn invalid_input_writes_nothing() {
    let home = Home::new();
    for (line, code, text) in [
        ("init", exit::USAGE, "name the hosts with --hosts"),
        ("init --jobmasters a", exit::USAGE, "needs a replica"),
        ("init --hosts a:1", exit::USAGE, "must be only a host"),
        ("init --replicas a:2379,a:2380", exit::USAGE, "replica-1 already uses that port"),
        ("init --replicas a:65535", exit::USAGE, "65534"),
        ("init --replicas 0.0.0.0", exit::USAGE, "other hosts can connect to"),
        ("init --replicas fd00::1:2379", exit::USAGE, "brackets"),
        ("init --replicas 10.0.0.300", exit::USAGE, "10.0.0.300"),
        ("init --replicas x=a,x=b", exit::CONFLICT, "already exists"),
        ("init --replicas admin=a", exit::CONFLICT, "already exists"),
        ("init --replicas a --valid-for 0", exit::USAGE, "minimum"),
        ("cert renew", exit::NOT_FOUND, "not a cluster directory"),
    ] {
        home.fails(line, code, text);
    }
    std::fs::create_dir(home.path("")).unwrap();
    std::fs::write(home.path("ca.crt"), "someone else's").unwrap();
    home.fails("init --replicas a", exit::CONFLICT, "is not empty");
}

#[test]
fn init_reads_the_host_lists_in_conf_and_hosts_are_added_and_removed() {
    let home = Home::new();
    let conf = home.0.path().join("conf");
    std::fs::create_dir(&conf).unwrap();
    // The first list has a byte order mark, CRLF and comments. `single.enable = true` puts the JobMasters into separate
    // processes, on the hosts of JOB_MASTERS.
    for (file, text) in [
        ("REPLICAS", "\u{feff}# two\r\nlocalhost\r\n\r\n http://127.0.0.1 # again\r\n"),
        ("DISPATCHERS", ""),
        ("JOB_MASTERS", "j\n"),
        ("dispatcher.toml", "jobmanager.jobmaster.single.enable = true # separate\n"),
    ] {
        std::fs::write(conf.join(file), text).unwrap();
    }
    home.ok("init");
    let read = |file: &str| home.read(&format!("{REPLICA_1}/{file}"));
    // Removing a replica revokes its certificate. Neither the removal nor the addition replaces the key of replica-1.
    let key = read("tls.key");
    home.ok("remove-host replica-2");
    assert!(!home.accepts(REPLICA_1, REPLICA_2));
    assert!(home.ok("add-host --replicas b").contains("member add replica-3 --peer b:2380"));
    assert!(home.accepts(REPLICA_1, "processes/replica-3") && key == read("tls.key"));
    let config = read("config.toml");
    assert!(config.contains("replica-3=b:2380") && !config.contains("replica-2="), "{config}");
    let expected = [
        "replica-1 replica 127.0.0.1 2379 2380",
        "jobmaster-1 jobmaster j 8092 -",
        "replica-3 replica b 2379 2380",
    ];
    assert_eq!(home.read("PROCESSES").lines().skip(1).collect::<Vec<_>>(), expected);
    home.ok("remove-host b");
    // `localhost` is 127.0.0.1, the host of the last replica.
    home.fails("remove-host localhost", exit::CONFLICT, "no replica");
}

/// There is no `dispatcher.toml` to enable separate JobMasters, so the file JOB_MASTERS alone enables them.
#[test]
fn init_needs_only_the_host_lists() {
    let home = Home::new();
    let conf = home.0.path().join("conf");
    std::fs::create_dir(&conf).unwrap();
    for file in ["REPLICAS", "DISPATCHERS", "JOB_MASTERS"] {
        std::fs::write(conf.join(file), "127.0.0.1\n").unwrap();
    }
    assert!(home.ok("init").contains("jobmaster-1"));
}

#[test]
fn renewal_keeps_the_old_certificate_valid_until_it_is_revoked() {
    let home = Home::new();
    home.ok("init --replicas a,b");
    home.copy_replica_1("old");
    home.ok("cert renew");
    assert_ne!(home.read("old/tls.key"), home.read(&format!("{REPLICA_1}/tls.key")));
    assert!(home.accepts(REPLICA_2, "old") && home.accepts(REPLICA_2, REPLICA_1));
    // `--superseded` revokes only the older certificate. Without the flag, the current certificate is revoked too.
    home.ok("cert revoke replica-1 --superseded");
    assert!(!home.accepts(REPLICA_2, "old") && home.accepts(REPLICA_2, REPLICA_1));
    home.ok("cert revoke replica-1");
    home.ok("cert renew");
    assert!(!home.accepts(REPLICA_2, REPLICA_1), "renewing all must not undo a revocation");
    home.fails("cert renew replica-1 nobody", exit::NOT_FOUND, "nobody");
    // A renewal that names the revoked process does give it a valid certificate.
    home.ok("cert renew replica-1");
    assert!(home.accepts(REPLICA_2, REPLICA_1));
    assert_eq!(home.ok("cert list").matches("revoked").count(), 2, "the first two certificates of replica-1");
}

#[test]
fn each_step_of_a_ca_rotation_is_compatible_with_the_previous_step() {
    let home = Home::new();
    home.ok("init --replicas a,b,c");
    // This revocation must stay in effect through every step.
    home.ok("cert revoke replica-3");
    for (step, out_of_order_step) in [("start", "reissue"), ("reissue", "finish"), ("finish", "start")] {
        // The error names the step that is due.
        home.fails(&format!("rotate-ca {out_of_order_step}"), exit::CONFLICT, step);
        let previous = format!("before-{step}");
        home.copy_replica_1(&previous);
        home.ok(&format!("rotate-ca {step}"));
        assert!(home.accepts(&previous, REPLICA_2) && home.accepts(REPLICA_2, &previous), "{step}");
        assert!(!home.accepts(REPLICA_2, "processes/replica-3"), "{step} undid a revocation");
    }
    assert!(!home.accepts(REPLICA_2, "before-reissue"), "the old CA is still trusted");
    assert_eq!(home.read("users/admin/ca.crt"), home.read("ca/ca-2.crt"));
}

#[test]
fn a_flink_cluster_gets_a_certificate_for_its_id_and_lines_for_its_config() {
    let home = Home::new();
    home.ok("init --hosts 10.0.0.1");
    home.fails("cert issue a/b --role flink", exit::USAGE, "the cluster id \"a/b\" is invalid");
    home.fails("cert issue root --role flink", exit::USAGE, "superuser");
    // The leading slash is not part of the name in the certificate, or of its folder.
    assert!(home.ok("cert issue /prices --role flink").ends_with("users/prices/flink.yaml\n"));
    let holder = pki::inspect(home.read("users/prices/tls.crt").as_bytes()).unwrap().remove(0);
    assert_eq!((holder.common_name.as_str(), holder.role), ("prices", Some(Role::Flink)));
    let config = home.read("users/prices/flink.yaml");
    assert!(
        config.contains("endpoints: \"10.0.0.1:2379\"\n") && config.contains("/prices/tls.key\"\n"),
        "{config}"
    );
}
