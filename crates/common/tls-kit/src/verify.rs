//! Verifies the other side's certificate against the current CAs and CRLs, and against the caller's own rule.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme,
};
use webpki::RawPublicKeyEntity;

use crate::chain::Chain;
use crate::constraints::{Constraints, Purpose, parse};
use crate::error::{TlsError, rejected};
use crate::identity::{Identity, check_name};
use crate::material::Trust;
use crate::source::Tls;

/// A further condition on a certificate that is otherwise valid. The error is the reason for the log.
pub(crate) type Rule = Arc<dyn Fn(&Identity) -> Result<(), String> + Send + Sync>;

/// The verifier of one listener or client.
#[derive(Clone)]
pub(crate) struct Verifier {
    pub(crate) tls: Tls,
    pub(crate) rule: Option<Rule>,
    /// Accept any server certificate. The handshake signature is still checked.
    pub(crate) skip: bool,
    /// A client must present a certificate.
    pub(crate) mandatory: bool,
    /// Accept a revoked certificate. The caller must then check for that.
    pub(crate) admits_revoked: bool,
    /// The CAs that a listener asks clients for.
    pub(crate) hints: Vec<DistinguishedName>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").field("skip", &self.skip).finish_non_exhaustive()
    }
}

impl Verifier {
    pub(crate) fn new(tls: Tls) -> Self {
        Self { tls, rule: None, skip: false, mandatory: false, admits_revoked: false, hints: Vec::new() }
    }

    fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.tls.options().protocol.provider.signature_verification_algorithms
    }

    /// Checks everything but a server's name.
    pub(crate) fn verify(
        &self,
        purpose: Purpose,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host_time: UnixTime,
    ) -> Result<(), Error> {
        let material = self.tls.material();
        let trust = &material.trust.unwrap_or_else(Trust::system);
        let verify_at = |now| {
            Chain { leaf, intermediates, trust, constraints: Constraints { purpose, now } }
                .verify(self.algorithms().all)
        };
        let calendar = on_calendar(host_time);
        // Otherwise a process that has missed the correction of all clocks could never connect to learn of it.
        let trusts_host = calendar != host_time && cluster_clock::is_stale();
        verify_at(calendar).or_else(|error| if trusts_host { verify_at(host_time) } else { Err(error) })?;
        let is_revoked = std::iter::once(leaf).chain(intermediates).any(|der| material.revoked.contains(der));
        if is_revoked && !self.admits_revoked {
            return Err(CertificateError::Revoked.into());
        }
        let Some(rule) = &self.rule else { return Ok(()) };
        Identity::parse(leaf, &self.tls.options().roles)
            .and_then(|identity| rule(&identity))
            .map_err(rejected)
    }
}

/// Converts this host's time to the one on which the cluster's hosts agree.
pub(crate) fn on_calendar(host_time: UnixTime) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(cluster_clock::from_host(host_time.as_secs() * 1000)))
}

/// Handshake signatures are verified with the key alone, because webpki does not read every accepted certificate.
fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'a>, Error> {
    Ok(parse(certificate)?.tbs_certificate.subject_pki.raw.into())
}

/// rustls has this function only for TLS 1.3. In TLS 1.2, a scheme does not determine the curve.
fn verify_tls12_signature_with_raw_key(
    message: &[u8],
    key: &SubjectPublicKeyInfoDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let offered = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, candidates) = offered.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    let key = RawPublicKeyEntity::try_from(key).map_err(|_| CertificateError::BadEncoding)?;
    if candidates
        .iter()
        .any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok())
    {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// The signature checks, which are the same in both traits.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature_with_raw_key(
                message,
                &public_key(certificate)?,
                signature,
                self.algorithms(),
            )
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature_with_raw_key(
                message,
                &public_key(certificate)?,
                signature,
                self.algorithms(),
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms().supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        host_time: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.skip {
            self.verify(Purpose::Server, leaf, intermediates, host_time)?;
            check_name(leaf, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host_time: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(Purpose::Client, leaf, intermediates, host_time)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

impl Tls {
    /// Fails unless a process with the same CA and CRL files accepts this certificate from a server and from a client.
    pub fn check_mutual(&self) -> Result<(), TlsError> {
        let Some(own) = self.material().own else { return Ok(()) };
        let (verifier, chain) = (Verifier::new(self.clone()), &own.key.cert);
        let verify = |purpose| verifier.verify(purpose, &chain[0], &chain[1..], UnixTime::now());
        [Purpose::Server, Purpose::Client].into_iter().try_for_each(verify).map_err(|error| {
            let options = self.options();
            options.cert.error(format!(
                "{}; use a certificate for server and client authentication from a CA in {} {:?}",
                crate::explain::cause(&error),
                options.ca.name,
                options.ca.path
            ))
        })
    }
}
