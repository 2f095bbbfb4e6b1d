//! Tests handshakes, file validation and reloading over in-memory connections.

mod chains;
mod files;
mod handshakes;
mod openssl;
mod reload;

use testkit::pki::{TestCert, TestPki};
use tls_kit::{AcceptPolicy, Accepted, Acceptor, ClientAuth, Connector, Setting, Stream, Tls, explain};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

/// The client's end and the server's end.
type Connection = (Stream<DuplexStream>, Accepted<DuplexStream>);

/// Returns an endpoint that presents `cert`, and uses the CA and CRL of `pki`.
fn load(pki: &TestPki, cert: &TestCert) -> Tls {
    let mut options = pki.options(Some(cert));
    options.crl = Setting::new("crl", pki.crl_file());
    Tls::load(options).unwrap()
}

/// Returns an acceptor that requires a client certificate (mutual TLS).
fn mutual_acceptor(tls: &Tls) -> Acceptor {
    tls.acceptor(AcceptPolicy::new("test", ClientAuth::Required)).unwrap()
}

/// Performs a handshake over an in-memory pipe, with `host` as the server name, and sends one byte to the client:
/// in TLS 1.3, a client learns only at its first read that it was rejected. On failure, returns the client's error.
async fn connect_to(host: &str, acceptor: &Acceptor, connector: &Connector) -> Result<Connection, String> {
    let (client_end, server_end) = duplex(1 << 16);
    let client = async {
        let mut stream = connector.connect(host, &[], client_end).await?;
        stream.read_u8().await.map(|_| stream)
    };
    let server = async {
        let mut accepted = acceptor.accept(server_end, None).await?;
        let written = accepted.stream.write_u8(1).await;
        let flushed = accepted.stream.flush().await;
        if written.is_ok() && flushed.is_ok() { Some(accepted) } else { None }
    };
    match tokio::join!(client, server) {
        (Ok(client), server) => Ok((client, server.unwrap())),
        (Err(error), _) => Err(explain(&error).unwrap_or_else(|| panic!("not a TLS error: {error}"))),
    }
}

async fn connect(acceptor: &Acceptor, connector: &Connector) -> Result<Connection, String> {
    connect_to("localhost", acceptor, connector).await
}

/// Asserts that `result` is a one-line error that contains `expected`.
#[track_caller]
fn assert_fails<T>(result: Result<T, impl ToString>, expected: &str) {
    let error = result.err().unwrap_or_else(|| panic!("no error; expected {expected:?}")).to_string();
    assert!(error.contains(expected) && error.lines().count() == 1, "expected {expected:?}: {error}");
}
