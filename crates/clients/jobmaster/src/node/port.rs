//! Binds the node port and serves it with TLS, the browser guard, and a check of the client's certificate or account.

use std::sync::Arc;

use axum::{Router, middleware};
use client_runtime::accounts::{self, AccountGate};
use client_runtime::port::PortSecurity;
use connections::{ListenerKind, TcpPort};
use kv_client::Kv;
use records::record::Role;
use server_runtime::net::{Binding, Listen};
use server_runtime::serve::serve_with;
use server_runtime::{BindError, ConfigError, Shutdown};
use tokio::net::TcpListener;

use crate::api::access::{LISTENER, authorize, forbidden};
use crate::config::NodeOptions;
use crate::node_error::NodeError;

/// The validated settings of the node port.
pub(super) struct NodePort {
    pub protection: PortSecurity,
    listen: Listen,
    /// The last port to try if that of `listen` is in use.
    last_port: u16,
}

impl NodePort {
    /// Loads the TLS files.
    pub(crate) fn load(options: &NodeOptions) -> Result<Self, NodeError> {
        let config = &options.config;
        let (addr, last_port) = config.node_ports();
        let listen = Listen {
            addr,
            key: "listen.node",
            exposes: "any client can deploy code here, and read packages and job output",
            insecure: options.insecure,
        };
        // A dispatcher that embeds a node has one certificate for both of its ports.
        let is_dispatcher = options.roles.contains(&Role::Dispatcher);
        let role = if is_dispatcher { tls_kit::Role::Dispatcher } else { tls_kit::Role::Node };
        let mut protection = PortSecurity::load(&config.security, role, LISTENER, addr)?;
        if !config.security.enable {
            listen.check()?;
        }
        let holder =
            protection.security.tls().and_then(|tls| tls.identity()).map(|it| it.common_name.clone());
        if let Some(holder) =
            holder.filter(|it| protection.security.confines_nodes() && !is_dispatcher && *it != options.name)
        {
            let text = format!(
                "the certificate is for {holder:?}, but node.name is {:?}: issue one for this node",
                options.name
            );
            return Err(ConfigError::invalid("security.node-identity", text).into());
        }
        protection.check_advertised("advertise.node", &config.advertise_node)?;
        protection.guard = protection.guard.advertising(&config.advertise_node);
        Ok(Self { protection, listen, last_port })
    }

    pub(crate) async fn bind(&self) -> Result<TcpListener, BindError> {
        Binding::new(self.listen)
            .up_to(self.last_port)
            .protected(self.protection.security.is_enabled())
            .bind()
            .await
    }

    /// Serves `app` until the shutdown.
    pub(crate) fn serve(self, listener: TcpListener, app: Router, kv: Arc<dyn Kv>, shutdown: &Shutdown) {
        let PortSecurity { security, acceptor, guard, .. } = self.protection;
        let layer = middleware::from_fn_with_state(security.confines_nodes(), authorize);
        let app = if security.is_enabled() { app.layer(layer) } else { app };
        let (listener, app) = if security.is_enabled() || self.listen.insecure {
            (listener.into(), app)
        } else {
            let gate =
                AccountGate { kv, listener: LISTENER, is_open: server_runtime::accounts::is_open, forbidden };
            (
                TcpPort::checking_accounts(listener),
                app.layer(middleware::from_fn_with_state(gate, accounts::enforce)),
            )
        };
        let service = guard.wrap(LISTENER, forbidden, app);
        tokio::spawn(serve_with(ListenerKind::Node, listener, acceptor, service, shutdown.token()));
    }
}
