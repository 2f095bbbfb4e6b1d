//! Holds the tests that must pass on the fake Flink and on a real one, so that the two cannot drift apart.
//!
//! `cargo xtask conformance flink-contract` starts a real session cluster, and runs them with its address in
//! `METASTORE_TEST_FLINK` and the JAR of `Contract.java` in `METASTORE_TEST_FLINK_JAR`.

mod deployments;
mod rest;

use std::{env, fs};

use flink_api::cluster::Cluster;

use super::fake::FakeFlink;

/// A session cluster with the adaptive scheduler, which other tests may share.
struct Target {
    address: String,
    client: Cluster,
    jar: Vec<u8>,
    is_real: bool,
}

impl Target {
    async fn start() -> Self {
        let (address, jar, is_real) = match env::var("METASTORE_TEST_FLINK") {
            Ok(address) => (address, fs::read(env::var("METASTORE_TEST_FLINK_JAR").unwrap()).unwrap(), true),
            Err(_) => {
                let (fake, address) = FakeFlink::start().await;
                let slots = 8;
                fake.memory().task_managers.insert("worker".into(), slots);
                // The fake Flink never opens the JAR, so its content is a placeholder.
                (address, b"not read".into(), false)
            }
        };
        Self { client: Cluster::new(std::slice::from_ref(&address)).unwrap(), address, jar, is_real }
    }
}
