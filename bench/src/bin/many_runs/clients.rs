//! Measures throughput and p99 latency with 64 closed-loop clients: each sends a request when it has its last response.
//!
//! The clients share the cores with the servers, so each is a bare HTTP/1.1 connection, which needs little CPU.

use std::cell::{Cell, RefCell};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{HeaderMap, Method, Request};
use hyper_util::rt::TokioIo;
use raft_tests::measurements::Latencies;
use tls_kit::Connector;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

pub(crate) const CLIENTS: usize = 64;

pub(crate) struct Throughput {
    pub per_second: f64,
    pub p99_ms: f64,
}

/// Sends `count` numbered requests in total, shared among the clients.
pub(crate) async fn measure<C>(
    clients: &mut [C],
    count: usize,
    request: impl AsyncFn(&mut C, usize) -> Result<()>,
) -> Result<Throughput> {
    let (next, latencies, started) = (Cell::new(0), RefCell::new(Latencies::default()), Instant::now());
    let run = async |client: &mut C| {
        while next.get() < count {
            let sent_at = Instant::now();
            request(client, next.replace(next.get() + 1)).await?; // Takes the next request number.
            latencies.borrow_mut().push(sent_at.elapsed());
        }
        anyhow::Ok(())
    };
    try_join_all(clients.iter_mut().map(&run)).await?;
    let per_second = count as f64 / started.elapsed().as_secs_f64();
    Ok(Throughput { per_second, p99_ms: latencies.take().percentile(99).as_secs_f64() * 1e3 })
}

pub(crate) struct Client {
    connection: SendRequest<Full<Bytes>>,
    headers: HeaderMap,
}

impl Client {
    /// Opens [`CLIENTS`] connections, round-robin over `addresses`. Every request will carry `headers`.
    pub(crate) async fn connect_all(
        addresses: &[String],
        tls: Option<&Connector>,
        headers: &HeaderMap,
    ) -> Result<Vec<Self>> {
        let mut clients = Vec::new();
        for address in addresses.iter().cycle().take(CLIENTS) {
            let address = address.trim_start_matches("https://");
            let (host, _) = address.rsplit_once(':').context("an address has no port")?;
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let connection = match tls {
                Some(tls) => start_http(tls.connect(host, &[], stream).await?).await?,
                None => start_http(stream).await?,
            };
            let mut headers = headers.clone();
            headers.insert("host", address.parse()?);
            headers.insert("content-type", "application/json".parse()?);
            clients.push(Self { connection, headers });
        }
        Ok(clients)
    }

    pub(crate) async fn send(&mut self, method: Method, path: &str, body: String) -> Result<()> {
        let mut request = Request::builder().method(method).uri(path).body(Full::from(body))?;
        request.headers_mut().clone_from(&self.headers);
        self.connection.ready().await?;
        let (head, body) = self.connection.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        ensure!(head.status.is_success(), "{path} failed with {}: {body:?}", head.status);
        Ok(())
    }
}

async fn start_http(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Full<Bytes>>> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}
