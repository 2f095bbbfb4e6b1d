//! Holds the credentials of one Flink application: its store token, and a CA that only its processes trust.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use crate::error::TlsError;
use crate::material::{KeyPair, Trust};
use crate::options::{Setting, TlsOptions};
use crate::pki::{Ca, Request};
use crate::source::{Material, Tls};

/// Requests a certificate that is valid by any host's clock. It cannot be renewed while Flink runs, and is useless once the
/// application has ended, so its dates would protect nothing.
fn always_valid(name: &str) -> Request {
    let mut request = Request::new(name, None, Duration::MAX);
    request.not_before = Some(UNIX_EPOCH);
    request
}

/// The content of an application's secret: the token on the first line, and then the CA's certificate and key.
pub struct ApplicationCredential(String);

impl ApplicationCredential {
    /// Generates the credentials of the application with that job id.
    pub fn generate(job: &str) -> Result<Self, TlsError> {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random).map_err(|_| TlsError("failed to generate a token".to_owned()))?;
        let secret: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
        let ca = Ca::generate_for(&always_valid(&format!("Flink application {job}")))?;
        Ok(Self(format!("flink.{job}.{secret}\n{}{}", ca.cert_pem, ca.key_pem)))
    }

    /// Takes the bytes of [`Self::as_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(String::from_utf8_lossy(bytes).into_owned())
    }

    /// Returns the form to encrypt.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Returns the token for the store.
    pub fn token(&self) -> &str {
        self.0.lines().next().unwrap_or_default()
    }

    /// Issues a certificate for a process on `host`, or without one for a client. The result trusts only this CA.
    pub fn issue(&self, name: &str, host: Option<&str>) -> Result<Tls, TlsError> {
        let mut request = always_valid(name);
        request.hosts.extend(host.map(Into::into));
        let issued = Ca::load(self.as_bytes(), self.as_bytes())?.issue(&request)?;
        let source = Setting::new("the application's certificate", std::path::Path::new(""));
        let (cert, key) = ((&source, issued.cert_pem.as_bytes()), (&source, issued.key_pem.as_bytes()));
        let own = Some(Arc::new(KeyPair::parse(cert, key, &TlsOptions::default())?));
        let trust = Some(Arc::new(Trust::parse(self.as_bytes()).map_err(TlsError)?));
        Ok(Tls::in_memory(Material { own, trust, ..Material::default() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::parse_certificate;

    #[test]
    fn the_certificates_are_valid_whatever_the_clock_of_their_issuer_or_a_peer_shows() {
        const YEAR_9000: i64 = 221_845_392_000;
        let material =
            ApplicationCredential::generate("job").unwrap().issue("a", Some("h")).unwrap().material();
        for der in [&material.own.unwrap().key.cert[0], &material.trust.unwrap().certificates[0]] {
            let validity = parse_certificate(der).unwrap().validity().clone();
            assert!(
                validity.not_before.timestamp() == 0 && validity.not_after.timestamp() > YEAR_9000,
                "{validity:?}"
            );
        }
    }
}
