//! Loads the protections of the REST port or the node port: TLS and the browser guard.

use std::net::SocketAddr;

use package_files::transport::Transport;
use server_runtime::ConfigError;
use server_runtime::browser::{BrowserGuard, host_of};
use server_runtime::security::{Security, SecurityOptions};
use tls_kit::{Acceptor, Role};

/// The roles that serve and call the node API.
pub const MEMBER_ROLES: &[Role] = &[Role::Dispatcher, Role::Node];

/// The protections of one HTTP port.
pub struct PortSecurity {
    /// The process's security settings.
    pub security: Security,
    /// `None` if the port has no TLS.
    pub acceptor: Option<Acceptor>,
    /// The browser guard, without the advertised names.
    pub guard: BrowserGuard,
    listen: SocketAddr,
    has_ca: bool,
}

impl PortSecurity {
    /// Loads the files of a process with `role`, for the port `listener` that listens on `listen`.
    pub fn load(
        options: &SecurityOptions,
        role: Role,
        listener: &'static str,
        listen: SocketAddr,
    ) -> Result<Self, ConfigError> {
        let security = options.load(role)?;
        let acceptor = security.acceptor(security.policy(listener))?;
        let checks_host = listen.ip().to_canonical().is_loopback() && !security.is_enabled();
        let guard = options.browser_guard()?.checking_host(checks_host);
        Ok(Self { security, acceptor, guard, listen, has_ca: !options.ca_file.as_os_str().is_empty() })
    }

    /// Checks that the certificate covers the value of the key `key`, or the listen address if that value is empty.
    pub fn check_advertised(&self, key: &'static str, advertised: &str) -> Result<(), ConfigError> {
        let ip = self.listen.ip();
        if !advertised.trim().is_empty() {
            self.security.check_host(&host_of(advertised))
        } else if ip.is_unspecified() && self.security.is_enabled() {
            let reason = format!("must be set to a name in tls.cert-file, because the port listens on {ip}");
            Err(ConfigError::invalid(key, reason))
        } else {
            self.security.check_host(&ip.to_string())
        }
    }

    /// How this process calls dispatchers and nodes. With `security.enable`, the server must be one of them.
    pub fn transport(&self) -> Transport {
        let security = &self.security;
        match security.tls().is_some() || self.has_ca {
            true => Transport::new(security.connector(MEMBER_ROLES), security.calls_use_tls()),
            false => Transport::plain(),
        }
    }
}
