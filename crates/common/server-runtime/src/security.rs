//! Defines the TLS and access control keys that every role has, and loads the files that they name.

use std::path::PathBuf;

use tls_kit::{
    AcceptPolicy, Acceptor, ClientAuth, Connector, Protocol, Role, Setting, Tls, TlsError, TlsOptions,
};

use crate::browser::BrowserGuard;
use crate::config::{ConfigError, ConfigValue};

/// How a process that has a certificate uses TLS. A running cluster passes through the modes in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TlsMode {
    /// Ports accept TLS and plain text. Outgoing connections are plain.
    Allow,
    /// Ports accept TLS and plain text. Outgoing connections use TLS.
    Prefer,
    /// Every connection uses TLS.
    #[default]
    Require,
}

impl ConfigValue for TlsMode {
    const WANTS: &'static str = "allow, prefer or require";

    fn from_text(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().as_str() {
            "allow" => Some(Self::Allow),
            "prefer" => Some(Self::Prefer),
            "require" => Some(Self::Require),
            _ => None,
        }
    }

    fn show(&self) -> String {
        format!("\"{self:?}\"").to_ascii_lowercase()
    }
}

crate::config! {
    /// TLS and access control of one process.
    pub struct SecurityOptions {
        /// Enforces roles on every port, requires a credential for the REST API, and isolates jobs. Needs tls.cert-file,
        /// tls.key-file, tls.ca-file and tls.mode = "require". Without it, TLS encrypts but admits any client.
        "security.enable" => enable: bool = false,
        /// Roles of certificates whose subject has no OU=metastore:ROLE, as COMMON_NAME=ROLE. The roles are replica,
        /// dispatcher, node, admin, submitter and viewer. Use the same list in every process.
        "security.roles" => roles: Vec<String> = vec![],
        /// With security.enable, a node may write only its own records and those of the jobs that are placed on
        /// it. Each node then needs its own certificate, whose common name is its node.name. Use the same value in every
        /// process.
        "security.node-identity" => node_identity: bool = false,
        /// This process's certificate (PEM), followed by any intermediate CAs. It enables TLS on all ports and outgoing
        /// connections. All TLS files are reloaded every second; an invalid file keeps the previous one in service.
        "tls.cert-file" => cert_file: PathBuf = PathBuf::new(),
        /// The unencrypted private key of tls.cert-file (PEM).
        "tls.key-file" => key_file: PathBuf = PathBuf::new(),
        /// The CAs that sign the certificates of clients and of other processes (PEM). Empty = verify servers with the
        /// system's CAs, and request no client certificates.
        "tls.ca-file" => ca_file: PathBuf = PathBuf::new(),
        /// Certificate revocation lists (PEM or DER). A revocation also closes established connections.
        "tls.crl-file" => crl_file: PathBuf = PathBuf::new(),
        /// "require": only TLS. To move a running cluster to TLS, first use "allow" (ports also accept plain text, and
        /// outgoing connections are plain), then "prefer" (outgoing connections use TLS).
        "tls.mode" => mode: TlsMode = TlsMode::Require,
        /// Oldest TLS version: TLS1.2 or TLS1.3. Flink's command line needs TLS1.2.
        "tls.min-version" => min_version: String = "TLS1.2".to_owned(),
        /// Newest TLS version: TLS1.2 or TLS1.3.
        "tls.max-version" => max_version: String = "TLS1.3".to_owned(),
        /// TLS 1.2 cipher suites, by their IANA names. Empty = all ECDHE suites with AES-GCM or ChaCha20.
        "tls.cipher-suites" => cipher_suites: Vec<String> = vec![],
        /// Origins of web pages that may call this process, such as `https://ops.example`. "*" allows every page.
        "http.allowed-origins" => allowed_origins: Vec<String> = vec![],
        /// Additional names allowed in the Host header on a loopback port without authentication, such as that of a
        /// reverse proxy. IP addresses, localhost and advertised names are always allowed. "*" allows every name.
        "http.allowed-hosts" => allowed_hosts: Vec<String> = vec![],
    }
}

impl From<TlsError> for ConfigError {
    fn from(error: TlsError) -> Self {
        Self::invalid("TLS", error.to_string())
    }
}

