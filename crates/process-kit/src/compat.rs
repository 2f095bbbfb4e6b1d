//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(deprecated, missing_docs)]

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use connection_limits::{ListenerKind, Permit};
use hyper::body::Incoming;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tower::Service;

use crate::net::{BindError, Binding, Listen};
use crate::serve::{limited_handshake, serve_with};

#[deprecated(note = "renamed to `RoundReport`")]
pub use crate::rounds::RoundReport as Did;

#[deprecated(note = "renamed to `RoundRecorder`")]
pub use crate::rounds::RoundRecorder as RoundsOf;

#[deprecated(note = "renamed to `EffectiveValue`")]
pub use crate::config::EffectiveValue as Shown;

#[deprecated(note = "use `Binding`")]
pub async fn bind(listen: Listen) -> Result<TcpListener, BindError> {
    bind_protected(listen, false).await
}

#[deprecated(note = "use `Binding`")]
pub async fn bind_protected(listen: Listen, is_protected: bool) -> Result<TcpListener, BindError> {
    bind_reusing(listen, is_protected, false).await
}

#[deprecated(note = "use `Binding`")]
pub async fn bind_range(listen: Listen, last: u16) -> Result<TcpListener, BindError> {
    bind_range_protected(listen, last, false).await
}

#[deprecated(note = "use `Binding`")]
pub async fn bind_range_protected(
    listen: Listen,
    last: u16,
    is_protected: bool,
) -> Result<TcpListener, BindError> {
    Binding::new(listen).up_to(last).protected(is_protected).bind().await
}

#[deprecated(note = "use `Binding`")]
pub async fn bind_reusing(
    listen: Listen,
    is_protected: bool,
    reuse_port: bool,
) -> Result<TcpListener, BindError> {
    Binding::new(listen).protected(is_protected).reuse_port(reuse_port).bind().await
}

#[deprecated(note = "use `serve_with`")]
pub async fn serve<S>(listener: TcpListener, service: S, end: CancellationToken)
where
    S: Service<Request, Response = Response, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    serve_as(ListenerKind::Rest, listener, service, end).await;
}

#[deprecated(note = "use `serve_with`")]
pub async fn serve_as<S>(kind: ListenerKind, listener: TcpListener, service: S, end: CancellationToken)
where
    S: Service<Request, Response = Response, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    serve_with(kind, listener, None, service, end).await;
}

#[deprecated(note = "use `limited_handshake`")]
pub async fn limited_connection<C, S, B>(
    permit: Permit,
    handshake_timeout: Duration,
    builder: auto::Builder<TokioExecutor>,
    stream: C,
    service: S,
    end: CancellationToken,
    drain: Duration,
) where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<http::Request<Incoming>, Response = http::Response<B>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: hyper::body::Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    let opened = std::future::ready(Some((stream, service)));
    limited_handshake(permit, handshake_timeout, builder, opened, end, drain).await;
}

#[cfg(test)]
#[tokio::test]
async fn the_adapters_bind_and_serve() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let any = Listen { addr: ([127, 0, 0, 1], 0).into(), key: "port", exposes: "", insecure: false };
    let held = bind_reusing(any, false, true).await.unwrap();
    let same = Listen { addr: held.local_addr().unwrap(), ..any };
    assert!(matches!(crate::bind(same).await, Err(BindError::InUse { .. })));
    bind_reusing(same, false, true).await.unwrap();
    let next = bind_range(same, same.addr.port().saturating_add(200)).await.unwrap();

    let mut client = tokio::net::TcpStream::connect(next.local_addr().unwrap()).await.unwrap();
    tokio::spawn(crate::serve(next, axum::Router::new(), CancellationToken::new()));
    client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
}
