//! Tests that changed files take effect without a restart, and that bad ones do not.

use std::fs;
use std::time::{Duration, SystemTime};

use tls_kit::Role;

use super::*;

#[tokio::test]
async fn a_new_ca_and_certificate_take_effect_and_keep_connections_open() {
    let (old, new) = (TestPki::new(), TestPki::new());
    let (cert, next) = (old.issue("r1", None), new.issue("r1", None));
    let (old_client, new_client) = (load(&old, &cert).connector(), load(&new, &next).connector());
    let tls = load(&old, &cert);
    let acceptor = mutual_acceptor(&tls);
    let (mut client, mut server) = connect(&acceptor, &old_client).await.unwrap();
    assert!(connect(&acceptor, &new_client).await.is_err());
    // Overwrite the server's files with those of the new CA.
    for (from, to) in [(new.ca_file(), old.ca_file()), (next.cert, cert.cert), (next.key, cert.key)] {
        fs::copy(from, to).unwrap();
    }
    // Wait for the background thread to reload the files. This test does not call `reload` itself.
    for _ in 0..600 {
        if connect(&acceptor, &new_client).await.is_ok() {
            // The connection from before the reload still works.
            client.write_u8(7).await.unwrap();
            client.flush().await.unwrap();
            assert_eq!(server.stream.read_u8().await.unwrap(), 7);
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the files were not reloaded");
}

#[tokio::test]
async fn a_bad_file_keeps_the_previous_one_in_service() {
    let pki = TestPki::new();
    let role = Some(Role::Replica);
    let cert = pki.issue("r1", role);
    let client = pki.connector(Some(&pki.issue("ann", None)));
    let tls = load(&pki, &cert);
    let acceptor = mutual_acceptor(&tls);
    let before = (tls.identity(), tls.expiries());
    // The certificate of r2 with the key of r1.
    let other_key = TestCert { key: cert.key.clone(), ..pki.issue("r2", role) };
    // A mismatched key, an expired certificate, and a certificate with another role.
    for bad in [other_key, pki.issue_expired("r3", role), pki.issue("n1", Some(Role::Node))] {
        let [new_cert, new_key] = [bad.cert, bad.key].map(|path| fs::read(path).unwrap());
        fs::write(&cert.cert, new_cert).unwrap();
        fs::write(&cert.key, new_key).unwrap();
        tls.reload();
        assert_eq!((tls.identity(), tls.expiries()), before);
    }
    // A missing key, an empty CA file, and an invalid CRL.
    fs::remove_file(&cert.key).unwrap();
    fs::write(pki.ca_file(), "").unwrap();
    fs::write(pki.crl_file(), "0").unwrap();
    tls.reload();
    connect(&acceptor, &client).await.unwrap();
}

#[tokio::test]
async fn a_revocation_ends_established_connections_of_that_certificate_only() {
    let pki = TestPki::new();
    let tls = load(&pki, &pki.issue("r1", None));
    let (ann, bob) = (pki.issue("ann", None), pki.issue("bob", None));
    let mut connections = Vec::new();
    for cert in [&ann, &bob] {
        connections.push(connect(&mutual_acceptor(&tls), &pki.connector(Some(cert))).await.unwrap());
    }
    pki.revoke(&ann);
    tls.reload();
    let (ann_is_open, bob_is_open) = (false, true);
    for ((mut client, mut server), is_open) in connections.into_iter().zip([ann_is_open, bob_is_open]) {
        client.write_u8(7).await.unwrap();
        client.flush().await.unwrap();
        assert_eq!(server.stream.read_u8().await.is_ok(), is_open);
        assert_eq!(server.stream.write_u8(7).await.is_ok(), is_open);
    }
}

/// Connects a user and a node to a listener that verifies users' certificates again.
async fn connect_user_and_node(pki: &TestPki, tls: &Tls, not_after: SystemTime) -> [Connection; 2] {
    let mut policy = AcceptPolicy::new("test", ClientAuth::Required);
    policy.reverifies_users = true;
    let acceptor = tls.acceptor(policy).unwrap();
    let connect_as = async |role: Role| {
        let mut request = TestPki::request(role.name(), Some(role));
        request.not_after = not_after;
        connect(&acceptor, &pki.connector(Some(&pki.issue_request(&request)))).await.unwrap()
    };
    [connect_as(Role::Admin).await, connect_as(Role::Node).await]
}

async fn is_open((client, server): &mut Connection) -> bool {
    client.write_u8(7).await.unwrap();
    client.flush().await.unwrap();
    let can_read = server.stream.read_u8().await.is_ok();
    assert_eq!(server.stream.write_u8(7).await.is_ok(), can_read);
    can_read
}

#[tokio::test]
async fn the_removal_of_a_ca_ends_the_connections_of_its_users_and_not_of_its_processes() {
    let (old, new) = (TestPki::new(), TestPki::new());
    let tls = load(&old, &old.issue("r1", None));
    let tomorrow = SystemTime::now() + Duration::from_secs(24 * 3600);
    let [mut user, mut node] = connect_user_and_node(&old, &tls, tomorrow).await;
    let [old_ca, new_ca] = [&old, &new].map(|pki| fs::read_to_string(pki.ca_file()).unwrap());
    fs::write(old.ca_file(), new_ca.clone() + &old_ca).unwrap();
    tls.reload();
    assert!(is_open(&mut user).await, "an added CA ended the connection");
    fs::write(old.ca_file(), new_ca).unwrap();
    tls.reload();
    assert!(!is_open(&mut user).await);
    assert!(is_open(&mut node).await);
}
