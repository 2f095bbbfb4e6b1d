//! Tests the etcd conventions that systemd units, container images and scripts rely on: environment variables, the
//! config file, the ready log line, `sd_notify`, and a clean exit.

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use crate::etcd::member::{FREE_PORT_FLAGS, Member};
use crate::support::{get, run, wait_until_ok};
use testkit::closed_port;

/// Returns the value of one series from `/metrics`.
fn metric(client: &str, name: &str) -> String {
    let text = wait_until_ok(client, "/metrics");
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in\n{text}")).to_owned()
}

#[test]
fn a_member_logs_and_notifies_that_it_is_ready_and_exits_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let notified = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    notified.set_read_timeout(Some(crate::support::TIMEOUT)).unwrap();
    // As in etcd, a flag may have a single dash. `-max-wals` is accepted but has no effect, which causes a warning.
    let mut member =
        Member::start_with(&[FREE_PORT_FLAGS, &["--name", "infra0", "-max-wals", "7"]].concat(), |command| {
            command
                .current_dir(dir.path())
                .env_remove("HOME")
                .env("NOTIFY_SOCKET", dir.path().join("notify"));
        });
    let client = member.ready();
    assert_eq!(get(&client, "/readyz").status, 200, "the member must serve once it logs that it is ready");
    let mut message = [0; 32];
    let length = notified.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1\n");
    assert!(dir.path().join("infra0.etcd").is_dir(), "the data directory has etcd's name");
    assert!(member.stop().success());
    for line in &member.log {
        for field in ["level", "ts", "caller", "msg"] {
            assert!(line[field].is_string(), "no {field} in {line}");
        }
        assert_ne!(line["level"], "error", "{line}");
    }
    let warned = |text: &str| member.log.iter().any(|line| line["msg"].as_str().unwrap().contains(text));
    assert!(warned("--max-wals has no effect") && !warned("--name"), "{:#?}", member.log);
}

#[test]
fn every_listen_url_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, three, metrics] = [(); 4].map(|()| closed_port().to_string());
    let flags = [
        format!("--data-dir={}", dir.path().display()),
        format!("--listen-client-urls=http://{one},http://{two}"),
        format!("--advertise-client-urls=http://{one},http://{two}"),
        format!("--listen-client-http-urls=http://{three}"),
        format!("--listen-metrics-urls=http://{metrics}"),
        "--listen-peer-urls=http://127.0.0.1:0".to_owned(),
    ];
    let mut member = Member::start(&flags.each_ref().map(String::as_str));
    assert_eq!(member.ready(), one);
    for address in [&one, &two, &three, &metrics] {
        assert_eq!(get(address, "/readyz").status, 200, "{address}");
        assert_eq!(metric(address, "etcd_server_is_leader"), "1");
        // The metrics port serves only probes and metrics.
        let expected = if *address == metrics { 404 } else { 200 };
        assert_eq!(get(address, "/version").status, expected, "{address}");
    }
}

#[test]
fn flags_take_precedence_over_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    let mut member =
        Member::start_with(&[FREE_PORT_FLAGS, &["--quota-backend-bytes=1000000"]].concat(), |command| {
            command.env("ETCD_DATA_DIR", dir.path().join("data")).env("ETCD_QUOTA_BACKEND_BYTES", "7");
            // etcd has no such variable.
            command.env("ETCD_QUOTA_BYTES", "8");
        });
    let client = member.ready();
    assert!(dir.path().join("data").is_dir());
    assert_eq!(metric(&client, "etcd_server_quota_backend_bytes"), "1000000");
    let messages: Vec<_> = member.log.iter().map(|line| line["msg"].as_str().unwrap()).collect();
    assert!(
        messages.contains(&"ETCD_QUOTA_BACKEND_BYTES is ignored: --quota-backend-bytes was given"),
        "{messages:?}"
    );
    assert!(
        messages
            .iter()
            .any(|text| text.starts_with("ignoring unknown environment variable ETCD_QUOTA_BYTES")),
        "{messages:?}"
    );
}

/// Returns a config file with the keys of the one that etcd's packages install, but with test addresses.
fn config_file(dir: &Path) -> String {
    format!(
        "\
name: 'from-file'
data-dir: {}
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 1000000
listen-peer-urls: http://127.0.0.1:0
listen-client-urls: http://127.0.0.1:0
max-snapshots: 5
cors:
discovery-fallback: 'proxy'
initial-cluster:
initial-cluster-token: 'etcd-cluster'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
client-transport-security:
  cert-file:
  client-cert-auth: false
  auto-tls: false
peer-transport-security:
  trusted-ca-file:
  auto-tls: false
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: \"1\"
cipher-suites: [
  TLS_A,
  TLS_B
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
",
        dir.join("from-file").display()
    )
}

#[test]
fn a_config_file_overrides_all_flags_and_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("etcd.yml");
    std::fs::write(&file, config_file(dir.path())).unwrap();
    let mut member =
        Member::start_with(&["--config-file", file.to_str().unwrap(), "--name=flag"], |command| {
            command.current_dir(dir.path()).env("ETCD_DATA_DIR", dir.path().join("other"));
        });
    let client = member.ready();
    assert_eq!(metric(&client, "etcd_server_quota_backend_bytes"), "1000000");
    assert!(dir.path().join("from-file").is_dir() && !dir.path().join("other").exists());
    for ignored in ["--name is ignored", "ETCD_DATA_DIR is ignored"] {
        let is_logged = member.log.iter().any(|line| line["msg"].as_str().unwrap().starts_with(ignored));
        assert!(is_logged, "{ignored}: {:#?}", member.log);
    }
}

#[test]
fn versions_and_help_are_printed_on_stdout() {
    let version = run(&["etcd", "--version"]);
    assert!(version.status.success());
    let version = String::from_utf8(version.stdout).unwrap();
    let lines: Vec<_> = version.lines().collect();
    assert_eq!(lines, ["etcd Version: 3.7.0", concat!("Metastore Version: ", env!("CARGO_PKG_VERSION"))]);
    for flag in ["--help", "-h", "-help"] {
        let help = run(&["etcd", flag]);
        assert!(
            help.status.success() && String::from_utf8(help.stdout).unwrap().contains("--listen-client-urls")
        );
    }
}
