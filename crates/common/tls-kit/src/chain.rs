//! Finds a valid path from a presented certificate to the CA file.
//!
//! webpki searches first. If it finds no path, AWS-LC does, because it also reads X.509 v1, leaves that are marked as a
//! CA, and certificate policies. Either's path must then pass the same [`Constraints`].
//!
//! Clients expect what Go accepts, and neither library does that alone. webpki is memory-safe and tries every candidate,
//! but rejects v1, which `openssl x509 -req` writes by default before OpenSSL 3.2. AWS-LC matches authority key
//! identifiers strictly and does not backtrack. It is already the crypto provider, whereas OpenSSL would be a second C
//! library and need Perl to build. The cost is that C code parses the certificates of unauthenticated callers.

use std::cell::Cell;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use rustls::{CertificateError, Error};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};
use x509_parser::oid_registry::OID_X509_EXT_POLICY_CONSTRAINTS;

use crate::aws_lc::{Certificate, Failure};
use crate::constraints::{Constraints, check_signature_algorithm, invalid, parse};
use crate::material::Trust;

/// The certificates that the other side presented, and what they are verified against.
pub(crate) struct Chain<'a> {
    pub(crate) leaf: &'a CertificateDer<'a>,
    pub(crate) intermediates: &'a [CertificateDer<'a>],
    pub(crate) trust: &'a Trust,
    pub(crate) constraints: Constraints,
}

impl Chain<'_> {
    pub(crate) fn verify(&self, algorithms: &[&dyn SignatureVerificationAlgorithm]) -> Result<(), Error> {
        let leaf = parse(self.leaf)?;
        self.constraints.check_leaf(&leaf)?;
        // A certificate in the CA file proves itself, whether or not it may sign others.
        if self.trust.certificates.contains(self.leaf) {
            return Ok(());
        }
        // The libraries would report some algorithms as a wrong signature.
        check_signature_algorithm(&leaf)?;
        let Err(violation) = self.search_with_webpki(algorithms) else { return Ok(()) };
        self.search_with_aws_lc().map_err(|error| violation.unwrap_or(error))
    }

    /// The error is the constraint that a correctly signed path violated, if there was such a path.
    fn search_with_webpki(
        &self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Result<(), Option<Error>> {
        let (anchors, violation) = (&self.trust.roots.roots, Cell::new(None));
        let check = |found: &VerifiedPath<'_>| {
            // Anchors are compared by address, because a renewed CA differs only in what webpki drops.
            let index = anchors.iter().position(|anchor| std::ptr::eq(anchor, found.anchor()));
            let anchor = &self.trust.certificates[index.ok_or(webpki::Error::UnknownIssuer)?];
            let intermediates: Vec<_> = found.intermediate_certificates().map(|it| it.der()).collect();
            let mut path: Vec<&[u8]> = vec![self.leaf];
            path.extend(intermediates.iter().map(|der| &der[..]));
            // webpki ignores these unless they are critical, so the path is left to AWS-LC.
            if path.iter().any(|der| has_policy_constraints(der)) {
                return Err(webpki::Error::UnknownIssuer);
            }
            path.push(anchor);
            self.constraints.check_path(&path).map_err(|error| {
                violation.set(Some(error));
                webpki::Error::UnknownIssuer
            })
        };
        let (leaf, now) = (EndEntityCert::try_from(self.leaf).map_err(|_| None)?, self.constraints.now);
        let found =
            leaf.verify_for_usage(algorithms, anchors, self.intermediates, now, AnyUsage, None, Some(&check));
        found.map(drop).map_err(|_| violation.take())
    }

    /// Tries one anchor at a time, because AWS-LC stops at the first of several CAs with the same name.
    fn search_with_aws_lc(&self) -> Result<(), Error> {
        let unknown = Error::from(CertificateError::UnknownIssuer);
        let presented: Vec<_> =
            std::iter::once(self.leaf).chain(self.intermediates).filter_map(|der| parse(der).ok()).collect();
        let is_named = |der: &&CertificateDer<'_>| {
            parse(der)
                .is_ok_and(|ca| presented.iter().any(|it| it.issuer().as_raw() == ca.subject().as_raw()))
        };
        let mut cause = unknown.clone();
        for anchor in self.trust.certificates.iter().filter(is_named) {
            match self.verify_with_aws_lc(anchor) {
                Ok(()) => return Ok(()),
                Err(error) if error != unknown => cause = error,
                Err(_) => {}
            }
        }
        Err(cause)
    }

    fn verify_with_aws_lc(&self, anchor: &[u8]) -> Result<(), Error> {
        let leaf = Certificate::parse(self.leaf).ok_or(CertificateError::BadEncoding)?;
        let root = Certificate::parse(anchor).ok_or(CertificateError::UnknownIssuer)?;
        let intermediates: Vec<_> =
            self.intermediates.iter().filter_map(|der| Certificate::parse(der)).collect();
        let why = match leaf.verify(&intermediates, &root, self.constraints.now) {
            Ok(path) => return self.constraints.check_path(&path),
            Err(Failure::SelfIssued) if !leaf.is_self_signed() => {
                "has the same subject as its CA; request it again with `openssl req -subj /CN=NAME`"
                    .to_owned()
            }
            Err(Failure::UnknownIssuer | Failure::SelfIssued) => {
                return Err(CertificateError::UnknownIssuer.into());
            }
            Err(Failure::NotCa) => {
                self.constraints.check_issuer(&parse(anchor)?, 0)?;
                "has an issuer that is not a CA; issue that one again with `openssl x509 -req -extfile FILE`, where the \
                 file has basicConstraints=CA:TRUE"
                    .to_owned()
            }
            Err(Failure::Invalid(cause)) => {
                // This names the anchor and the remedy, if the anchor is the cause.
                self.constraints.check_issuer(&parse(anchor)?, 0)?;
                format!(
                    "has an invalid chain ({cause}); find the certificate to issue again with `openssl verify \
                     -policy_check -partial_chain -CAfile CA_FILE -untrusted CERT_FILE CERT_FILE`"
                )
            }
        };
        Err(invalid(&parse(self.leaf)?, &why))
    }
}

fn has_policy_constraints(der: &[u8]) -> bool {
    parse(der).is_ok_and(|it| {
        it.iter_extensions().any(|extension| extension.oid == OID_X509_EXT_POLICY_CONSTRAINTS)
    })
}

/// Leaves the extended key usage to [`Constraints`], which also checks the anchor's and knows `anyExtendedKeyUsage`.
struct AnyUsage;

impl ExtendedKeyUsageValidator for AnyUsage {
    fn validate(&self, mut usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        usages.try_for_each(|usage| usage.map(drop))
    }
}
