//! Implements `metactl cluster probe`: one HTTP or HTTPS request for the start scripts, which cannot rely on curl.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
};
use tls_kit::{Setting, Tls, TlsOptions};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The longest response that is read.
const MAX_BYTES: u64 = 16 << 10;

/// The flags of `cluster probe`.
#[derive(Debug, Args)]
pub struct Probe {
    /// URL to request, as https://HOST:PORT/PATH.
    pub url: String,
    /// CA bundle to trust [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) trust: Option<PathBuf>,
    /// Name that the server's certificate must have [default: the URL's host]
    #[arg(long, value_name = "NAME")]
    pub(crate) server_name: Option<String>,
}

impl Probe {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        self.request(globals.command_timeout).await.map(|()| OK)
    }

    /// Succeeds if the response has a 2xx status.
    pub(crate) async fn request(&self, timeout: Duration) -> Result<(), Failure> {
        let options = TlsOptions {
            ca: Setting::new("the CA file", self.trust.clone().unwrap_or_default()),
            ..TlsOptions::default()
        };
        let tls = (!self.url.starts_with("http://")).then(|| Tls::load(options)).transpose();
        let tls = tls.map_err(|error| Failure::usage(error.to_string()))?;
        let reason = match tokio::time::timeout(timeout, self.get(tls)).await {
            Ok(Ok(response)) => {
                let status = response.split(' ').nth(1).unwrap_or_default();
                if status.starts_with('2') {
                    return Ok(());
                }
                format!("status {status}: {}", response.split_once("\r\n\r\n").unwrap_or_default().1.trim())
            }
            Ok(Err(error)) => tls_kit::explain(&error).unwrap_or_else(|| error.to_string()),
            Err(_) => "timed out".to_owned(),
        };
        Err(Failure::unavailable(format!("GET {}: {reason}", self.url)))
    }

    /// The URL's `HOST:PORT`.
    pub(crate) fn authority(&self) -> &str {
        self.split().0
    }

    fn split(&self) -> (&str, &str) {
        let rest = syntax::address::without_scheme(&self.url);
        rest.split_once('/').unwrap_or((rest, ""))
    }

    async fn get(&self, tls: Option<Tls>) -> io::Result<String> {
        let (authority, path) = self.split();
        let host = self.server_name.as_deref().unwrap_or(authority.rsplit_once(':').unwrap_or_default().0);
        let request = format!("GET /{path} HTTP/1.0\r\nHost: {authority}\r\n\r\n");
        let stream = connections::dns::connect(authority).await?;
        match tls {
            Some(tls) => exchange(tls.connector().connect(host, &[], stream).await?, &request).await,
            None => exchange(stream, &request).await,
        }
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> io::Result<String> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    match stream.take(MAX_BYTES).read_to_end(&mut response).await {
        // A server may close the connection without TLS's closing alert.
        Err(error) if response.is_empty() => Err(error),
        _ => Ok(String::from_utf8_lossy(&response).into_owned()),
    }
}
