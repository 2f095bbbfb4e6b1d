//! Runs MinIO as the S3 server for the Helm chart's backups. Each Kubernetes Secret is simulated by a directory.

use std::fs;

use anyhow::Context as _;

use crate::conformance::deployment::containers::{Container, Mount, SUBNET, Spec};
use crate::conformance::deployment::kubelet::Cluster;
use crate::tools;

/// The last byte of the server's address, above those of the pods.
const HOST_OCTET: u8 = 250;
const USER: &str = "operator";
const PASSWORD: &str = "not-a-real-secret";

/// Starts MinIO with the bucket and the Secrets that the Helm values in `manifests::S3` name.
pub(crate) fn start(cluster: &mut Cluster) -> anyhow::Result<Container> {
    let identity = fs::read_to_string(tools::root().join("crates/programs/backup/testdata/backup-v2.key"))?;
    for (secret, key, value) in [
        ("aws", "AWS_ACCESS_KEY_ID", USER),
        ("aws", "AWS_SECRET_ACCESS_KEY", PASSWORD),
        ("aws", "AWS_ENDPOINT_URL", &format!("http://{SUBNET}.{HOST_OCTET}:9000")),
        ("age-key", "identity", &identity), // The private key that decrypts backups.
    ] {
        let dir = cluster.dir.join("secrets").join(secret);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(key), value)?;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let program = std::env::split_paths(&path).map(|dir| dir.join("minio")).find(|file| file.is_file());
    let disk = cluster.dir.join("minio");
    fs::create_dir_all(disk.join("data/backups"))?; // MinIO serves this directory as the bucket `backups`.
    let mount = |source, target: &str, is_writable| Mount { source, target: target.to_owned(), is_writable };
    let env = [
        ("HOME", "/minio"),
        ("MINIO_ROOT_USER", USER),
        ("MINIO_ROOT_PASSWORD", PASSWORD),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ];
    let spec = Spec {
        command: ["minio", "server", "--quiet", "/minio/data"].map(String::from).into(),
        env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        mounts: vec![
            mount(program.context("no minio")?.canonicalize()?, "/usr/local/bin/minio", false),
            mount(disk, "/minio", true),
        ],
        ..Spec::default()
    };
    cluster.start_other("minio", HOST_OCTET, spec)
}
