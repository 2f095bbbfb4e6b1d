//! Parses and validates key pairs, CA bundles and revocation lists.

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest;
use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use crate::constraints::SUPPORTED_KEYS;
use crate::error::TlsError;
use crate::file;
use crate::identity::{Identity, RevocationId, id_of, not_after, parse_certificate, revocation_id};
use crate::options::{Setting, TlsOptions};

/// A certificate chain and its key.
#[derive(Debug)]
pub(crate) struct KeyPair {
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) identity: Identity,
    /// The private key as it was read.
    pub(crate) secret: PrivateKeyDer<'static>,
}

impl KeyPair {
    pub(crate) fn parse(
        (cert_file, cert_bytes): (&Setting, &[u8]),
        (key_file, key_bytes): (&Setting, &[u8]),
        options: &TlsOptions,
    ) -> Result<Self, TlsError> {
        let chain = certificates(cert_bytes).map_err(|why| cert_file.error(why))?;
        check_leaf(&chain[0], options.allow_expired).map_err(|why| cert_file.error(why))?;
        let identity = Identity::parse(&chain[0], &options.roles).map_err(|why| cert_file.error(why))?;
        let secret = private_key(key_bytes).map_err(|why| key_file.error(why))?;
        let signer = any_supported_type(&secret)
            .map_err(|_| key_file.error(format!("unsupported key; {SUPPORTED_KEYS}")))?;
        // `CertifiedKey::keys_match` fails on the certificates that webpki does not read.
        let certified =
            parse_certificate(&chain[0]).map_err(|why| cert_file.error(why))?.tbs_certificate.subject_pki.raw;
        if signer.public_key().as_deref() != Some(certified) {
            return Err(key_file.error(format!(
                "the key does not match the first certificate in {:?}; use the key for which it was issued",
                cert_file.path
            )));
        }
        Ok(Self { key: Arc::new(CertifiedKey::new(chain, signer)), identity, secret })
    }
}

/// Returns at least one certificate.
pub(crate) fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = file::sections(bytes, |der| parse_certificate(&der).is_ok().then(|| der.into()))?;
    if found.is_empty() {
        return Err("the file contains no certificate; use a PEM file with a CERTIFICATE section".to_owned());
    }
    Ok(found)
}

/// Returns the first key. As in Go, its content decides between PKCS #8, PKCS #1 and SEC1, and not its label.
pub(crate) fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let missing = "the file contains no private key; use a PEM file with a PRIVATE KEY section";
    let der = file::key_section(bytes)?.ok_or(missing)?;
    PrivateKeyDer::try_from(rsa_key_without_null(&der).unwrap_or(der)).map_err(|_| {
        "the key is not PKCS #8, PKCS #1 or SEC1; convert it with `openssl pkey`, or an OpenSSH key with \
         `ssh-keygen -p -m PKCS8`"
            .to_owned()
    })
}

/// Unwraps an RSA key whose PKCS #8 algorithm lacks the NULL parameter. Go reads such a key, and AWS-LC does not.
fn rsa_key_without_null(der: &[u8]) -> Option<Vec<u8>> {
    const VERSION_AND_ALGORITHM: &[u8] = b"\x02\x01\x00\x30\x0b\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
    let (_, outer) = Any::from_der(der).ok()?;
    let (_, key) = Any::from_der(outer.data.strip_prefix(VERSION_AND_ALGORITHM)?).ok()?;
    Some(key.data.to_vec())
}

fn check_leaf(der: &[u8], allow_expired: bool) -> Result<(), String> {
    let certificate = parse_certificate(der)?;
    let (validity, now) = (certificate.validity(), (cluster_clock::now_ms() / 1000).cast_signed());
    if allow_expired {
        Ok(())
    } else if validity.not_after.timestamp() < now {
        Err(format!(
            "the certificate expired on {}; renew it, or correct this host's clock",
            validity.not_after
        ))
    } else if validity.not_before.timestamp() > now {
        Err(format!("the certificate is not valid before {}; check this host's clock", validity.not_before))
    } else {
        Ok(())
    }
}

