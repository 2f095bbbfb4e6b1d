//! Tests both ways to submit a job, JAR upload and Flink's CLI, against a cluster that requires a client certificate.

use std::path::{Path, PathBuf};

use jobmaster::{FlinkTlsOptions, NodeOptions};
use testkit::pki::TestPki;
use tls_kit::{AcceptPolicy, ClientAuth, Tls};
use tokio::net::{TcpListener, TcpStream};

use super::{Fixture, flink_main};
use crate::common::deploy;

/// Starts a mutual-TLS proxy for the fake Flink, and returns the options of a node that connects through it.
async fn start_tls_proxy(fixture: &Fixture, pki: &TestPki) -> NodeOptions {
    let tls = Tls::load(pki.options(Some(&pki.issue("flink", None)))).unwrap();
    let acceptor = tls.acceptor(AcceptPolicy::new("flink", ClientAuth::Required)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = fixture.options("a");
    let client = pki.issue("client", None);
    let flink_address = fixture.address.clone();
    options.config.flink_rest = vec![format!("https://{}", listener.local_addr().unwrap())];
    options.config.flink_tls =
        FlinkTlsOptions { ca_file: pki.ca_file(), cert_file: client.cert, key_file: client.key };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, flink_address) = (acceptor.clone(), flink_address.clone());
            tokio::spawn(async move {
                let mut client = acceptor.accept(stream, None).await?.stream;
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(flink_address).await.ok()?)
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
    let mut options = start_tls_proxy(&fixture, &pki).await;
    // Without a Flink installation, the node uploads the JAR.
    options.config.flink_home = PathBuf::new();
    let node = fixture.cluster.node_with(options).await;
    let program = deploy(&fixture.cluster, &node, "app").await;
    fixture.cluster.until_running(&fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cli_gets_key_stores_that_are_deleted_when_it_exits() {
    let (fixture, pki) = (Fixture::new().await, TestPki::new());
    let node = fixture.cluster.node_with(start_tls_proxy(&fixture, &pki).await).await;
    let program = deploy(&fixture.cluster, &node, "app").await;
    let job = fixture.admit(&program, flink_main::FAILS_WITH_COMMAND_LINE, &[]).await;
    // The fake CLI fails with its own command line as the error text.
    let command_line = fixture.cluster.until_exit(&job).await.text;
    let key_store = command_line
        .split(' ')
        .find_map(|word| word.strip_prefix("-Dsecurity.ssl.rest.keystore="))
        .expect(&command_line);
    assert!(
        command_line.contains(" -Dsecurity.ssl.rest.enabled=true ") && !Path::new(key_store).exists(),
        "{command_line}"
    );
    node.stop().await;
}
