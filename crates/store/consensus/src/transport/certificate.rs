//! Rejects requests that contradict the caller's certificate.

use std::io;

use crate::seams::net::MemberCertificate;

/// Fails if the caller has a certificate whose name differs from the one that it `claims`.
pub(crate) fn require_name(certificate: Option<&dyn MemberCertificate>, claims: &str) -> io::Result<()> {
    match certificate.filter(|certificate| certificate.name() != claims) {
        None => Ok(()),
        Some(certificate) => {
            let reason = format!(
                "the certificate names {:?}, but the caller claims to be {claims:?}",
                certificate.name()
            );
            Err(reject(certificate, &reason))
        }
    }
}

/// Logs a rejection, and returns the error that ends the connection.
pub(crate) fn reject(certificate: &dyn MemberCertificate, reason: &str) -> io::Error {
    certificate.log_rejection(reason);
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}
