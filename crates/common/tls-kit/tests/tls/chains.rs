//! Tests which certificate chains are accepted from clients and from servers. `testdata/chains.txt` lists the cases. An
//! *anchor* is a trusted certificate in the CA file.
//!
//! A chain such as `"ca days=1 > v1"` lists certificates from the root to the leaf, separated by `>`. Each signs the next.
//! Its words describe a certificate: `ca` is a CA, `v1` is X.509 version 1, `self` is self-signed, `trusted` is an anchor
//! (by default, the first one), and no word at all is an ordinary leaf. `chains.txt` explains the other words.
//! Certificate number N, from 0, is written to `N.crt` and `N.key`. As an issuer, it is named `caN`.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tls_kit::pki::{Ca, inspect};
use tls_kit::{Protocol, Version};
use tokio_rustls::TlsConnector;

use super::openssl::Openssl;
use super::*;

/// Returns an endpoint that has an ordinary certificate and trusts the CA file in `files`.
fn verifier(pki: &TestPki, files: &Openssl, version: Version) -> Tls {
    let mut options = pki.options(Some(&pki.issue("verifier", None)));
    options.ca = Setting::new("ca", files.path("ca.crt"));
    options.protocol = Protocol::new(version, version, &[]).unwrap();
    Tls::load(options).unwrap()
}

/// Returns an endpoint that presents the chain in `files`.
fn presenter(pki: &TestPki, files: &Openssl) -> Result<Tls, String> {
    let mut options =
        pki.options(Some(&TestCert { cert: files.path("tls.crt"), key: files.path("tls.key") }));
    options.allow_expired = true;
    Tls::load(options).map_err(|error| error.to_string())
}

/// Presents the chain as a client, and returns the common name that the server authenticates.
async fn as_client(pki: &TestPki, files: &Openssl, version: Version) -> Result<String, String> {
    let (_, server) =
        connect(&mutual_acceptor(&verifier(pki, files, version)), &presenter(pki, files)?.connector())
            .await?;
    Ok(server.identity.unwrap().common_name.clone())
}

/// Presents the chain as a server, and returns the client's error if it rejects the chain.
async fn as_server(pki: &TestPki, files: &Openssl, version: Version) -> Result<(), String> {
    let acceptor = presenter(pki, files)?.acceptor(AcceptPolicy::new("test", ClientAuth::None)).unwrap();
    connect(&acceptor, &verifier(pki, files, version).connector()).await.map(drop)
}

