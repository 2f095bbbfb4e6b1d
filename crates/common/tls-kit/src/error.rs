//! Defines the errors for TLS settings and certificates that cannot be used.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use thiserror::Error;

/// A TLS setting is invalid. The message is one line with the setting, the file and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct TlsError(pub(crate) String);

/// Fails a handshake. `why` is logged as the cause.
pub(crate) fn rejected(why: String) -> rustls::Error {
    CertificateError::Other(OtherError(Arc::new(TlsError(why)))).into()
}
