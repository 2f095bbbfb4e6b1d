//! Selects TLS versions and cipher suites by the names that etcd uses.

use std::str::FromStr;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

/// A TLS version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let upper = text.trim().to_ascii_uppercase();
        match upper.trim_start_matches("TLS").trim_start_matches(['V', ' ']) {
            "1.2" => Ok(Self::Tls12),
            "1.3" => Ok(Self::Tls13),
            _ => Err(format!("unsupported TLS version {text:?}; use TLS1.2 or TLS1.3")),
        }
    }
}

/// The versions and cipher suites that an endpoint offers.
#[derive(Debug, Clone)]
pub struct Protocol {
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
}

impl Default for Protocol {
    fn default() -> Self {
        Self { provider: Arc::new(aws_lc_rs::default_provider()), versions: vec![&TLS13, &TLS12] }
    }
}

impl Protocol {
    /// Restricts the versions, and the TLS 1.2 cipher suites to those with the given IANA names, if any.
    ///
    /// As in etcd, the suites of TLS 1.3 are always enabled. Legacy suites are skipped with a warning.
    pub fn new(min: Version, max: Version, suites: &[String]) -> Result<Self, String> {
        if min > max {
            return Err("the minimum TLS version is above the maximum".to_owned());
        }
        if min == Version::Tls13 && !suites.is_empty() {
            return Err("cipher suites cannot be configured when only TLS 1.3 is enabled".to_owned());
        }
        let mut provider = aws_lc_rs::default_provider();
        let is_tls13 = |suite: &SupportedCipherSuite| suite.tls13().is_some();
        let mut chosen = Vec::new();
        for name in suites.iter().map(|name| name.trim().to_ascii_uppercase()) {
            match provider.cipher_suites.iter().find(|suite| has_name(suite, &name)) {
                Some(suite) => chosen.push(*suite),
                None if is_legacy(&name) => tracing::warn!(suite = name, "skipping a legacy cipher suite"),
                None => return Err(format!("unknown cipher suite {name:?}; {}", supported(&provider))),
            }
        }
        if !suites.is_empty() {
            if chosen.is_empty() || max == Version::Tls12 && chosen.iter().all(is_tls13) {
                return Err(format!("none of the cipher suites can be used; {}", supported(&provider)));
            }
            provider.cipher_suites.retain(|suite| is_tls13(suite) || chosen.contains(suite));
        }
        let versions = [(Version::Tls13, &TLS13), (Version::Tls12, &TLS12)].into_iter();
        let versions = versions.filter(|(version, _)| (min..=max).contains(version));
        Ok(Self { provider: Arc::new(provider), versions: versions.map(|(_, version)| version).collect() })
    }
}

fn name_of(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// Go also spells the ChaCha20 suites without their hash.
fn has_name(suite: &SupportedCipherSuite, name: &str) -> bool {
    name_of(suite) == name || name.ends_with("POLY1305") && name_of(suite) == format!("{name}_SHA256")
}

/// Suites without forward secrecy or authenticated encryption, which rustls does not implement.
fn is_legacy(name: &str) -> bool {
    name.starts_with("TLS_RSA_WITH_")
        || name.starts_with("TLS_ECDHE_") && (name.contains("_CBC_") || name.contains("_RC4_"))
}

fn supported(provider: &CryptoProvider) -> String {
    let names: Vec<_> =
        provider.cipher_suites.iter().filter(|it| it.tls13().is_none()).map(name_of).collect();
    format!("use any of {}", names.join(", "))
}
