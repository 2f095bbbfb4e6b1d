//! Holds the credentials of one Flink application: its store token, and a CA that only its processes trust.

use std::sync::Arc;
use std::time::Duration;

use crate::error::TlsError;
use crate::material::{KeyPair, Trust};
use crate::options::{Setting, TlsOptions};
use crate::pki::{Ca, Request};
use crate::source::{Material, Tls};

/// The certificates cannot be renewed while Flink runs, and are useless once the application has ended.
const VALIDITY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The content of an application's secret: the token on the first line, and then the CA's certificate and key.
pub struct ApplicationCredential(String);

impl ApplicationCredential {
    /// Generates the credentials of the application with that job id.
    pub fn generate(job: &str) -> Result<Self, TlsError> {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random).map_err(|_| TlsError("failed to generate a token".to_owned()))?;
        let secret: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
        let ca = Ca::generate(&format!("Flink application {job}"), VALIDITY)?;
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
        let mut request = Request::new(name, None, VALIDITY);
        request.hosts.extend(host.map(Into::into));
        let issued = Ca::load(self.as_bytes(), self.as_bytes())?.issue(&request)?;
        let source = Setting::new("the application's certificate", std::path::Path::new(""));
        let (cert, key) = ((&source, issued.cert_pem.as_bytes()), (&source, issued.key_pem.as_bytes()));
        let own = Some(Arc::new(KeyPair::parse(cert, key, &TlsOptions::default())?));
        let trust = Some(Arc::new(Trust::parse(self.as_bytes()).map_err(TlsError)?));
        Ok(Tls::in_memory(Material { own, trust, ..Material::default() }))
    }
}
