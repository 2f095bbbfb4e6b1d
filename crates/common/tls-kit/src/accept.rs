//! Performs the server side of a handshake, and responds to plain text on a TLS port with a hint.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsAcceptor;

use crate::error::TlsError;
use crate::explain::{cause, find};
use crate::failures::log_rejection;
use crate::identity::Identity;
use crate::source::Tls;
use crate::stream::{Peeked, Stream};
use crate::validity::Validity;
use crate::verify::{Rule, Verifier};

/// The first byte of a TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;
const HINT: &str = "this port requires TLS; use https://";
/// How long a rejected client's input is discarded. Closing with unread input resets the connection, and the client
/// would lose the reason.
const LINGER: Duration = Duration::from_millis(500);

/// Whether clients present certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    /// No certificate is requested.
    None,
    /// A client may connect without a certificate, but not with an invalid one.
    Optional,
    /// Every client needs a valid certificate.
    Required,
}

/// What a listener accepts.
#[derive(Clone)]
pub struct AcceptPolicy {
    /// The listener's name in logs.
    pub listener: &'static str,
    /// Whether clients present certificates.
    pub client_auth: ClientAuth,
    /// Also accept connections without TLS. Default: false.
    pub allow_plain: bool,
    /// The ALPN protocols, in order of preference. Default: `ALPN_HTTP`.
    pub alpn: &'static [&'static str],
    /// Close a user's connection when its certificate expires or its CA is removed. The connections of the cluster's own
    /// processes stay open, so that a rotation fails no request. Default: false.
    pub reverifies_users: bool,
    rule: Option<Rule>,
    admits_revoked: bool,
}

impl AcceptPolicy {
    /// A policy for an HTTP port that accepts only TLS.
    pub fn new(listener: &'static str, client_auth: ClientAuth) -> Self {
        Self {
            listener,
            client_auth,
            allow_plain: false,
            alpn: crate::ALPN_HTTP,
            reverifies_users: false,
            rule: None,
            admits_revoked: false,
        }
    }

    /// Fails the handshake of a client whose valid certificate `rule` rejects. The error is logged as the cause.
    #[must_use]
    pub fn with_rule(self, rule: impl Fn(&Identity) -> Result<(), String> + Send + Sync + 'static) -> Self {
        Self { rule: Some(Arc::new(rule)), ..self }
    }

    /// Completes the handshake of a client whose certificate is revoked, so that the listener can tell it why it is
    /// rejected. The listener must check [`Accepted::is_revoked`].
    #[must_use]
    pub fn admitting_revoked(self) -> Self {
        Self { admits_revoked: true, ..self }
    }
}

/// A connection whose handshake is complete.
pub struct Accepted<S> {
    /// The connection.
    pub stream: Stream<S>,
    /// The holder of the client's verified certificate.
    pub identity: Option<Arc<Identity>>,
    /// True only with [`AcceptPolicy::admitting_revoked`].
    pub is_revoked: bool,
}

/// Accepts the connections of one listener. Clones share their state.
#[derive(Clone)]
pub struct Acceptor(Arc<Shared>);

struct Shared {
    tls: Tls,
    policy: AcceptPolicy,
    /// The config, and the generation of the files from which it was built.
    config: Mutex<(u64, Arc<ServerConfig>)>,
}

impl Tls {
    /// Creates an acceptor. Fails without a certificate, or if client certificates are requested without a CA file.
    pub fn acceptor(&self, policy: AcceptPolicy) -> Result<Acceptor, TlsError> {
        let config = Mutex::new((self.generation(), server_config(self, &policy)?));
        Ok(Acceptor(Arc::new(Shared { tls: self.clone(), policy, config })))
    }
}

