//! Tests that certificate and key files load in many encodings and layouts, and tests the errors for unusable files.

use std::fs;

use tls_kit::pki::check_pair;

use super::openssl::Openssl;
use super::*;

/// Rewrites the text of a PEM file, as an editor or another tool might.
type Variant<'a> = &'a dyn Fn(&str) -> Vec<u8>;

#[tokio::test]
async fn pem_files_load_despite_other_encodings_whitespace_and_extra_text() {
    let (pki, other) = (TestPki::new(), TestPki::new());
    let cert = pki.issue("r1", None);
    let files =
        [&cert.cert, &cert.key, &pki.ca_file(), &pki.crl_file()].map(|path| (path.clone(), read(path)));
    let other_ca = read(&other.ca_file());
    let variants: [Variant; 7] = [
        // A byte order mark and CRLF.
        &|text| format!("\u{FEFF}{}", text.replace('\n', "\r\n")).into(),
        // UTF-16.
        &|text| format!("\u{FEFF}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        // Indentation and blank lines.
        &|text| format!("  {}", text.replace('\n', " \n\n  ")).into(),
        // Leading text, and no final newline.
        &|text| format!("0 subject=CN = caf\u{E9}\n{}", text.trim_end()).into(),
        // Another certificate follows without a newline.
        &|text| format!("{}{other_ca}", text.trim_end()).into(),
        // CR line endings.
        &|text| text.replace('\n', "\r").into(),
        // A header inside the PEM section.
        &|text| text.replacen("-----\n", "-----\nComment: from the vault\n\n", 1).into(),
    ];
    for variant in variants {
        for (path, text) in &files {
            fs::write(path, variant(text)).unwrap();
        }
        let tls = load(&pki, &cert);
        connect(&mutual_acceptor(&tls), &tls.connector()).await.unwrap();
    }
}

fn read(path: &std::path::Path) -> String {
    fs::read_to_string(path).unwrap()
}

#[test]
fn the_error_for_a_bad_file_is_one_line_that_names_the_file_and_the_cause() {
    let pki = TestPki::new();
    let (good, second, expired) = (pki.issue("a", None), pki.issue("b", None), pki.issue_expired("c", None));
    let file = |name: &str, content: &str| {
        let path = good.cert.with_file_name(name);
        fs::write(&path, content).unwrap();
        path
    };
    // The label is that of an encrypted key, and the content is no readable key.
    let encrypted = file("encrypted", &read(&good.cert).replace("CERTIFICATE", "ENCRYPTED PRIVATE KEY"));
    let mixed = good.cert.with_file_name("mixed");
    let utf16 = format!("\u{FEFF}{}", read(&good.cert));
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&mixed, [utf16, read(&second.cert).into()].concat()).unwrap();
    // Most expected texts start with the end of the quoted file path.
    for (cert, key, expected) in [
        (&good.cert, &second.key, "b.key\": the key does not match"),
        (&expired.cert, &expired.key, "c.crt\": the certificate expired"),
        (&good.key, &good.cert, "a.key\": the file contains no certificate"),
        (&good.cert, &good.cert, "a.crt\": the file contains no private key"),
        (&good.cert, &encrypted, "encrypted\": the key is encrypted"),
        (&file("cut", &read(&good.cert)[..200]), &good.key, "cut\": a PEM section is truncated"),
        (&file("wide", "-\0-\0"), &good.key, "wide\": the file has a NUL character"),
        (&mixed, &good.key, "mixed\": the file starts in UTF-16 and continues in UTF-8"),
        (&file("empty", ""), &good.key, "empty\": the file contains no certificate"),
        (&good.cert.with_file_name("missing"), &good.key, "missing\": cannot read"),
        (&"/dev/zero".into(), &good.key, "exceeds 8 MiB"),
        (&good.cert, &"".into(), "key must be set too"),
    ] {
        assert_fails(
            Tls::load(pki.options(Some(&TestCert { cert: cert.clone(), key: key.clone() }))),
            expected,
        );
    }
    // Files that load can still be wrong for their use: for another host, or from another CA.
    let tls = load(&pki, &good);
    tls.check_host("127.0.0.1").unwrap();
    tls.check_mutual().unwrap();
    assert_fails(tls.check_host("r1.example"), "but not for \"r1.example\"");
    assert_fails(load(&TestPki::new(), &good).check_mutual(), "not signed by a trusted CA");
}

