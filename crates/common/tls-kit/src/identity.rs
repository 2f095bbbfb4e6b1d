//! Reads the subject, names and role of a certificate.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer as _, GeneralName, X509Certificate};

use crate::aws_lc;

/// Prefix of the organizational unit that carries a role. A bare `admin` could come from any corporate CA.
pub(crate) const ROLE_PREFIX: &str = "metastore:";

/// What the holder of a certificate is in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// A replica of the store.
    Replica,
    /// A dispatcher.
    Dispatcher,
    /// A node.
    Node,
    /// A user who may do everything.
    Admin,
    /// A user who may read, submit, and change what they submitted.
    Submitter,
    /// A user who may read.
    Viewer,
    /// A Flink cluster that keeps its high availability data in the store. The common name is its cluster id.
    Flink,
}

impl Role {
    /// The roles of the cluster's processes and users, which is every role but [`Self::Flink`].
    pub const ALL: [Self; 6] =
        [Self::Replica, Self::Dispatcher, Self::Node, Self::Admin, Self::Submitter, Self::Viewer];

    /// The name in certificates, config files and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Replica => "replica",
            Self::Dispatcher => "dispatcher",
            Self::Node => "node",
            Self::Admin => "admin",
            Self::Submitter => "submitter",
            Self::Viewer => "viewer",
            Self::Flink => "flink",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let roles = || Self::ALL.into_iter().chain([Self::Flink]);
        let names = || roles().map(Self::name).collect::<Vec<_>>().join(", ");
        let found = roles().find(|role| role.name().eq_ignore_ascii_case(text.trim()));
        found.ok_or_else(|| format!("unknown role {text:?}; use {}", names()))
    }
}

/// A hash of a certificate's issuer and serial number, which are what a CRL lists.
pub type RevocationId = [u8; 16];

pub(crate) fn id_of(issuer: &str, serial: &[u8]) -> RevocationId {
    let hash = digest(&SHA256, &[&(serial.len() as u64).to_be_bytes(), serial, issuer.as_bytes()].concat());
    std::array::from_fn(|index| hash.as_ref()[index])
}

pub(crate) fn revocation_id(der: &[u8]) -> Option<RevocationId> {
    let certificate = parse_certificate(der).ok()?;
    Some(id_of(&certificate.issuer().to_string(), &certificate.serial.to_bytes_be()))
}

/// The holder of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The subject's common name; empty if there is none.
    pub common_name: String,
    /// The role. A certificate that names several has none.
    pub role: Option<Role>,
    /// The DNS names among the subject alternative names.
    pub dns_names: Vec<String>,
    /// The IP addresses among the subject alternative names.
    pub ip_addresses: Vec<IpAddr>,
    /// The serial number, big-endian and without leading zeros.
    pub serial: Vec<u8>,
    /// The end of the certificate's validity.
    pub not_after: SystemTime,
    certificate: CertificateDer<'static>,
    /// The CA certificates that a peer sent with it.
    pub(crate) intermediates: Vec<CertificateDer<'static>>,
}

impl Identity {
    /// `roles` assigns a role by common name if the certificate carries none.
    pub(crate) fn parse(der: &CertificateDer<'_>, roles: &[(String, Role)]) -> Result<Self, String> {
        let certificate = parse_certificate(der)?;
        let common_name = common_name(&certificate);
        let units = certificate.subject().iter_organizational_unit().filter_map(|unit| unit.as_str().ok());
        let named: Vec<_> = units.filter_map(|unit| unit.strip_prefix(ROLE_PREFIX)).collect();
        let role = match named[..] {
            [] => roles.iter().find(|(name, _)| *name == common_name).map(|(_, role)| *role),
            [role] => role.parse().ok(),
            _ => None,
        };
        let (mut dns_names, mut ip_addresses) = (Vec::new(), Vec::new());
        let alternatives = certificate.subject_alternative_name().ok().flatten();
        for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
            match *name {
                GeneralName::DNSName(name) => dns_names.push(name.to_owned()),
                GeneralName::IPAddress(bytes) => {
                    ip_addresses.extend(<[u8; 4]>::try_from(bytes).ok().map(IpAddr::from));
                    ip_addresses.extend(<[u8; 16]>::try_from(bytes).ok().map(IpAddr::from));
                }
                _ => {}
            }
        }
        Ok(Self {
            common_name,
            role,
            dns_names,
            ip_addresses,
            serial: certificate.serial.to_bytes_be(),
            not_after: not_after(&certificate),
            certificate: der.clone().into_owned(),
            intermediates: Vec::new(),
        })
    }

    /// Whether the certificate is valid for a DNS name or an IP address, with or without brackets. No name is resolved.
    pub fn covers(&self, host: &str) -> bool {
        server_name(host).is_some_and(|name| check_name(&self.certificate, &name).is_ok())
    }

    /// Identifies the certificate and its intermediates for [`crate::Tls::is_revoked`], also in another process.
    pub fn revocation_ids(&self) -> Vec<RevocationId> {
        let chain = std::iter::once(&self.certificate).chain(&self.intermediates);
        chain.filter_map(|der| revocation_id(der)).collect()
    }

    /// True if the holder is one of the cluster's own processes.
    pub(crate) fn is_process(&self) -> bool {
        matches!(self.role, Some(Role::Replica | Role::Dispatcher | Role::Node))
    }

    /// The subject alternative names.
    pub fn hosts(&self) -> Vec<String> {
        self.dns_names.iter().cloned().chain(self.ip_addresses.iter().map(IpAddr::to_string)).collect()
    }

    /// Fails with a message unless the certificate has one of `roles`.
    pub fn require_role(&self, roles: &[Role]) -> Result<(), String> {
        if self.role.is_some_and(|role| roles.contains(&role)) {
            return Ok(());
        }
        let has = self.role.map_or("no role".to_owned(), |role| format!("the role {role}"));
        let needed: Vec<_> = roles.iter().map(|role| role.name()).collect();
        Err(format!("the certificate of {:?} has {has}, not {}", self.common_name, needed.join(" or ")))
    }
}

/// Fails unless a subject alternative name of the certificate matches `name`.
pub(crate) fn check_name(der: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), rustls::Error> {
    match ParsedCertificate::try_from(der) {
        Ok(parsed) => rustls::client::verify_server_name(&parsed, name),
        Err(_) if aws_lc::Certificate::parse(der).is_some_and(|it| it.covers(name)) => Ok(()),
        Err(_) => Err(CertificateError::NotValidForName.into()),
    }
}

/// The subject's last common name, which is the one that etcd uses. Empty if there is none.
pub(crate) fn common_name(certificate: &X509Certificate<'_>) -> String {
    certificate.subject().iter_common_name().last().and_then(decode).unwrap_or_default()
}

/// Also reads the string types that older tools choose for a name with an underscore or an accent.
fn decode(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        // Go and OpenSSL read it as Latin-1.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks() else { return None };
            units.iter().map(|unit| char::from_u32(u16::from_be_bytes(*unit).into())).collect()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

pub(crate) fn parse_certificate(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let parsed = X509Certificate::from_der(der).map(|(_, certificate)| certificate);
    parsed.map_err(|_| "a certificate is malformed; copy or issue it again".to_owned())
}

pub(crate) fn not_after(certificate: &X509Certificate<'_>) -> SystemTime {
    let seconds = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

/// Accepts an IPv6 address in brackets and with a zone.
pub(crate) fn server_name(host: &str) -> Option<ServerName<'static>> {
    let host = host.trim_matches(['[', ']']);
    ServerName::try_from(host.split_once('%').map_or(host, |(address, _)| address).to_owned()).ok()
}
