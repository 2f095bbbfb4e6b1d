//! Defines the files and protocol settings from which a [`crate::Tls`] is loaded.

use std::fmt::Display;
use std::path::PathBuf;

use crate::error::TlsError;
use crate::identity::Role;
use crate::protocol::Protocol;

/// A file and the flag or config key that names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The flag or config key, for error messages.
    pub name: String,
    /// The file. Empty if the setting is not given.
    pub path: PathBuf,
}

impl Setting {
    /// Creates a setting. An empty `path` means that it is not given.
    pub fn new(name: impl Into<String>, path: impl Into<PathBuf>) -> Self {
        Self { name: name.into(), path: path.into() }
    }

    /// Whether a file is named.
    pub fn is_set(&self) -> bool {
        !self.path.as_os_str().is_empty()
    }

    pub(crate) fn error(&self, why: impl Display) -> TlsError {
        TlsError(format!("{} {:?}: {why}", self.name, self.path))
    }
}

/// The settings of one TLS endpoint. By default, no file is set.
#[derive(Debug, Clone)]
pub struct TlsOptions {
    /// The certificate, followed by any intermediate CAs. Listeners need it; clients present it if it is set.
    pub cert: Setting,
    /// The private key of `cert`.
    pub key: Setting,
    /// A certificate for outgoing connections, in place of `cert`.
    pub client_cert: Setting,
    /// The private key of `client_cert`.
    pub client_key: Setting,
    /// The CAs that may sign the other side's certificate. Without it, the system's CAs are used.
    pub ca: Setting,
    /// Lists of revoked certificates.
    pub crl: Setting,
    /// Versions and cipher suites.
    pub protocol: Protocol,
    /// Roles by common name, for certificates that carry none.
    pub roles: Vec<(String, Role)>,
    /// Load a certificate outside its validity period. The other side still rejects it if it verifies certificates.
    pub allow_expired: bool,
}

impl Default for TlsOptions {
    fn default() -> Self {
        let unset = |name| Setting::new(name, "");
        Self {
            cert: unset("the certificate file"),
            key: unset("the key file"),
            client_cert: unset("the client certificate file"),
            client_key: unset("the client key file"),
            ca: unset("the CA file"),
            crl: unset("the CRL file"),
            protocol: Protocol::default(),
            roles: Vec::new(),
            allow_expired: false,
        }
    }
}
