//! Tests which certificates and protocols each side accepts.

use tls_kit::pki::KeyKind;
use tls_kit::{Protocol, Role, Version};

use super::*;

/// The maximum age of a revocation report that `is_reported_revoked` considers.
const AT_ANY_TIME: std::time::Duration = std::time::Duration::MAX;

#[tokio::test]
async fn a_listener_accepts_only_valid_certificates_of_its_ca() {
    let (pki, other) = (TestPki::new(), TestPki::new());
    let (valid, revoked) = (pki.issue("ann", Some(Role::Admin)), pki.issue("bob", None));
    pki.revoke(&revoked);
    let tls = load(&pki, &pki.issue("r1", Some(Role::Replica)));
    let (client, server) = connect(&mutual_acceptor(&tls), &pki.connector(Some(&valid))).await.unwrap();
    let identity = server.identity.unwrap();
    assert_eq!(identity.common_name, "ann");
    assert_eq!(identity.role, Some(Role::Admin));
    assert_eq!(client.peer_identity().unwrap().role, Some(Role::Replica));

    assert_fails(
        connect(&mutual_acceptor(&tls), &pki.connector(None)).await,
        "requires a client certificate",
    );
    let optional = tls.acceptor(AcceptPolicy::new("test", ClientAuth::Optional)).unwrap();
    let (_, anonymous) = connect(&optional, &pki.connector(None)).await.unwrap();
    assert_eq!(anonymous.identity, None);
    for (cert, cause) in [
        (other.issue("ann", Some(Role::Admin)), "does not trust the CA"),
        (pki.issue_expired("cay", None), "has expired"),
        (revoked, "is revoked"),
    ] {
        for acceptor in [&mutual_acceptor(&tls), &optional] {
            assert_fails(connect(acceptor, &pki.connector(Some(&cert))).await, cause);
        }
    }
}

/// The client has no CRL, so it can learn of its own revocation only from a server's TLS alert.
#[tokio::test]
async fn a_client_trusts_a_revocation_alert_only_from_a_replica() {
    let pki = TestPki::new();
    let cert = pki.issue("n1", Some(Role::Node));
    let client = tls_kit::Tls::load(pki.options(Some(&cert))).unwrap();
    pki.revoke(&cert);
    for role in [Role::Node, Role::Replica] {
        let server = load(&pki, &pki.issue("server", Some(role)));
        assert_fails(connect(&mutual_acceptor(&server), &client.connector()).await, "is revoked");
        assert_eq!(client.is_reported_revoked(AT_ANY_TIME), role == Role::Replica);
    }
    // Reissuing the certificate overwrites the client's files.
    pki.issue("n1", Some(Role::Node));
    client.reload();
    assert!(!client.is_reported_revoked(AT_ANY_TIME), "the report was about another certificate");
}

#[tokio::test]
async fn a_client_verifies_the_ca_the_name_and_the_role() {
    let (pki, other) = (TestPki::new(), TestPki::new());
    let server = load(&pki, &pki.issue("n1", Some(Role::Node)));
    let acceptor = server.acceptor(AcceptPolicy::new("test", ClientAuth::None)).unwrap();
    let trusting = pki.connector(None);
    for host in ["localhost", "127.0.0.1", "[::1]"] {
        connect_to(host, &acceptor, &trusting).await.unwrap();
    }
    assert_fails(connect_to("192.0.2.1", &acceptor, &trusting).await, "not valid for name");
    assert_fails(connect(&acceptor, &other.connector(None)).await, "not signed by a trusted CA");
    assert_fails(connect(&acceptor, &trusting.expecting(&[Role::Replica])).await, "role node, not replica");
    connect(&acceptor, &other.connector(None).without_verification()).await.unwrap();
}

#[tokio::test]
async fn a_role_comes_from_the_certificate_or_else_from_the_config() {
    let pki = TestPki::new();
    let mut options = pki.options(Some(&pki.issue("r1", None)));
    options.roles = vec![("r2".into(), Role::Replica), ("n1".into(), Role::Replica)];
    let policy =
        AcceptPolicy::new("test", ClientAuth::Required).with_rule(|peer| peer.require_role(&[Role::Replica]));
    let acceptor = Tls::load(options).unwrap().acceptor(policy).unwrap();
    for (name, role, is_accepted) in [
        ("r2", None, true),                // The config gives the role.
        ("r3", Some(Role::Replica), true), // The certificate gives the role.
        ("r4", None, false),               // Neither does.
        ("n1", Some(Role::Node), false),   // The certificate overrides the config.
    ] {
        let connector = pki.connector(Some(&pki.issue(name, role)));
        assert_eq!(connect(&acceptor, &connector).await.is_ok(), is_accepted, "{name}");
    }
}

#[tokio::test]
async fn versions_and_cipher_suites_restrict_the_handshake() {
    let pki = TestPki::new();
    let mut request = TestPki::request("d1", None);
    request.key = KeyKind::Rsa;
    let cert = pki.issue_request(&request);
    let endpoint = |min, max, suites: &[&str]| {
        let mut options = pki.options(Some(&cert));
        options.protocol =
            Protocol::new(min, max, &suites.iter().map(|&suite| suite.into()).collect::<Vec<_>>())?;
        Ok::<_, String>(Tls::load(options).unwrap())
    };
    let (tls12, tls13) = (Version::Tls12, Version::Tls13);
    let (gcm, chacha) = ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305");
    // This suite is not supported, and is ignored if the list has another.
    let legacy = "TLS_RSA_WITH_AES_128_CBC_SHA";
    let client = endpoint(tls12, tls12, &[gcm]).unwrap().connector();
    connect(&mutual_acceptor(&endpoint(tls12, tls13, &[legacy, gcm]).unwrap()), &client).await.unwrap();
    for server in [endpoint(tls13, tls13, &[]), endpoint(tls12, tls13, &[chacha])] {
        assert_fails(connect(&mutual_acceptor(&server.unwrap()), &client).await, "none of our TLS versions");
    }
    assert_fails(endpoint(tls13, tls12, &[]), "above the maximum");
    assert_fails(endpoint(tls12, tls13, &["AES"]), gcm); // The error for an unknown name lists the supported suites.
    assert_fails(endpoint(tls12, tls13, &[legacy]), "none of the cipher suites");
}

/// A listener that requires TLS tells a plain HTTP client to use https. With `allow_plain`, it passes the bytes on.
#[tokio::test]
async fn plain_text_gets_a_hint_unless_it_is_allowed() {
    let pki = TestPki::new();
    let tls = load(&pki, &pki.issue("r1", None));
    for request in ["GET / HTTP/1.1\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        for allow_plain in [false, true] {
            let mut policy = AcceptPolicy::new("test", ClientAuth::Required);
            policy.allow_plain = allow_plain;
            let (mut client_end, server_end) = duplex(1024);
            client_end.write_all(request.as_bytes()).await.unwrap();
            client_end.shutdown().await.unwrap();
            let accepted = tls.acceptor(policy).unwrap().accept(server_end, None).await;
            assert_eq!(accepted.is_some(), allow_plain);
            let mut received = String::new();
            if let Some(mut accepted) = accepted {
                accepted.stream.read_to_string(&mut received).await.unwrap();
                assert_eq!(received, request);
            } else {
                client_end.read_to_string(&mut received).await.unwrap();
                assert!(received.contains("use https://"), "{received:?}");
                // Only the HTTP/1.1 request gets an HTTP/1.1 response. "PRI" starts the preface of HTTP/2.
                assert_eq!(received.starts_with("HTTP/1.1 400"), request.starts_with("GET"));
            }
        }
    }
}
