//! Tests handshakes, file validation and reloading over in-memory connections.

mod chains;
mod files;
mod handshakes;
mod openssl;
mod reload;

use testkit::pki::{TestCert, TestPki};
use tls_kit::{AcceptPolicy, Accepted, Acceptor, ClientAuth, Connector, Setting, Stream, Tls, explain};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

type Connection = (Stream<DuplexStream>, Accepted<DuplexStream>);

/// Returns an endpoint that presents `cert`, and uses the CA and CRL of `pki`.
fn load(pki: &TestPki, cert: &TestCert) -> Tls {
    let mut options = pki.options(Some(cert));
    options.crl = Setting::new("crl", pki.crl_file());
    Tls::load(options).unwrap()
}

/// Returns an acceptor that requires a client certificate (mutual TLS).
fn mutual(tls: &Tls) -> Acceptor {
    tls.acceptor(AcceptPolicy::new("test", ClientAuth::Required)).unwrap()
}

/// Performs a handshake over an in-memory pipe, with `host` as the server name, and reads one byte. On failure, returns
/// the error that the client would report.
async fn connect_to(host: &str, acceptor: &Acceptor, connector: &Connector) -> Result<Connection, String> {
    let (near, far) = duplex(1 << 16);
    let client = async {
        let mut stream = connector.connect(host, &[], near).await?;
        stream.read_u8().await.map(|_| stream)
    };
    let server = async {
        let mut accepted = acceptor.accept(far, None).await?;
        accepted.stream.write_u8(1).await.and(accepted.stream.flush().await).ok().map(|()| accepted)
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
