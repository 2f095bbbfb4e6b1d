//! Encodes certificates and a private key as a Java KeyStore (JKS), because Flink's client cannot read PEM.
//!
//! Every Java version reads JKS. The format's encryption is obsolete and the password is a constant, so only the
//! file's permissions protect the key, as they do in the PEM file.

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use crate::constraints::{Constraints, Purpose, parse};
use crate::source::Tls;
use crate::verify::on_calendar;

/// The password of every JKS file and of its key. Java requires one.
pub const JAVA_STORE_PASSWORD: &str = "changeit";

const MAGIC_AND_VERSION: [u8; 8] = [0xFE, 0xED, 0xFE, 0xED, 0, 0, 0, 2];
const KEY_ENTRY: u32 = 1;
const TRUSTED_ENTRY: u32 = 2;
/// A constant of the format, hashed between the password and the content.
const CHECKSUM_SEPARATOR: &[u8] = b"Mighty Aphrodite";

const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
const VERSION_0: &[u8] = &[2, 1, 0];
/// 1.3.6.1.4.1.42.2.17.1.1, the key protection of JKS, with null parameters.
const KEY_PROTECTION: &[u8] = &[6, 10, 0x2B, 6, 1, 4, 1, 0x2A, 2, 0x11, 1, 1, 5, 0];
/// 1.2.840.113549.1.1.1, with null parameters.
const RSA: &[u8] = &[6, 9, 0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 1, 5, 0];
/// 1.2.840.10045.2.1; its parameter is the curve.
const ELLIPTIC: &[u8] = &[6, 7, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 2, 1];
/// P-256, P-384 and P-521.
const CURVES: [&[u8]; 3] = [
    &[6, 8, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 3, 1, 7],
    &[6, 5, 0x2B, 0x81, 4, 0, 0x22],
    &[6, 5, 0x2B, 0x81, 4, 0, 0x23],
];

impl Tls {
    /// Returns the current CAs as a JKS file, or `None` without a CA file.
    ///
    /// Java checks neither the dates nor the extended key usage of a trust anchor, so those that cannot vouch for a
    /// server now are left out.
    pub fn java_trust_store(&self) -> Option<Vec<u8>> {
        let (trust, constraints) = (
            self.material().trust?,
            Constraints { purpose: Purpose::Server, now: on_calendar(UnixTime::now()) },
        );
        let is_usable = |der: &&CertificateDer<'_>| {
            parse(der).is_ok_and(|it| constraints.check_fields(&it, usize::MAX).is_ok())
        };
        let usable: Vec<_> = trust.certificates.iter().filter(is_usable).collect();
        let mut store = Writer::new(usable.len());
        for (index, authority) in usable.into_iter().enumerate() {
            store.entry(TRUSTED_ENTRY, &format!("ca-{index}"));
            store.certificate(authority);
        }
        Some(store.finish())
    }

    /// Returns the current certificate and its private key as a JKS file, or `None` without a certificate.
    pub fn java_key_store(&self) -> Option<Vec<u8>> {
        let own = self.material().own?;
        let protected = der(OCTET_STRING, &[&protect(&pkcs8(&own.secret)?)]);
        let mut store = Writer::new(1);
        store.entry(KEY_ENTRY, "client");
        store.bytes(&der(SEQUENCE, &[&der(SEQUENCE, &[KEY_PROTECTION]), &protected]));
        store.count(own.key.cert.len());
        own.key.cert.iter().for_each(|certificate| store.certificate(certificate));
        Some(store.finish())
    }
}

/// Converts a key to PKCS #8, the only form that JKS holds.
fn pkcs8(key: &PrivateKeyDer<'_>) -> Option<Vec<u8>> {
    let bytes = key.secret_der();
    let algorithm = match key {
        PrivateKeyDer::Pkcs8(_) => return Some(bytes.to_vec()),
        PrivateKeyDer::Pkcs1(_) => der(SEQUENCE, &[RSA]),
        _ => {
            let is_named = |curve: &&[u8]| bytes.windows(curve.len()).any(|window| window == *curve);
            der(SEQUENCE, &[ELLIPTIC, CURVES.into_iter().find(is_named)?])
        }
    };
    Some(der(SEQUENCE, &[VERSION_0, &algorithm, &der(OCTET_STRING, &[bytes])]))
}

/// Returns a salt, the key XORed with a chain of hashes of that salt, and a checksum.
fn protect(key: &[u8]) -> Vec<u8> {
    let mut mask = hash_with_password(&[b"salt", key]);
    let mut protected = mask.clone();
    for block in key.chunks(mask.len()) {
        mask = hash_with_password(&[&mask]);
        protected.extend(block.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
    }
    protected.extend(hash_with_password(&[key]));
    protected
}

fn hash_with_password(parts: &[&[u8]]) -> Vec<u8> {
    let mut hash = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    JAVA_STORE_PASSWORD.encode_utf16().for_each(|unit| hash.update(&unit.to_be_bytes()));
    parts.iter().for_each(|part| hash.update(part));
    hash.finish().as_ref().to_vec()
}

/// Encodes one DER value.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut length: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    if !(1..0x80).contains(&content.len()) {
        length.insert(0, if content.is_empty() { 0 } else { 0x80 | length.len() as u8 });
    }
    [&[tag][..], &length, &content].concat()
}

/// Writes the fields of a store, in the encoding of Java's `DataOutputStream`.
struct Writer(Vec<u8>);

impl Writer {
    fn new(entries: usize) -> Self {
        let mut writer = Self(MAGIC_AND_VERSION.to_vec());
        writer.count(entries);
        writer
    }

    fn count(&mut self, count: usize) {
        self.0.extend((count as u32).to_be_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.0.extend(bytes);
    }

    fn text(&mut self, text: &str) {
        self.0.extend((text.len() as u16).to_be_bytes());
        self.0.extend(text.as_bytes());
    }

    fn entry(&mut self, kind: u32, alias: &str) {
        self.0.extend(kind.to_be_bytes());
        self.text(alias);
        let created_ms = 0_u64;
        self.0.extend(created_ms.to_be_bytes());
    }

    fn certificate(&mut self, certificate: &[u8]) {
        self.text("X.509");
        self.bytes(certificate);
    }

    fn finish(mut self) -> Vec<u8> {
        let checksum = hash_with_password(&[CHECKSUM_SEPARATOR, &self.0]);
        self.0.extend(checksum);
        self.0
    }
}
