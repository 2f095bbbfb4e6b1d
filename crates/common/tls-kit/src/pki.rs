//! Issues CAs, certificates and revocation lists as PEM text. The caller stores them.

use std::fmt;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    RsaKeySize, SerialNumber,
};
use x509_parser::prelude::ParsedExtension;

use crate::aws_lc;
use crate::error::TlsError;
use crate::identity::{Identity, ROLE_PREFIX, Role, not_after, parse_certificate, server_name};
use crate::material::{self, certificates, private_key};
use crate::options::TlsOptions;

/// Certificates are valid from this long before they are issued, because clocks differ.
const BACKDATE: Duration = Duration::from_secs(3600);
/// The last second of the year 9999, the latest time in X.509.
const LATEST: Duration = Duration::from_secs(253_402_300_799);

/// The algorithm of a new key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeyKind {
    /// ECDSA with P-256.
    #[default]
    Ecdsa,
    /// RSA with 2048 bits, which Flink's client needs from a server.
    Rsa,
}

/// A certificate to issue.
#[derive(Debug, Clone)]
pub struct Request {
    /// The common name.
    pub name: String,
    /// The role.
    pub role: Option<Role>,
    /// DNS names and IP addresses. Without any, the certificate is for a client only.
    pub hosts: Vec<String>,
    /// The key's algorithm.
    pub key: KeyKind,
    /// The end of the validity. A CA shortens it to its own.
    pub not_after: SystemTime,
    /// The start of the validity. Defaults to shortly before the certificate is issued.
    pub(crate) not_before: Option<SystemTime>,
}

impl Request {
    /// A client certificate with an ECDSA key that is valid for `validity` from now.
    pub fn new(name: impl Into<String>, role: Option<Role>, validity: Duration) -> Self {
        let not_after = (SystemTime::now() + validity.min(LATEST)).min(SystemTime::UNIX_EPOCH + LATEST);
        Self {
            name: name.into(),
            role,
            hosts: Vec::new(),
            key: KeyKind::default(),
            not_after,
            not_before: None,
        }
    }

    fn generate_key(&self) -> Result<KeyPair, rcgen::Error> {
        match self.key {
            KeyKind::Ecdsa => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
            KeyKind::Rsa => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_2048),
        }
    }

    fn params(&self) -> Result<CertificateParams, TlsError> {
        let host = |host: &String| match server_name(host.strip_prefix("*.").unwrap_or(host)) {
            Some(_) => Ok(host.trim_matches(['[', ']']).to_owned()),
            None => Err(TlsError(format!("{host:?} is neither a DNS name nor an IP address"))),
        };
        let hosts = self.hosts.iter().map(host).collect::<Result<Vec<_>, _>>()?;
        let mut params = CertificateParams::new(hosts).map_err(failed)?;
        params.distinguished_name = DistinguishedName::new();
        if let Some(role) = self.role {
            params.distinguished_name.push(DnType::OrganizationalUnitName, format!("{ROLE_PREFIX}{role}"));
        }
        params.distinguished_name.push(DnType::CommonName, self.name.as_str());
        params.not_before =
            self.not_before.unwrap_or_else(|| SystemTime::now().min(self.not_after) - BACKDATE).into();
        params.not_after = self.not_after.into();
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        if self.key == KeyKind::Rsa {
            params.key_usages.push(KeyUsagePurpose::KeyEncipherment);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !self.hosts.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        Ok(params)
    }

    /// Issues the certificate without a CA.
    pub fn self_signed(&self) -> Result<Issued, TlsError> {
        self.sign_own(&self.params()?)
    }

    fn sign_own(&self, params: &CertificateParams) -> Result<Issued, TlsError> {
        let key = self.generate_key().map_err(failed)?;
        Ok(Issued { cert_pem: params.self_signed(&key).map_err(failed)?.pem(), key_pem: key.serialize_pem() })
    }
}

/// A certificate and its private key.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub cert_pem: String,
    /// The key, as PKCS #8.
    pub key_pem: String,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

/// A certificate authority that can sign.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    key_id: KeyIdMethod,
    not_after: SystemTime,
}

impl Ca {
    /// Generates a root CA. Give each CA its own `name`, because CRLs identify their CA by name.
    pub fn generate(name: &str, validity: Duration) -> Result<Issued, TlsError> {
        Self::generate_for(&Request::new(name, None, validity))
    }

