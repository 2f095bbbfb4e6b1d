//! Checks the fields of each certificate in a path, including the trust anchor, as Go's `crypto/x509` does.
//!
//! The libraries build the path and verify its signatures, name constraints and policies. But webpki reads only the name,
//! the key and the name constraints of an anchor, AWS-LC accepts weak algorithms, and neither treats the extended key
//! usage as Go does. These checks can only reject a path that a library has verified, or a pinned certificate.

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};
use x509_parser::prelude::{GeneralName, ParsedExtension, X509Certificate, X509Extension, X509Version};
use x509_parser::public_key::PublicKey;
use x509_parser::signature_algorithm::SignatureAlgorithm;

use crate::error::rejected;
use crate::identity::{common_name, parse_certificate};

const RSA_WITH_SHA2: [&str; 3] = ["1.2.840.113549.1.1.11", "1.2.840.113549.1.1.12", "1.2.840.113549.1.1.13"];
const ECDSA_WITH_SHA2: [&str; 3] = ["1.2.840.10045.4.3.2", "1.2.840.10045.4.3.3", "1.2.840.10045.4.3.4"];
const SHA2: [&str; 3] = ["2.16.840.1.101.3.4.2.1", "2.16.840.1.101.3.4.2.2", "2.16.840.1.101.3.4.2.3"];
/// P-256, P-384 and P-521.
const CURVES: [&str; 3] = ["1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"];
/// Ed25519 and ML-DSA, where one identifier names both the key and the signature.
const WITHOUT_PARAMETERS: [&str; 4] =
    ["1.3.101.112", "2.16.840.1.101.3.4.3.17", "2.16.840.1.101.3.4.3.18", "2.16.840.1.101.3.4.3.19"];
const MIN_RSA_BYTES: usize = 2048 / 8;
/// The largest key with which rustls verifies a handshake.
const MAX_LEAF_RSA_BYTES: usize = 8192 / 8;
/// The other side chooses the name that is logged.
const MAX_NAME_CHARS: usize = 64;

/// The side of a connection that presents a certificate.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Server,
    Client,
}

/// What a path must be valid for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Constraints {
    pub(crate) purpose: Purpose,
    pub(crate) now: UnixTime,
}

impl Constraints {
    /// Checks a path from the leaf to the anchor.
    pub(crate) fn check_path(self, path: &[&[u8]]) -> Result<(), Error> {
        let path = path.iter().map(|der| parse(der)).collect::<Result<Vec<_>, _>>()?;
        self.check_leaf(path.first().ok_or(CertificateError::UnknownIssuer)?)?;
        for (below, (child, issuer)) in path.iter().zip(&path[1..]).enumerate() {
            if child.issuer().as_raw() != issuer.subject().as_raw() {
                return Err(CertificateError::UnknownIssuer.into());
            }
            check_signature_algorithm(child)?;
            self.check_issuer(issuer, below)?;
            let is_anchor = below + 2 == path.len();
            if !is_anchor && issuer.version() != X509Version::V3 {
                return Err(invalid(issuer, "is not X.509 v3, and so cannot be an intermediate CA"));
            }
        }
        Ok(())
    }

    pub(crate) fn check_leaf(self, leaf: &X509Certificate<'_>) -> Result<(), Error> {
        // These errors select the alert, which tells the other side the cause.
        if self.seconds() > leaf.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        if self.seconds() < leaf.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        self.check_fields(leaf, MAX_LEAF_RSA_BYTES).map_err(|why| invalid(leaf, &why))
    }

    /// Checks a certificate that has `below` intermediate CAs between itself and the leaf.
    pub(crate) fn check_issuer(self, issuer: &X509Certificate<'_>, below: usize) -> Result<(), Error> {
        check_authority(issuer, below)
            .and_then(|()| self.check_fields(issuer, usize::MAX))
            .map_err(|why| rejected(format!("the issuer {} {why}", quoted_name(issuer))))
    }

    /// The checks that apply at every position in a path.
    pub(crate) fn check_fields(
        self,
        certificate: &X509Certificate<'_>,
        max_rsa_bytes: usize,
    ) -> Result<(), String> {
        let validity = certificate.validity();
        if self.seconds() > validity.not_after.timestamp() {
            return Err(format!("expired on {}; renew it", validity.not_after));
        }
        if self.seconds() < validity.not_before.timestamp() {
            return Err(format!("is not valid before {}; check this host's clock", validity.not_before));
        }
        if let Some(extension) = certificate.iter_extensions().find(|it| it.critical && !is_understood(it)) {
            return Err(format!(
                "has the unsupported critical extension {}; issue it again with `openssl x509 -req -extfile FILE`, \
                 and omit `critical` from that extension",
                extension.oid.to_id_string()
            ));
        }
        self.check_usage(certificate)?;
        check_key(certificate, max_rsa_bytes)
    }

