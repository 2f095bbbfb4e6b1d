//! Checks the dependencies between the workspace's crates, on restricted external crates, and of the crates without I/O.

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};

use crate::tools;

/// The workspace crates that each crate may depend on, dev-dependencies aside. Every crate must be listed.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("meta-types", &[]),
    ("record-kinds", &["meta-types"]),
    ("retry-policy", &[]),
    ("fair-queue", &[]),
    ("cluster-clock", &[]),
    ("job-guard", &[]),
    ("tls-kit", &["cluster-clock"]),
    ("connection-limits", &["retry-policy"]),
    ("meta-core", &["meta-types"]),
    ("meta-model", &["meta-types"]),
    ("meta-store", &["meta-types"]),
    (
        "meta-raft",
        &[
            "cluster-clock",
            "fair-queue",
            "meta-types",
            "meta-core",
            "meta-store",
            "connection-limits",
            "retry-policy",
            "tls-kit",
        ],
    ),
    ("meta-api", &["meta-types"]),
    ("etcd-snapshot", &["meta-types"]),
    (
        "meta-replica",
        &[
            "cluster-clock",
            "fair-queue",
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
    (
        "meta-client",
        &["cluster-clock", "meta-types", "meta-api", "connection-limits", "retry-policy", "tls-kit"],
    ),
    ("records", &["cluster-clock", "meta-types", "meta-client", "record-kinds"]),
    ("icp-store", &["records", "connection-limits", "retry-policy", "tls-kit"]),
    ("flink-rest", &["connection-limits", "retry-policy", "tls-kit"]),
    ("s3-client", &["process-kit"]),
    ("rest-model", &["cluster-clock", "meta-types", "records", "icp-store", "process-kit"]),
    ("process-kit", &["cluster-clock", "meta-types", "connection-limits", "retry-policy", "tls-kit"]),
    (
        "cluster-member",
        &[
            "cluster-clock",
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
            "cluster-clock",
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
            "s3-client",
            "tls-kit",
        ],
    ),
    (
        "dispatcher",
        &[
            "cluster-clock",
            "fair-queue",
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
            "cluster-clock",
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
            "s3-client",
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

/// The crates without I/O, clocks, threads or randomness.
const PURE_CRATES: &[&str] = &["meta-types", "meta-core"];
const IMPURE_DEPENDENCIES: &[&str] = &["tokio", "rand", "rustix", "libc", "reqwest", "axum", "tonic"];

pub(crate) fn check() -> anyhow::Result<Vec<String>> {
    let metadata = MetadataCommand::new().manifest_path(tools::root().join("Cargo.toml")).no_deps().exec()?;
    Ok(metadata.packages.iter().flat_map(|package| violations_of(package, &metadata)).collect())
}

fn violations_of(package: &Package, metadata: &Metadata) -> Vec<String> {
    let name = package.name.as_str();
    let entry = ALLOWED_DEPENDENCIES.iter().find(|(from, _)| *from == name).map(|(_, to)| *to);
    let Some(allowed) = entry else {
        return vec![format!("{name}: add it to ALLOWED_DEPENDENCIES")];
    };
    let in_workspace = |used: &str| metadata.packages.iter().any(|package| package.name.as_str() == used);
    let mut violations = Vec::new();
    for dependency in package.dependencies.iter().filter(|dep| dep.kind != DependencyKind::Development) {
        let used = dependency.name.as_str();
        if in_workspace(used) && !allowed.contains(&used) {
            violations.push(format!("{name} must not use {used}: see ALLOWED_DEPENDENCIES"));
        }
        if let Some((_, users)) = RESTRICTED.iter().find(|(restricted, _)| *restricted == used)
            && !users.contains(&name)
        {
            violations.push(format!("{name} must not depend on {used}: only {} may", users.join(", ")));
        }
        if PURE_CRATES.contains(&name) && IMPURE_DEPENDENCIES.contains(&used) {
            violations.push(format!("{name} is pure and must not use {used}"));
        }
    }
    violations
}
