//! Performs the client side of a handshake, directly or through the config of an HTTP client.

use std::io;
use std::sync::Arc;

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::identity::{Identity, Role, server_name};
use crate::material::Trust;
use crate::source::{Material, Tls};
use crate::stream::{Peeked, Stream};
use crate::verify::Verifier;

/// Opens TLS connections. Each handshake uses the files that are current at that time.
#[derive(Debug, Clone)]
pub struct Connector(Verifier);

impl Tls {
    /// Creates a connector that presents this endpoint's certificate, if any, and trusts its CAs.
    pub fn connector(&self) -> Connector {
        Connector(Verifier::new(self.clone()))
    }
}

impl Connector {
    /// A connector without a certificate. It trusts the system's CAs, which it reads at its first handshake.
    pub fn system() -> Self {
        Tls::without_files().connector()
    }

    /// A connector without a certificate that trusts only these certificates, which may be the server's own.
    pub fn trusting(pem: &str) -> Result<Self, String> {
        let trust = Some(Arc::new(Trust::parse(pem.as_bytes())?));
        Ok(Tls::in_memory(Material { trust, ..Material::default() }).connector())
    }

    /// Rejects a server whose valid certificate `rule` rejects. Replaces an earlier rule.
    #[must_use]
    pub fn with_rule(self, rule: impl Fn(&Identity) -> Result<(), String> + Send + Sync + 'static) -> Self {
        Self(Verifier { rule: Some(Arc::new(rule)), ..self.0 })
    }

    /// Rejects a server whose certificate has none of `roles`.
    #[must_use]
    pub fn expecting(self, roles: &'static [Role]) -> Self {
        self.with_rule(move |identity| identity.require_role(roles))
    }

    /// Accepts any server. The connection is encrypted, but not protected from an active attacker.
    #[must_use]
    pub fn without_verification(self) -> Self {
        Self(Verifier { skip: true, ..self.0 })
    }

    /// The config for an HTTP client, as in reqwest's `tls_backend_preconfigured(connector.config(&[]))`.
    pub fn config(&self, alpn: &[&str]) -> ClientConfig {
        let protocol = &self.0.tls.options().protocol;
        let mut config = ClientConfig::builder_with_provider(protocol.provider.clone())
            .with_protocol_versions(&protocol.versions)
            .expect("a Protocol has a cipher suite for one of its versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.0.clone()))
            .with_client_cert_resolver(Arc::new(CurrentCertificate(self.0.tls.clone())));
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        config.resumption = Resumption::disabled();
        config
    }

    /// Performs the handshake with `host`, a name or an IP address without a port. The caller must impose a deadline.
    ///
    /// In TLS 1.3, a server's rejection of our certificate appears at the first read.
    pub async fn connect<S>(&self, host: &str, alpn: &[&str], stream: S) -> io::Result<Stream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} is not a valid TLS name"));
        let name = server_name(host).ok_or_else(invalid)?;
        let connector = TlsConnector::from(Arc::new(self.config(alpn)));
        let stream = Box::pin(connector.connect(name, Peeked { first: None, stream })).await?;
        Ok(Stream::encrypted(stream.into(), self.0.tls.clone()))
    }
}

#[derive(Debug)]
struct CurrentCertificate(Tls);

impl ResolvesClientCert for CurrentCertificate {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let material = self.0.material();
        material.client.or(material.own).map(|pair| pair.key.clone())
    }

    fn has_certs(&self) -> bool {
        self.resolve(&[], &[]).is_some()
    }
}