#[tokio::test]
async fn campaign_each_chain_is_accepted_or_rejected_with_its_cause() {
    let Some(files) = Openssl::or_skip_test() else { return };
    let pki = TestPki::new();
    let mut mismatches = Vec::new();
    let rows = include_str!("../../testdata/chains.txt").lines();
    // Each row runs openssl several times, so a quick run checks only every eighth row.
    let stride = testkit::campaign_size(8, 1);
    for row in rows.filter(|row| !row.is_empty() && !row.starts_with('#')).step_by(stride) {
        let [name, chain, etcd_verdict, expected] = row.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        assert!(
            etcd_verdict == "accepts" || expected != "ok",
            "{name} must not be accepted if etcd rejects it"
        );
        let leaf: Vec<_> = chain.rsplit('>').next().unwrap().split_whitespace().collect();
        // The user is the leaf's common name, which defaults to "root".
        let user = leaf.iter().find_map(|word| word.strip_prefix("cn=")).unwrap_or("root");
        // In a row, THIS is the extended key usage of the side under test, and OTHER is that of the opposite side.
        files.write_chain(&chain.replace("THIS", "clientAuth").replace("OTHER", "serverAuth"));
        for version in [Version::Tls12, Version::Tls13] {
            let result = as_client(&pki, &files, version).await;
            let is_as_expected = match &result {
                Ok(authenticated) => expected == "ok" && authenticated == user,
                // A rejected client sees only a TLS alert, so its error is not compared with the cause.
                Err(_) => expected != "ok",
            };
            if !is_as_expected {
                mismatches.push(format!("{name} as a client in {version:?}: {result:?}"));
            }
        }
        if chain.contains("THIS") || chain.contains("OTHER") {
            files.write_chain(&chain.replace("THIS", "serverAuth").replace("OTHER", "clientAuth"));
        }
        // A server certificate must also name the host, which a client certificate need not.
        let lacks_host_name = leaf.contains(&"v1") || leaf.contains(&"subjectAltName=DNS:a.example");
        let expected =
            if lacks_host_name && expected == "ok" { "no subject alternative name" } else { expected };
        for version in [Version::Tls12, Version::Tls13] {
            let result = as_server(&pki, &files, version).await;
            let is_as_expected = match &result {
                Ok(()) => expected == "ok",
                Err(error) => expected != "ok" && error.contains(expected),
            };
            if !is_as_expected {
                mismatches.push(format!("{name} as a server in {version:?}: {result:?}"));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[tokio::test]
async fn a_client_without_the_private_key_of_its_certificate_is_rejected() {
    let Some(files) = Openssl::or_skip_test() else { return };
    let pki = TestPki::new();
    // A version 1 leaf, an ordinary leaf, and a self-signed leaf that is its own anchor.
    for chain in ["ca > v1", "ca >", "basicConstraints=CA:FALSE"] {
        files.write_chain(chain);
        let other_key = PrivateKeyDer::from_pem_file(pki.issue("other", None).key).unwrap();
        let key = CertifiedKey::new(
            vec![CertificateDer::from_pem_file(files.path("tls.crt")).unwrap()],
            rustls::crypto::aws_lc_rs::sign::any_supported_type(&other_key).unwrap(),
        );
        let mut config = pki.connector(None).config(&[]);
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
        let connector = TlsConnector::from(Arc::new(config));
        for version in [Version::Tls12, Version::Tls13] {
            let acceptor = mutual_acceptor(&verifier(&pki, &files, version));
            let (client_end, server_end) = duplex(1 << 16);
            let client = async {
                let stream = connector.connect("localhost".try_into().unwrap(), client_end).await;
                stream?.read_u8().await
            };
            let server = async { acceptor.accept(server_end, None).await.is_some() };
            let (client, is_accepted) = tokio::join!(client, server);
            // `DecryptError` is the TLS alert for a handshake signature that does not verify.
            assert!(
                !is_accepted && client.unwrap_err().to_string().contains("DecryptError"),
                "{chain} in {version:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_reloaded_anchor_is_checked_and_a_v1_certificate_can_be_revoked() {
    let Some(files) = Openssl::or_skip_test() else { return };
    let pki = TestPki::new();
    files.write_chain("ca > v1");
    let original_anchor = files.read("ca.crt");
    let client = presenter(&pki, &files).unwrap().connector();
    let mut options = verifier(&pki, &files, Version::Tls13).options().clone();
    options.crl = Setting::new("crl", pki.crl_file());
    let tls = Tls::load(options).unwrap();
    let acceptor = mutual_acceptor(&tls);
    // Reissue the anchor without the CA flag. After a reload, it must no longer validate the client.
    files.write("ext.cnf", "basicConstraints=CA:FALSE");
    let demoted = files.run("x509 -in 0.crt -key 0.key -clrext -extfile ext.cnf");
    for (bundle, is_accepted) in [(&demoted, false), (&original_anchor, true)] {
        files.write("ca.crt", bundle);
        tls.reload();
        assert_eq!(connect(&acceptor, &client).await.is_ok(), is_accepted);
    }
    // The original anchor is trusted again. Revoke the v1 client certificate with it.
    let ca = Ca::load(original_anchor.as_bytes(), files.read("0.key").as_bytes()).unwrap();
    let serial = inspect(files.read("tls.crt").as_bytes()).unwrap().remove(0).serial;
    fs::write(pki.crl_file(), ca.revocation_list(&[serial]).unwrap()).unwrap();
    tls.reload();
    assert_fails(connect(&acceptor, &client).await, "is revoked");
}

/// A clock that always returns the same time.
#[derive(Debug)]
struct FixedTime(SystemTime);

impl rustls::time_provider::TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        self.0.duration_since(SystemTime::UNIX_EPOCH).ok().map(UnixTime::since_unix_epoch)
    }
}

#[tokio::test]
async fn the_dates_of_an_anchor_are_checked_at_each_handshake() {
    let Some(files) = Openssl::or_skip_test() else { return };
    let pki = TestPki::new();
    // In two days, the anchor has expired but the leaf has not.
    files.write_chain("ca days=1 > days=3");
    let assert_rejected_at = async |now, cause| {
        let acceptor =
            presenter(&pki, &files).unwrap().acceptor(AcceptPolicy::new("test", ClientAuth::None)).unwrap();
        let mut config = verifier(&pki, &files, Version::Tls13).connector().config(&[]);
        config.time_provider = Arc::new(FixedTime(now));
        let (client_end, server_end) = duplex(1 << 16);
        let client =
            TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), client_end);
        let (client, _) = tokio::join!(client, acceptor.accept(server_end, None));
        assert_fails(client.map_err(|error| explain(&error).unwrap()), cause);
    };
    assert_rejected_at(
        SystemTime::now() + Duration::from_secs(2 * 24 * 3600),
        "the issuer \"ca0\" expired on",
    )
    .await;

    // `Ca::issue` backdates a certificate by an hour. So half an hour ago the leaf was valid, but its CA was not yet.
    let ca = Ca::load(files.read("0.crt").as_bytes(), files.read("0.key").as_bytes()).unwrap();
    let issued = ca.issue(&TestPki::request("a", None)).unwrap();
    files.write("tls.crt", issued.cert_pem);
    files.write("tls.key", issued.key_pem);
    assert_rejected_at(
        SystemTime::now() - Duration::from_secs(1800),
        "the issuer \"ca0\" is not valid before",
    )
    .await;
}

#[test]
fn the_java_trust_store_has_only_anchors_that_are_valid_for_servers() {
    let Some(files) = Openssl::or_skip_test() else { return };
    // Three anchors: an expired one, one that is only for clients, and a valid one.
    files.write_chain("ca trusted days=-1 > ca trusted self extendedKeyUsage=clientAuth > ca trusted self >");
    let store = files.load().unwrap().java_trust_store().unwrap();
    let has = |name: &str| {
        let der = CertificateDer::from_pem_file(files.path(name)).unwrap();
        store.windows(der.len()).any(|window| window == &der[..])
    };
    assert!(!has("0.crt"), "the expired anchor");
    assert!(!has("1.crt"), "the anchor for clients");
    assert!(has("2.crt"), "the valid anchor");
}