fn server_config(tls: &Tls, policy: &AcceptPolicy) -> Result<Arc<ServerConfig>, TlsError> {
    let (options, material, listener) = (tls.options(), tls.material(), policy.listener);
    let own = material.own.ok_or_else(|| {
        TlsError(format!("TLS on the {listener} port needs {} and {}", options.cert.name, options.key.name))
    })?;
    let builder = ServerConfig::builder_with_provider(options.protocol.provider.clone())
        .with_protocol_versions(&options.protocol.versions)
        .map_err(|error| TlsError(error.to_string()))?;
    let builder = match (policy.client_auth, material.trust) {
        (ClientAuth::None, _) => builder.with_no_client_auth(),
        // The system's CAs would admit anyone who has a public certificate.
        (_, None) => {
            return Err(TlsError(format!(
                "client certificates on the {listener} port need {}",
                options.ca.name
            )));
        }
        (auth, Some(trust)) => builder.with_client_cert_verifier(Arc::new(Verifier {
            rule: policy.rule.clone(),
            mandatory: auth == ClientAuth::Required,
            admits_revoked: policy.admits_revoked,
            hints: trust.roots.subjects(),
            ..Verifier::new(tls.clone())
        })),
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own.key.clone())));
    config.alpn_protocols = policy.alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

impl Acceptor {
    /// What this acceptor accepts.
    pub fn policy(&self) -> &AcceptPolicy {
        &self.0.policy
    }

    /// Performs the handshake. Returns `None` if it fails, and logs the cause. The caller must impose a deadline.
    pub async fn accept<S>(&self, mut stream: S, peer: Option<SocketAddr>) -> Option<Accepted<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let Shared { tls, policy, .. } = &*self.0;
        // A connection that closes without a byte is a TCP health check.
        let first = stream.read_u8().await.ok()?;
        let mut stream = Peeked { first: Some(first), stream };
        if first != HANDSHAKE_RECORD {
            if policy.allow_plain {
                return Some(Accepted { stream: Stream::peeked(stream), identity: None, is_revoked: false });
            }
            log_rejection(policy.listener, peer, "the client sent plain text to a TLS port");
            let _ = tokio::time::timeout(LINGER, send_hint(&mut stream)).await;
            linger(stream).await;
            return None;
        }
        let generation = tls.generation();
        match Box::pin(TlsAcceptor::from(self.config()).accept(stream).into_fallible()).await {
            Ok(stream) => {
                let mut stream = Stream::encrypted(stream.into(), tls.clone());
                let is_revoked = policy.admits_revoked && stream.tolerate_revocation();
                let identity = stream.peer_identity().map(Arc::new);
                if let Some(user) =
                    identity.as_ref().filter(|holder| policy.reverifies_users && !holder.is_process())
                {
                    stream.limit_to(Validity::new(policy.listener, peer, user, generation));
                }
                Some(Accepted { identity, stream, is_revoked })
            }
            Err((error, stream)) => {
                log_rejection(policy.listener, peer, &find(&error).map_or_else(|| error.to_string(), cause));
                linger(stream).await;
                None
            }
        }
    }

    fn config(&self) -> Arc<ServerConfig> {
        let (generation, mut cached) = (self.0.tls.generation(), self.0.config.lock());
        // A reload never removes a file, so what was built once can be built again.
        if cached.0 != generation
            && let Ok(config) = server_config(&self.0.tls, &self.0.policy)
        {
            *cached = (generation, config);
        }
        cached.1.clone()
    }
}

/// Responds in HTTP/2 to its preface, and in HTTP/1 to everything else.
async fn send_hint(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> std::io::Result<()> {
    let mut start = [0; 4];
    stream.read_exact(&mut start).await?;
    let response = if start == *b"PRI " {
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let go_away = [0, 0, 8 + HINT.len() as u8, 7, 0, 0, 0, 0, 0];
        // No stream was processed, and the error is INADEQUATE_SECURITY.
        [&settings[..], &go_away, &[0, 0, 0, 0, 0, 0, 0, 0xc], HINT.as_bytes()].concat()
    } else {
        let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close";
        format!("{head}\r\ncontent-length: {}\r\n\r\n{HINT}\n", HINT.len() + 1).into_bytes()
    };
    stream.write_all(&response).await
}

async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drain = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(LINGER, drain).await;
}