    pub(crate) fn generate_for(request: &Request) -> Result<Issued, TlsError> {
        let mut params = request.params()?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.extended_key_usages.clear();
        request.sign_own(&params)
    }

    /// Loads the CA that `key` belongs to from the content of a certificate file, which may be a bundle.
    pub fn load(bundle: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let key = KeyPair::try_from(&private_key(key).map_err(TlsError)?).map_err(failed)?;
        for der in certificates(bundle).map_err(TlsError)? {
            let certificate = parse_certificate(&der).map_err(TlsError)?;
            if certificate.public_key().subject_public_key.data != key.public_key_raw() {
                continue;
            }
            let key_id =
                certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
                    ParsedExtension::SubjectKeyIdentifier(id) => {
                        Some(KeyIdMethod::PreSpecified(id.0.to_vec()))
                    }
                    _ => None,
                });
            let issuer = Issuer::from_ca_cert_der(&der, key).map_err(failed)?;
            let key_id = key_id.unwrap_or(KeyIdMethod::Sha256);
            return Ok(Self { issuer, key_id, not_after: not_after(&certificate) });
        }
        Err(TlsError("the CA's key matches none of the CA certificates".to_owned()))
    }

    /// The end of the CA's validity.
    pub fn not_after(&self) -> SystemTime {
        self.not_after
    }

    /// Issues a certificate with a new key.
    pub fn issue(&self, request: &Request) -> Result<Issued, TlsError> {
        let (mut params, key) = (request.params()?, request.generate_key().map_err(failed)?);
        params.not_after = request.not_after.min(self.not_after).into();
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Issued { cert_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }

    /// Returns a CRL that revokes exactly the certificates with these [`Identity::serial`] numbers.
    pub fn revocation_list(&self, serials: &[Vec<u8>]) -> Result<String, TlsError> {
        let now = SystemTime::now();
        let revoked = |serial: &Vec<u8>| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let millis = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
        let params = CertificateRevocationListParams {
            this_update: (now - BACKDATE).into(),
            next_update: self.not_after.max(now).into(),
            crl_number: SerialNumber::from(u64::try_from(millis).unwrap_or(u64::MAX)),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: self.key_id.clone(),
        };
        params.signed_by(&self.issuer).and_then(|list| list.pem()).map_err(failed)
    }
}

/// Parses the content of a certificate file without verifying it. Returns at least one identity.
pub fn inspect(bundle: &[u8]) -> Result<Vec<Identity>, TlsError> {
    let all = certificates(bundle).map_err(TlsError)?;
    all.iter().map(|der| Identity::parse(der, &[]).map_err(TlsError)).collect()
}

/// Returns the first and the last second, in Unix time, at which the first certificate of a file is valid.
pub fn validity(bundle: &[u8]) -> Result<(i64, i64), TlsError> {
    let all = certificates(bundle).map_err(TlsError)?;
    let leaf = parse_certificate(&all[0]).map_err(TlsError)?;
    Ok((leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp()))
}

/// Returns the [`Identity::serial`] numbers that the content of a CRL file revokes.
pub fn revoked_serials(lists: &[u8]) -> Result<Vec<Vec<u8>>, TlsError> {
    let entries = material::Revoked::entries(lists).map_err(TlsError)?;
    Ok(entries.into_iter().map(|(_, serial)| serial).collect())
}

/// Fails unless the content of `options.cert` and `options.key` is a current certificate and its key. A self-issued
/// certificate must also have an intact signature.
pub fn check_pair(options: &TlsOptions, cert: &[u8], key: &[u8]) -> Result<(), TlsError> {
    let pair = material::KeyPair::parse((&options.cert, cert), (&options.key, key), options)?;
    let leaf = &pair.key.cert[0];
    let is_self_issued =
        parse_certificate(leaf).is_ok_and(|it| it.issuer().as_raw() == it.subject().as_raw());
    match aws_lc::Certificate::parse(leaf) {
        Some(parsed) if !is_self_issued || parsed.is_self_signed() => Ok(()),
        _ => Err(options.cert.error("the certificate is damaged; issue it again")),
    }
}

/// Returns the first key in the content of a key file, in the DER form that the file has: PKCS #8, PKCS #1 or SEC1.
pub fn private_key_der(file: &[u8]) -> Result<Vec<u8>, TlsError> {
    private_key(file).map(|key| key.secret_der().to_vec()).map_err(TlsError)
}

fn failed(error: rcgen::Error) -> TlsError {
    TlsError(format!("cannot issue the certificate: {error}"))
}
