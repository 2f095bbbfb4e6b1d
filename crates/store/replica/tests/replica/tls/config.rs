//! Tests that invalid TLS settings are rejected, both by the config check and at startup.

use replica::{Replica, ReplicaOptions};
use server_runtime::Shutdown;
use tempfile::TempDir;
use testkit::pki::TestPki;
use tls_kit::Role;

use super::use_files;
use crate::rig::{options, within};

type Change<'a> = &'a dyn Fn(&mut ReplicaOptions);

#[tokio::test]
async fn the_config_check_and_the_start_fail_with_the_same_error() {
    let dir = TempDir::new().unwrap();
    let pki = TestPki::new();
    let role = Some(Role::Replica);
    let mut valid = options(&dir);
    use_files(&mut valid, &pki, &pki.issue("r1", role));
    valid.security.enable = true;
    let other = pki.issue("r2", role);
    let node = pki.issue("n1", Some(Role::Node));
    let expired = pki.issue_expired("r3", role);
    let cases: [(Change, &str); 10] = [
        (&|options| options.security.key_file = other.key.clone(), "does not match"),
        (
            &|options| options.tls.peer_ca_file = "/no/such/ca.crt".into(),
            "tls.peer.ca-file \"/no/such/ca.crt\"",
        ),
        (&|options| use_files(options, &pki, &expired), "expired"),
        (&|options| use_files(options, &pki, &other), "names \"r2\", but node.name is \"r1\""),
        (
            &|options| {
                options.tls.peer_cert_file = node.cert.clone();
                options.tls.peer_key_file = node.key.clone();
            },
            "not replica",
        ),
        // The certificate is valid only for `localhost`, 127.0.0.1 and ::1.
        (&|options| options.advertise_client = "localhost,store.example".into(), "not for \"store.example\""),
        (&|options| options.advertise_peer = "127.0.0.9".into(), "not for \"127.0.0.9\""),
        (&|options| options.tls.peer_plaintext = vec![options.listen_peer], "security.enable forbids"),
        (&|options| options.tls.client_mixed = vec![options.listen_client], "security.enable forbids"),
        (
            &|options| {
                options.security = Default::default();
                options.tls.peer_names = vec!["r1".into()];
            },
            "needs tls.cert-file",
        ),
    ];
    for (change, expected) in cases {
        let mut options = valid.clone();
        change(&mut options);
        let error = options.check().expect_err(expected).to_string();
        assert!(error.contains(expected) && error.lines().count() == 1, "{error}");
        let started = within("the start to fail", Replica::start(options, None, &Shutdown::new())).await;
        assert_eq!(started.err().map(|error| error.to_string()), Some(error));
    }
    // Two configurations pass the check: a secured port on all interfaces, and, without `security.enable`, an advertised
    // host that the certificate lacks.
    valid.advertise_client = "localhost".into();
    valid.listen_client = "0.0.0.0:0".parse().unwrap();
    valid.check().expect("a secured port needs no security.insecure");
    valid.security.enable = false;
    valid.insecure = true;
    valid.advertise_client = "store.example".into();
    valid.check().expect("without security.enable, a missing name is a warning");
    assert!(!valid.data_dir.exists(), "neither a check nor a failed start may create the data directory");
}
