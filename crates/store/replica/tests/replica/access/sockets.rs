//! Checks that in a secured cluster a client on a Unix socket needs TLS and a certificate, like any other client.

use tempfile::TempDir;
use tls_kit::Role;
use tonic::Code;

use super::{Store, client_options, write};
use crate::protocol::NO_HEADERS;

#[tokio::test]
async fn a_secured_socket_requires_tls_and_a_role() {
    let dir = TempDir::new().unwrap();
    // `unixs` is a Unix socket with TLS. The socket's file name, `localhost:0`, gives the host name that the server
    // certificate must cover.
    let [tls, plain] =
        ["unixs", "unix"].map(|scheme| format!("{scheme}://{}/localhost:0", dir.path().display()));
    let mut used_options = None;
    let store = Store::start(|options| {
        options.security.enable = true;
        options.connections.client_sockets = vec![tls.clone()];
        options.connections.client_tcp = false;
        used_options = Some(options.clone());
    })
    .await;
    assert_eq!(store.replica.client_endpoint(), tls);
    let put = async |url: &str, role: Option<Role>| {
        let cert = role.map(|role| store.pki.issue(role.name(), Some(role)));
        let channel = kv_client::etcd::channel(url, &client_options(), &store.pki.connector(cert.as_ref()));
        write(&channel.unwrap(), "k", NO_HEADERS).await
    };
    assert_eq!(put(&tls, Some(Role::Admin)).await, Code::Ok);
    assert_eq!(put(&tls, Some(Role::Viewer)).await, Code::PermissionDenied);
    assert_eq!(put(&tls, None).await, Code::Unauthenticated);
    assert_ne!(put(&plain, None).await, Code::Ok);

    // The config check rejects a plaintext socket, and a socket whose name the server certificate does not cover.
    let mut options = used_options.unwrap();
    for (sockets, expected) in [
        (vec![tls.clone(), plain], "security.enable forbids"),
        (vec![tls.replace("localhost:0", "other")], "not for \"other\""),
    ] {
        options.connections.client_sockets = sockets;
        let error = options.check().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
