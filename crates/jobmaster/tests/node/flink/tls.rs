//! Tests both ways to submit a job, JAR upload and Flink's CLI, against a cluster that requires a client certificate.

use std::path::{Path, PathBuf};

use jobmaster::{FlinkTlsOptions, NodeOptions};
use testkit::pki::TestPki;
use tls_kit::{AcceptPolicy, ClientAuth, Tls};
use tokio::net::{TcpListener, TcpStream};

use super::Fixture;
use crate::common::deploy;

/// Starts a mutual-TLS proxy for the fake Flink, and returns the options of a node that connects through it.
async fn options(fixture: &Fixture, pki: &TestPki) -> NodeOptions {
    let tls = Tls::load(pki.options(Some(&pki.issue("flink", None)))).unwrap();
    let acceptor = tls.acceptor(AcceptPolicy::new("flink", ClientAuth::Required)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (mut options, client, plain) =
        (fixture.options("a"), pki.issue("client", None), fixture.address.clone());
    options.host.flink_rest = vec![format!("https://{}", listener.local_addr().unwrap())];
    options.host.flink_tls =
        FlinkTlsOptions { ca_file: pki.ca_file(), cert_file: client.cert, key_file: client.key };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, plain) = (acceptor.clone(), plain.clone());
            tokio::spawn(async move {
                let mut client = acceptor.accept(stream, None).await?.stream;
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(plain).await.ok()?)
                    .await
                    .ok()
            });
        }
    });
    options
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_is_uploaded_and_monitored_over_mutual_tls() {
    let (fixture, pki) = (Fixture::new().await, TestPki::new());
    let mut options = options(&fixture, &pki).await;
    options.host.flink_home = PathBuf::new();
    let node = fixture.cluster.node_with(options).await;
    let program = deploy(&fixture.cluster, &node, "app", "").await;
    fixture.cluster.until_running(&fixture.admit(&program, "run", &[]).await).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cli_gets_key_stores_that_are_deleted_when_it_exits() {
    let (fixture, pki) = (Fixture::new().await, TestPki::new());
    let node = fixture.cluster.node_with(options(&fixture, &pki).await).await;
    let program = deploy(&fixture.cluster, &node, "app", "").await;
    let command_line =
        fixture.cluster.until_ended(&fixture.admit(&program, "settings", &[]).await).await.1.text;
    let store = command_line
        .split(' ')
        .find_map(|word| word.strip_prefix("-Dsecurity.ssl.rest.keystore="))
        .expect(&command_line);
    assert!(
        command_line.contains(" -Dsecurity.ssl.rest.enabled=true ") && !Path::new(store).exists(),
        "{command_line}"
    );
    node.stop().await;
}
