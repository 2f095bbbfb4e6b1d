//! Loads the TLS files of the client, and finds out why a connection failed.

use std::{
    error::Error,
    fs::{self, File},
    io::{self, Write as _},
    os::fd::AsRawFd as _,
    path::PathBuf,
    sync::Arc,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use etcd_api::socket_url::SocketUrl;
use rustix::fs::{MemfdFlags, memfd_create};
use syntax::address::strip_https;
use tls_kit::{ALPN_GRPC, Connector, Identity, Remedy, Role, Setting, Tls, TlsOptions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{address::without_scheme, exit::Failure};

/// The first bytes of an HTTP/2 client: the preface and an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";
const PEM_LINE_LENGTH: usize = 64;

/// Where the CAs come from.
pub enum Ca {
    /// A PEM file.
    File(PathBuf),
    /// PEM text in a context.
    Embedded(String),
}

/// The CAs that servers are verified with, and the client certificate.
#[derive(Debug, Clone, Default)]
pub struct Credentials {
    /// `None` if no file is given.
    tls: Option<Tls>,
    /// The in-memory file with embedded CAs. `tls` keeps reading it, so it has to stay open.
    _embedded: Option<Arc<File>>,
    /// What follows `--` in the names of the flags.
    flag_prefix: &'static str,
}

impl Credentials {
    /// Loads a CA bundle, revocation lists, and a certificate with its key.
    pub fn load(
        ca: Option<Ca>,
        crl: Option<PathBuf>,
        pair: Option<(PathBuf, PathBuf)>,
        flag_prefix: &'static str,
    ) -> Result<Self, Failure> {
        if ca.is_none() && crl.is_none() && pair.is_none() {
            return Ok(Self { flag_prefix, ..Self::default() });
        }
        let (cert, key) = pair.unwrap_or_default();
        let mut options = TlsOptions::default();
        let mut embedded = None;
        match ca {
            Some(Ca::File(path)) => options.ca = Setting::new("CA file", path),
            Some(Ca::Embedded(pem)) => {
                let mut file = File::from(memfd_create("ca", MemfdFlags::CLOEXEC).map_err(io::Error::from)?);
                file.write_all(pem.as_bytes())?;
                options.ca = Setting::new("the context's ca", format!("/proc/self/fd/{}", file.as_raw_fd()));
                embedded = Some(Arc::new(file));
            }
            None => {}
        }
        options.crl = Setting::new("CRL file", crl.unwrap_or_default());
        options.cert = Setting::new("certificate file", cert);
        options.key = Setting::new("key file", key);
        let tls = Tls::load(options).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Self { tls: Some(tls), _embedded: embedded, flag_prefix })
    }

    /// Whether a CA, a CRL or a certificate is given.
    pub fn is_configured(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the given CAs as PEM, without any key that their file also holds. `None` selects the system's CAs.
    pub fn ca_pem(&self) -> Result<Option<String>, Failure> {
        let Some(ca) = self.tls.as_ref().map(|tls| &tls.options().ca).filter(|ca| ca.is_set()) else {
            return Ok(None);
        };
        let bytes = fs::read(&ca.path).map_err(|error| Failure::of_file(&ca.path, error))?;
        let text: String = encoding_rs::UTF_8.decode(&bytes).0.split_whitespace().collect();
        let [begin, end] = [PEM_BEGIN, PEM_END].map(|line| line.replace(' ', ""));
        let sections = text.split(&begin).skip(1).filter_map(|rest| rest.split_once(&end));
        let mut certificates: Vec<_> =
            sections.filter_map(|(body, _)| BASE64_STANDARD.decode(body).ok()).collect();
        // A file that was loaded and has no PEM section is one certificate in DER.
        if !text.contains("-----BEGIN") {
            certificates.push(bytes);
        }
        if certificates.is_empty() {
            return Err(Failure::of_file(&ca.path, "found no plain CERTIFICATE section to copy"));
        }
        let pem = |der: &Vec<u8>| {
            let lines: String =
                der.chunks(PEM_LINE_LENGTH / 4 * 3).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
            format!("{PEM_BEGIN}\n{lines}{PEM_END}\n")
        };
        Ok(Some(certificates.iter().map(pem).collect()))
    }

    /// The holder of the client certificate.
    pub fn identity(&self) -> Option<Identity> {
        self.tls.as_ref()?.identity()
    }

    /// The file of the client certificate.
    pub fn certificate_file(&self) -> Option<&std::path::Path> {
        self.tls.as_ref().map(|tls| &tls.options().cert).filter(|cert| cert.is_set()).map(|cert| &*cert.path)
    }

    /// The connector for replicas and dispatchers.
    pub fn connector(&self) -> Connector {
        // A node can write an address into its own record, and must not receive a user's secrets that way.
        self.tls.as_ref().map_or_else(Connector::system, Tls::connector).with_rule(|server| match server.role {
            Some(role @ (Role::Node | Role::Submitter | Role::Viewer | Role::Flink)) => Err(format!(
                "the certificate of {:?} has the role {role}; check that this is the address of a replica or \
                 dispatcher",
                server.common_name
            )),
            _ => Ok(()),
        })
    }

    /// Returns the failure for a TLS error among the causes of `error`, if there is one.
    pub fn failure(&self, address: &str, error: &(dyn Error + 'static)) -> Option<Failure> {
        let (reason, from) = (tls_kit::explain(error)?, self.flag_prefix);
        let flags = match Remedy::of(error) {
            Some(Remedy::CaFile) => format!(" (--{from}cacert, or ca-file in a context)"),
            Some(Remedy::ClientCertificate) => format!(" (--{from}cert and --{from}key, or a context)"),
            _ => String::new(),
        };
        Some(Failure::tls(format!("{address}: {reason}{flags}")))
    }

    /// Connects to a store endpoint again to see whether TLS caused a failed call. gRPC reports neither that a TLS
    /// port received plain text nor that the server rejected the certificate after a TLS 1.3 handshake.
    pub async fn probe(&self, endpoint: &str) -> Option<Failure> {
        // A socket's name may look like HOST:PORT.
        if SocketUrl::of(endpoint).is_some() {
            return None;
        }
        let address = without_scheme(endpoint);
        let is_tls = strip_https(endpoint).is_some();
        if !is_tls && accepts_plain_text(address).await {
            return None;
        }
        let stream = connections::dns::connect(address).await.ok()?;
        let (host, _) = address.rsplit_once(':')?;
        if is_tls {
            let greeting = async {
                let mut stream = self.connector().connect(host, ALPN_GRPC, stream).await?;
                // If the server has closed the connection, its alert is still readable.
                let _ = stream.write_all(HTTP2_PREFACE).await;
                stream.read(&mut [0]).await
            };
            return self.failure(endpoint, &greeting.await.err()?);
        }
        // Nothing is sent over this connection, so the server need not be verified.
        let handshake = Connector::system().without_verification().connect(host, ALPN_GRPC, stream).await;
        if handshake.is_err_and(|error| {
            tls_kit::explain(&error).is_none() || Remedy::of(&error) == Some(Remedy::PlainText)
        }) {
            return None;
        }
        let from = self.flag_prefix;
        Some(Failure::tls(format!(
            "{address} requires TLS: pass --{from}context FILE, or use https://{address} and --{from}cacert"
        )))
    }
}

/// Whether the port keeps a plain HTTP/2 connection open long enough to acknowledge the client's settings.
async fn accepts_plain_text(address: &str) -> bool {
    const SETTINGS: u8 = 4;
    const ACK: u8 = 1;
    let acknowledged = async {
        let mut stream = connections::dns::connect(address).await?;
        stream.write_all(HTTP2_PREFACE).await?;
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await?;
            if head[3..5] == [SETTINGS, ACK] {
                return io::Result::Ok(());
            }
            stream.read_exact(&mut vec![0; u16::from_be_bytes([head[1], head[2]]).into()]).await?;
        }
    };
    acknowledged.await.is_ok()
}
