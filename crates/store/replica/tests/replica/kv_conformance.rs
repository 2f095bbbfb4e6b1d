//! Runs `kv-client`'s conformance suite, which every `Kv` implementation must pass, against three replicas.

use std::sync::Arc;

use kv_client::testing::suite;
use kv_client::{EtcdKv, EtcdOptions};

use crate::rig::ThreeReplicas;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_replicas_pass_the_kv_conformance_suite() {
    let three = ThreeReplicas::start().await;
    let endpoints = (0..3).map(|i| three.replica(i).client_addr().to_string());
    let kv = EtcdKv::connect(endpoints, EtcdOptions::default()).unwrap();
    suite::run(Arc::new(kv), "/suite").await;
}