/// The certificates that are trusted.
#[derive(Debug)]
pub(crate) struct Trust {
    /// What webpki reads of each of `certificates`, in the same order.
    pub(crate) roots: RootCertStore,
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

impl Trust {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let certificates = certificates(bytes)?;
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots
                .add(certificate.clone())
                .map_err(|error| format!("{error}; replace that CA certificate"))?;
        }
        let trust = Self { roots, certificates };
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(cluster_clock::now_ms());
        if trust.not_after(None).is_some_and(|end| end < now) {
            return Err("every CA certificate in the file has expired; add the current CA".to_owned());
        }
        Ok(trust)
    }

    /// The system's CAs, read at first use. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace them.
    pub(crate) fn system() -> Arc<Self> {
        static SYSTEM: LazyLock<Arc<Trust>> = LazyLock::new(|| {
            let mut roots = RootCertStore::empty();
            let mut certificates = rustls_native_certs::load_native_certs().certs;
            certificates.retain(|certificate| roots.add(certificate.clone()).is_ok());
            Arc::new(Trust { roots, certificates })
        });
        SYSTEM.clone()
    }

    /// When the CA of `own` expires. If the bundle does not contain it, when the last CA does.
    pub(crate) fn not_after(&self, own: Option<&KeyPair>) -> Option<SystemTime> {
        let top = own.and_then(|own| parse_certificate(own.key.cert.last()?).ok());
        let all = self.certificates.iter().filter_map(|der| parse_certificate(der).ok());
        let is_issuer = |subject: &[u8]| top.as_ref().is_some_and(|top| top.issuer().as_raw() == subject);
        all.map(|ca| (is_issuer(ca.subject().as_raw()), not_after(&ca))).max().map(|(_, end)| end)
    }
}

/// The revoked certificates.
///
/// As in etcd, the file is trusted configuration: its signatures and dates are not checked, and v1 lists work.
#[derive(Debug, Default)]
pub(crate) struct Revoked {
    ids: HashSet<RevocationId>,
    fingerprint: String,
}

impl Revoked {
    /// Returns the issuer and the serial number of each revoked certificate.
    pub(crate) fn entries(bytes: &[u8]) -> Result<BTreeSet<(String, Vec<u8>)>, String> {
        let lists = file::sections(bytes, |der| Some(CertificateRevocationListDer::from(der)))?;
        if lists.is_empty() {
            return Err(
                "the file contains no CRL; use a DER file, or PEM with an X509 CRL section".to_owned()
            );
        }
        let mut revoked = BTreeSet::new();
        for der in &lists {
            let (_, list) = CertificateRevocationList::from_der(der)
                .map_err(|_| "a CRL is malformed; copy or generate it again".to_owned())?;
            // Compared as text, because tools encode the same name with different string types.
            let issuer = list.issuer().to_string();
            let serials = list.iter_revoked_certificates().map(|entry| entry.serial().to_bytes_be());
            revoked.extend(serials.map(|serial| (issuer.clone(), serial)));
        }
        Ok(revoked)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let revoked = Self::entries(bytes)?;
        let parts = revoked.iter().flat_map(|(issuer, serial)| [issuer.as_bytes(), serial]);
        Ok(Self {
            ids: revoked.iter().map(|(issuer, serial)| id_of(issuer, serial)).collect(),
            fingerprint: if revoked.is_empty() { String::new() } else { fingerprint(parts) },
        })
    }

    pub(crate) fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    pub(crate) fn contains(&self, der: &[u8]) -> bool {
        !self.ids.is_empty() && revocation_id(der).is_some_and(|id| self.lists(&id))
    }

    pub(crate) fn lists(&self, id: &RevocationId) -> bool {
        self.ids.contains(id)
    }
}

/// Returns 16 hexadecimal digits of a hash of `parts`.
pub(crate) fn fingerprint(parts: impl Iterator<Item = impl AsRef<[u8]>>) -> String {
    let mut hash = digest::Context::new(&digest::SHA256);
    for part in parts {
        hash.update(&(part.as_ref().len() as u64).to_be_bytes());
        hash.update(part.as_ref());
    }
    let first = hash.finish().as_ref().first_chunk().copied().unwrap_or_default();
    format!("{:016x}", u64::from_be_bytes(first))
}