/// OpenSSL's `req -x509` marks its certificate as a CA, and etcd's `--auto-tls` uses P-521.
#[tokio::test]
async fn a_self_signed_certificate_from_openssl_is_its_own_ca() {
    let Some(files) = Openssl::or_skip_test() else { return };
    files.write_chain("ca key=P-521"); // One self-signed CA certificate, for the name "localhost" only.
    let tls = files.load().unwrap();
    connect(&mutual_acceptor(&tls), &tls.connector()).await.unwrap();
    assert_fails(
        connect_to("127.0.0.1", &mutual_acceptor(&tls), &tls.connector()).await,
        "not valid for name",
    );
}

#[test]
fn a_key_is_recognized_by_its_content_not_its_pem_label() {
    let Some(files) = Openssl::or_skip_test() else { return };
    for kind in ["rsa:2048", "P-256", "P-521", "ed25519"] {
        files.write_chain(&format!("key={kind}")); // Writes a self-signed `0.crt`, and `0.key`.
        // The key in each format that OpenSSL can write for its kind.
        let mut forms = vec![files.read("0.key")];
        if kind != "ed25519" {
            forms.push(files.run("pkey -in 0.key -traditional"));
        }
        if kind.starts_with('P') {
            forms.push(files.run(&format!("ecparam -name {kind}")) + &files.run("ec -in 0.key"));
            forms.extend(
                ["-no_public", "-conv_form compressed"]
                    .map(|flag| files.run(&format!("ec -in 0.key {flag}"))),
            );
        }
        for form in forms {
            let label = form.lines().last().unwrap().trim_start_matches("-----END ").trim_end_matches('-');
            let relabelled = ["", "RSA ", "EC ", "ED25519 ", "ENCRYPTED "]
                .map(|prefix| form.replace(label, &format!("{prefix}PRIVATE KEY")));
            // The key must also be found after a certificate, and before or after a truncated PEM section.
            let cut = &form[..60];
            let surrounded = [files.read("0.crt") + &form, format!("{form}{cut}"), format!("{cut}\n{form}")];
            for text in relabelled.into_iter().chain(surrounded) {
                files.write("tls.key", &text);
                let tls = files.load().unwrap_or_else(|error| panic!("{error}\n{text}"));
                // The key store needs PKCS #8, so this also checks that each format can be converted.
                assert!(tls.java_key_store().is_some());
            }
        }
    }
}

#[test]
fn the_error_for_an_encrypted_key_says_that_it_is_encrypted() {
    let Some(files) = Openssl::or_skip_test() else { return };
    files.write_chain("key=P-256");
    for form in ["", "-traditional"] {
        files.write("tls.key", files.run(&format!("pkey -in 0.key -aes128 -passout pass:secret {form}")));
        assert_fails(files.load(), "the key is encrypted");
    }
}

/// Go, and therefore etcd, reads such a key. AWS-LC does not, so the loader must convert it.
#[test]
fn an_rsa_key_may_lack_the_null_parameter() {
    let Some(files) = Openssl::or_skip_test() else { return };
    files.write_chain("key=rsa:2048");
    let mut der = tls_kit::pki::private_key_der(files.read("0.key").as_bytes()).unwrap();
    // Remove the ASN.1 NULL (bytes 5, 0) from the algorithm identifier.
    assert_eq!(der.drain(20..22).collect::<Vec<_>>(), [5, 0]);
    // Shorten the DER lengths of the whole key and of its algorithm identifier to match.
    let length = u16::from_be_bytes([der[2], der[3]]) - 2;
    der[2..4].copy_from_slice(&length.to_be_bytes());
    der[8] -= 2;
    files.write("tls.key", der);
    assert!(files.load().unwrap().java_key_store().is_some());
}

#[test]
fn a_corrupt_self_signed_certificate_is_rejected_unless_its_subject_or_issuer_changed() {
    let issued = TestPki::request("r1", None).self_signed().unwrap();
    let (options, key) = (tls_kit::TlsOptions::default(), issued.key_pem.as_bytes());
    let der = x509_parser::pem::parse_x509_pem(issued.cert_pem.as_bytes()).unwrap().1.contents;
    check_pair(&options, &der, key).unwrap();
    for index in 0..der.len() {
        let mut damaged = der.clone();
        damaged[index] ^= 1;
        // If subject and issuer differ, the certificate looks CA-issued, so its signature cannot be checked with its
        // own key.
        let is_renamed = x509_parser::parse_x509_certificate(&damaged)
            .is_ok_and(|(_, cert)| cert.subject().as_raw() != cert.issuer().as_raw());
        assert!(check_pair(&options, &damaged, key).is_err() || is_renamed, "byte {index}");
    }
}
