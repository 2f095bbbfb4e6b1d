//! Checks the dependencies between the workspace's crates, and those on restricted external crates.

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};

use crate::tools;

/// The workspace crates that each crate may depend on, dev-dependencies aside. Every crate must be listed.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("meta-types", &[]),
    ("record-kinds", &["meta-types"]),
    ("retry-policy", &[]),
    ("job-guard", &[]),
    ("tls-kit", &[]),
    ("connection-limits", &["retry-policy"]),
    ("meta-core", &["meta-types"]),
    ("meta-model", &["meta-types"]),
    ("meta-store", &["meta-types"]),
    ("meta-raft", &["meta-types", "meta-core", "meta-store", "connection-limits", "retry-policy", "tls-kit"]),
    ("meta-api", &["meta-types"]),
    ("etcd-snapshot", &["meta-types"]),
    (
        "meta-replica",
        &[
            "meta-types",
            "meta-core",
            "meta-store",
            "meta-raft",
            "meta-api",
            "etcd-snapshot",
            "record-kinds",
            "process-kit",
            "connection-limits",
            "retry-policy",
            "tls-kit",
        ],
    ),
    ("meta-client", &["meta-types", "meta-api", "connection-limits", "retry-policy", "tls-kit"]),
    ("records", &["meta-types", "meta-client", "record-kinds"]),
    ("icp-store", &["records", "connection-limits", "retry-policy", "tls-kit"]),
    ("flink-rest", &["connection-limits", "retry-policy", "tls-kit"]),
    ("rest-model", &["meta-types", "records", "icp-store", "process-kit"]),
    ("process-kit", &["meta-types", "connection-limits", "retry-policy", "tls-kit"]),
    (
        "cluster-member",
        &[
            "meta-types",
            "meta-client",
            "records",
            "icp-store",
            "flink-rest",
            "process-kit",
            "connection-limits",
            "retry-policy",
            "tls-kit",
        ],
    ),
    (
        "jobmaster",
        &[
            "job-guard",
            "cluster-member",
            "meta-types",
            "meta-client",
            "records",
            "icp-store",
            "flink-rest",
            "rest-model",
            "process-kit",
            "connection-limits",
            "retry-policy",
            "tls-kit",
        ],
    ),
    (
        "dispatcher",
        &[
            "cluster-member",
            "meta-types",
            "meta-client",
            "records",
            "icp-store",
            "flink-rest",
            "rest-model",
            "jobmaster",
            "process-kit",
            "connection-limits",
            "retry-policy",
            "tls-kit",
        ],
    ),
    (
        "metastored",
        &[
            "meta-types",
            "meta-api",
            "process-kit",
            "meta-replica",
            "meta-client",
            "records",
            "jobmaster",
            "dispatcher",
            "connection-limits",
            "retry-policy",
            "tls-kit",
        ],
    ),
    (
        "metactl",
        &[
            "meta-types",
            "meta-api",
            "etcd-snapshot",
            "meta-client",
            "records",
            "icp-store",
            "flink-rest",
            "rest-model",
            "process-kit",
            "connection-limits",
            "retry-policy",
            "tls-kit",
        ],
    ),
    ("testkit", &["meta-types", "meta-client", "records", "tls-kit"]),
    (
        "raft-tests",
        &[
            "meta-types",
            "meta-core",
            "meta-model",
            "meta-store",
            "meta-raft",
            "meta-replica",
            "meta-api",
            "meta-client",
            "records",
            "icp-store",
            "jobmaster",
            "process-kit",
            "connection-limits",
            "testkit",
            "tls-kit",
        ],
    ),
    (
        "bench",
        &[
            "meta-types",
            "meta-store",
            "meta-api",
            "meta-client",
            "records",
            "testkit",
            "raft-tests",
            "tls-kit",
        ],
    ),
    ("xtask", &[]),
];

/// External crates that only the listed crates may depend on, so that each stays replaceable.
const RESTRICTED: &[(&str, &[&str])] = &[
    ("sled", &["meta-store"]),
    ("openraft", &["meta-raft"]),
    ("rustls", &["tls-kit"]),
    ("rustls-webpki", &["tls-kit"]),
    ("aws-lc-sys", &["tls-kit"]),
    ("rcgen", &["tls-kit"]),
    ("backon", &["retry-policy"]),
    ("bincode", &["meta-types"]),
    ("prometheus-client", &["process-kit", "meta-replica", "dispatcher", "jobmaster", "metactl"]),
];

/// The crates without I/O, clocks, threads or randomness, and the dependencies that they must not have.
const PURE: (&[&str], &[&str]) =
    (&["meta-types", "meta-core"], &["tokio", "rand", "rustix", "libc", "reqwest", "axum", "tonic"]);

/// Returns one line for each forbidden dependency.
pub fn check() -> anyhow::Result<Vec<String>> {
    let metadata = MetadataCommand::new().manifest_path(tools::root().join("Cargo.toml")).no_deps().exec()?;
    Ok(metadata.packages.iter().flat_map(|package| broken_by(package, &metadata)).collect())
}

fn broken_by(package: &Package, metadata: &Metadata) -> Vec<String> {
    let name = package.name.as_str();
    let entry = ALLOWED_DEPENDENCIES.iter().find(|(from, _)| *from == name).map(|(_, to)| *to);
    let Some(allowed) = entry else {
        return vec![format!("{name}: add it to ALLOWED_DEPENDENCIES")];
    };
    let is_ours = |other: &str| metadata.packages.iter().any(|package| package.name.as_str() == other);
    let mut broken = Vec::new();
    for dependency in package.dependencies.iter().filter(|it| it.kind != DependencyKind::Development) {
        let other = dependency.name.as_str();
        if is_ours(other) && !allowed.contains(&other) {
            broken.push(format!("{name} must not use {other}: see ALLOWED_DEPENDENCIES"));
        }
        if let Some((_, users)) = RESTRICTED.iter().find(|(restricted, _)| *restricted == other)
            && !users.contains(&name)
        {
            broken.push(format!("{name} must not depend on {other}: only {} may", users.join(", ")));
        }
        if PURE.0.contains(&name) && PURE.1.contains(&other) {
            broken.push(format!("{name} is pure and must not use {other}"));
        }
    }
    broken
}