impl SecurityOptions {
    /// The `tls.*` keys and `security.roles`, with no file read.
    pub fn tls_options(&self) -> Result<TlsOptions, ConfigError> {
        let version = |key, text: &str| text.parse().map_err(|why: String| ConfigError::invalid(key, why));
        let min = version("tls.min-version", &self.min_version)?;
        let max = version("tls.max-version", &self.max_version)?;
        let key = if min > max { "tls.min-version" } else { "tls.cipher-suites" };
        let role = |entry: &String| match entry.rsplit_once('=') {
            Some((name, role)) if !name.trim().is_empty() => Ok((name.trim().to_owned(), role.parse()?)),
            _ => Err(format!("{entry:?} is not COMMON_NAME=ROLE")),
        };
        let roles: Result<_, String> = self.roles.iter().map(role).collect();
        Ok(TlsOptions {
            roles: roles.map_err(|why| ConfigError::invalid("security.roles", why))?,
            protocol: Protocol::new(min, max, &self.cipher_suites)
                .map_err(|why| ConfigError::invalid(key, why))?,
            cert: Setting::new("tls.cert-file", &self.cert_file),
            key: Setting::new("tls.key-file", &self.key_file),
            ca: Setting::new("tls.ca-file", &self.ca_file),
            crl: Setting::new("tls.crl-file", &self.crl_file),
            ..TlsOptions::default()
        })
    }

    /// Validates the keys and loads the files. With `security.enable`, the certificate must have `role`.
    pub fn load(&self, role: Role) -> Result<Security, ConfigError> {
        self.browser_guard()?;
        let tls = Tls::load(self.tls_options()?)?;
        if self.enable {
            let invalid = |why: String| ConfigError::invalid("security.enable", why);
            let (Some(identity), true) = (tls.identity(), tls.options().ca.is_set()) else {
                let why =
                    "needs tls.cert-file, tls.key-file and tls.ca-file; `metactl cluster init` creates them";
                return Err(invalid(why.to_owned()));
            };
            if self.mode != TlsMode::Require {
                return Err(invalid("needs tls.mode = \"require\"".to_owned()));
            }
            tls.check_mutual()?;
            identity.require_role(&[role]).map_err(|why| {
                let remedy = format!("issue it with OU=metastore:{role}, or list its name in security.roles");
                ConfigError::invalid("tls.cert-file", format!("{:?}: {why}; {remedy}", self.cert_file))
            })?;
        }
        Ok(Security {
            has_certificate: tls.identity().is_some(),
            tls,
            mode: self.mode,
            is_enabled: self.enable,
            confines_nodes: self.enable && self.node_identity,
        })
    }

    /// The browser protections with the `http.*` keys. The `Host` check is off until the caller turns it on.
    pub fn browser_guard(&self) -> Result<BrowserGuard, ConfigError> {
        BrowserGuard::new(
            ("http.allowed-origins", &self.allowed_origins),
            ("http.allowed-hosts", &self.allowed_hosts),
        )
    }
}

/// The loaded security settings of one process.
#[derive(Debug, Clone)]
pub struct Security {
    tls: Tls,
    has_certificate: bool,
    mode: TlsMode,
    is_enabled: bool,
    confines_nodes: bool,
}

impl Security {
    /// The value of `security.enable`.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// True with both `security.enable` and `security.node-identity`.
    pub fn confines_nodes(&self) -> bool {
        self.confines_nodes
    }

    /// The loaded files, if the process has a certificate.
    pub fn tls(&self) -> Option<&Tls> {
        self.has_certificate.then_some(&self.tls)
    }

    /// The TLS mode, if the process has a certificate.
    pub fn mode(&self) -> Option<TlsMode> {
        self.has_certificate.then_some(self.mode)
    }

    /// Whether outgoing connections to an address without a scheme use TLS.
    pub fn calls_use_tls(&self) -> bool {
        self.mode().is_some_and(|mode| mode != TlsMode::Allow)
    }

    /// `https` if [`Self::calls_use_tls`], else `http`.
    pub fn scheme(&self) -> &'static str {
        if self.calls_use_tls() { "https" } else { "http" }
    }

    /// The connector for `https` addresses. With `security.enable`, the server must have one of `roles`.
    pub fn connector(&self, roles: &'static [Role]) -> Connector {
        if self.is_enabled { self.tls.connector().expecting(roles) } else { self.tls.connector() }
    }

    /// The policy of an HTTP port: it follows `tls.mode`, and client certificates are optional if there is a CA.
    pub fn policy(&self, listener: &'static str) -> AcceptPolicy {
        let client_auth =
            if self.tls.options().ca.is_set() { ClientAuth::Optional } else { ClientAuth::None };
        let mut policy = AcceptPolicy::new(listener, client_auth);
        policy.allow_plain = self.mode != TlsMode::Require;
        policy.reverifies_users = self.is_enabled;
        policy
    }

    /// The acceptor for `policy`, or `None` if the process has no certificate.
    pub fn acceptor(&self, policy: AcceptPolicy) -> Result<Option<Acceptor>, ConfigError> {
        Ok(self.tls().map(|tls| tls.acceptor(policy)).transpose()?)
    }

    /// Checks that the certificate covers an advertised host. A missing name is an error with `security.enable`, and
    /// otherwise a warning, because a proxy may terminate TLS.
    pub fn check_host(&self, host: &str) -> Result<(), ConfigError> {
        match self.tls.check_host(host) {
            Err(error) if !self.is_enabled => tracing::warn!("{error}"),
            other => other?,
        }
        Ok(())
    }
}