    fn check_usage(self, certificate: &X509Certificate<'_>) -> Result<(), String> {
        let Some(usage) = certificate.extended_key_usage().map_err(malformed)? else { return Ok(()) };
        let (name, is_listed) = match self.purpose {
            Purpose::Server => ("serverAuth", usage.value.server_auth),
            Purpose::Client => ("clientAuth", usage.value.client_auth),
        };
        if is_listed || usage.value.any {
            return Ok(());
        }
        Err(format!(
            "lacks the extended key usage {name}; issue it again with `openssl x509 -req -extfile FILE`, and add \
             {name} to extendedKeyUsage"
        ))
    }

    fn seconds(self) -> i64 {
        self.now.as_secs().try_into().unwrap_or(i64::MAX)
    }
}

fn check_authority(issuer: &X509Certificate<'_>, below: usize) -> Result<(), String> {
    let constraints = issuer.basic_constraints().map_err(malformed)?.map(|it| it.value);
    // Before v3, a certificate cannot say that it is a CA. `check_path` accepts such an issuer only as the anchor.
    if !constraints.map_or(issuer.version().0 < X509Version::V3.0, |it| it.ca) {
        return Err("is not a CA; sign with a certificate that has basicConstraints=CA:TRUE".to_owned());
    }
    if issuer
        .key_usage()
        .map_err(malformed)?
        .is_some_and(|it| it.value.flags != 0 && !it.value.key_cert_sign())
    {
        return Err("may not sign certificates; sign with a CA that has keyUsage=keyCertSign".to_owned());
    }
    match constraints.and_then(|it| it.path_len_constraint) {
        Some(limit) if below > limit as usize => Err(format!(
            "has a path length of {limit}, but the chain needs {below}; sign with a CA that is closer to the root"
        )),
        _ => Ok(()),
    }
}

/// Whether Go accepts the extension if it is critical.
fn is_understood(extension: &X509Extension<'_>) -> bool {
    use ParsedExtension as E;
    let is_common = |name: &GeneralName<'_>| {
        matches!(
            name,
            GeneralName::DNSName(_)
                | GeneralName::IPAddress(_)
                | GeneralName::RFC822Name(_)
                | GeneralName::URI(_)
        )
    };
    match extension.parsed_extension() {
        E::SubjectAlternativeName(names) => names.general_names.iter().any(is_common),
        E::NameConstraints(names) => {
            let mut subtrees = names.permitted_subtrees.iter().chain(&names.excluded_subtrees).flatten();
            subtrees.all(|subtree| is_common(&subtree.base))
        }
        E::BasicConstraints(_)
        | E::KeyUsage(_)
        | E::ExtendedKeyUsage(_)
        | E::CRLDistributionPoints(_)
        | E::CertificatePolicies(_)
        | E::PolicyConstraints(_)
        | E::PolicyMappings(_)
        | E::InhibitAnyPolicy(_) => true,
        _ => false,
    }
}

fn check_key(certificate: &X509Certificate<'_>, max_rsa_bytes: usize) -> Result<(), String> {
    let key = certificate.public_key();
    let is_supported = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => (MIN_RSA_BYTES..=max_rsa_bytes)
            .contains(&rsa.modulus.iter().skip_while(|byte| **byte == 0).count()),
        Ok(PublicKey::EC(_)) => {
            let curve = key.algorithm.parameters.as_ref().and_then(|it| it.as_oid().ok());
            curve.is_some_and(|curve| CURVES.contains(&curve.to_id_string().as_str()))
        }
        _ => WITHOUT_PARAMETERS.contains(&key.algorithm.algorithm.to_id_string().as_str()),
    };
    if is_supported { Ok(()) } else { Err(format!("has an unsupported key; {SUPPORTED_KEYS}")) }
}

/// The remedy for a key that is too weak or of another type.
pub(crate) const SUPPORTED_KEYS: &str = "use RSA with two primes and 2048 to 8192 bits, ECDSA P-256, P-384 or P-521, or \
     Ed25519, as from `openssl req -newkey rsa:2048`";

pub(crate) fn check_signature_algorithm(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    let algorithm = &certificate.signature_algorithm;
    let id = match SignatureAlgorithm::try_from(algorithm) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_id_string(),
        _ => algorithm.algorithm.to_id_string(),
    };
    let supported = [&RSA_WITH_SHA2[..], &ECDSA_WITH_SHA2, &SHA2, &WITHOUT_PARAMETERS];
    if supported.iter().any(|ids| ids.contains(&id.as_str())) {
        return Ok(());
    }
    let remedy = "issue it again with `openssl x509 -req -sha256`";
    Err(invalid(certificate, &format!("is signed with the unsupported algorithm {id}; {remedy}")))
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    parse_certificate(der).map_err(rejected)
}

/// The rejection of `certificate`. `why` continues a sentence that has the certificate as its subject.
pub(crate) fn invalid(certificate: &X509Certificate<'_>, why: &str) -> Error {
    rejected(format!("the certificate {} {why}", quoted_name(certificate)))
}

fn quoted_name(certificate: &X509Certificate<'_>) -> String {
    format!("{:?}", common_name(certificate).chars().take(MAX_NAME_CHARS).collect::<String>())
}

fn malformed<E>(_: E) -> String {
    "has a malformed or repeated extension; issue it again".to_owned()
}
