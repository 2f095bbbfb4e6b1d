//! Describes TLS failures in an operator's terms.

use std::error::Error as StdError;
use std::io;

use rustls::{AlertDescription as Alert, CertificateError, Error};

use crate::error::TlsError;

/// What a client can do about a TLS failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Trust the server's CA.
    CaFile,
    /// Connect by a name in the server's certificate.
    ServerName,
    /// Present a client certificate.
    ClientCertificate,
    /// Connect without TLS, which the server does not speak.
    PlainText,
}

impl Remedy {
    /// Returns the remedy for the TLS failure among the causes of a client's `error`, if one is known.
    pub fn of(error: &(dyn StdError + 'static)) -> Option<Self> {
        match find(error)? {
            Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                Some(Self::CaFile)
            }
            Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => Some(Self::ServerName),
            Error::AlertReceived(Alert::CertificateRequired) => Some(Self::ClientCertificate),
            Error::InvalidMessage(_) => Some(Self::PlainText),
            _ => None,
        }
    }
}

/// Describes the TLS failure among the causes of a client's `error`, with its remedy. `None` if there is none.
pub fn explain(error: &(dyn StdError + 'static)) -> Option<String> {
    let remedy = Remedy::of(error).map_or("", |remedy| match remedy {
        Remedy::CaFile => "; configure the CA file of this server",
        Remedy::ServerName => "; connect by a name in the certificate, or issue it again",
        Remedy::ClientCertificate => "; configure a client certificate and its key",
        Remedy::PlainText => "; use http://, or enable TLS on the server",
    });
    Some(format!("TLS handshake failed: {}{remedy}", cause(find(error)?)))
}

pub(crate) fn find<'a>(mut error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    loop {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // `io::Error::source` skips the error that it wraps.
        error = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(inner) => inner,
            None => error.source()?,
        };
    }
}

pub(crate) fn cause(error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(error) => return certificate_cause(error),
        Error::NoCertificatesPresented => "the client presented no certificate of a trusted CA",
        Error::InvalidMessage(_) => "the peer does not speak TLS",
        Error::PeerIncompatible(why) => return format!("no common TLS version or cipher suite ({why:?})"),
        Error::AlertReceived(Alert::CertificateRequired) => "the server requires a client certificate",
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the peer does not trust the CA of our certificate"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the peer reports that our certificate has expired or is not valid yet; if its dates are right, the peer's \
             clock is wrong"
        }
        Error::AlertReceived(Alert::CertificateRevoked) => "the peer reports that our certificate is revoked",
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate
            | Alert::AccessDenied,
        ) => "the peer rejected our certificate; its log has the reason",
        Error::AlertReceived(Alert::ProtocolVersion | Alert::HandshakeFailure) => {
            "the peer accepts none of our TLS versions or cipher suites, or requires a certificate"
        }
        other => return other.to_string(),
    };
    text.to_owned()
}

fn certificate_cause(error: &CertificateError) -> String {
    use CertificateError as E;
    let state = match error {
        E::UnknownIssuer | E::BadSignature => "is not signed by a trusted CA",
        E::Expired | E::ExpiredContext { .. } => "has expired",
        E::NotValidYet | E::NotValidYetContext { .. } => "is not valid yet",
        E::Revoked => "is revoked",
        E::NotValidForName => "has no subject alternative name for this host",
        E::BadEncoding => "is malformed",
        E::Other(other) if other.0.is::<TlsError>() => return other.0.to_string(),
        other => return other.to_string(),
    };
    format!("the certificate {state}")
}
