//! Checks the dependencies between the workspace's crates, on restricted external crates, and of the crates without I/O.

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};

use crate::tools;

/// The workspace crates that each crate may depend on, dev-dependencies aside. Every crate must be listed.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("kv-types", &[]),
    ("reserved-keys", &["kv-types"]),
    ("syntax", &[]),
    ("atomic-file", &[]),
    ("retry-policy", &[]),
    ("fair-queue", &[]),
    ("cluster-clock", &[]),
    ("job-guard", &[]),
    ("tls-kit", &["cluster-clock", "atomic-file"]),
    ("connections", &["retry-policy"]),
    ("state-machine", &["kv-types"]),
    ("reference-model", &["kv-types"]),
    ("raft-storage", &["kv-types"]),
    (
        "consensus",
        &[
            "cluster-clock",
            "fair-queue",
            "kv-types",
            "state-machine",
            "raft-storage",
            "connections",
            "retry-policy",
            "tls-kit",
        ],
    ),
    ("etcd-api", &["kv-types"]),
    ("etcd-snapshot", &["kv-types"]),
    (
        "replica",
        &[
            "cluster-clock",
            "fair-queue",
            "kv-types",
            "state-machine",
            "raft-storage",
            "consensus",
            "etcd-api",
            "etcd-snapshot",
            "reserved-keys",
            "server-runtime",
            "connections",
            "retry-policy",
            "tls-kit",
            "syntax",
            "atomic-file",
        ],
    ),
    ("kv-client", &["cluster-clock", "kv-types", "etcd-api", "connections", "retry-policy", "tls-kit"]),
    ("records", &["cluster-clock", "kv-types", "kv-client", "reserved-keys", "syntax"]),
    ("package-files", &["records", "connections", "retry-policy", "tls-kit", "atomic-file"]),
    ("flink-api", &["connections", "retry-policy", "tls-kit"]),
    ("s3-client", &["syntax"]),
    ("rest-types", &["cluster-clock", "kv-types", "records", "package-files", "server-runtime"]),
    ("server-runtime", &["cluster-clock", "connections", "retry-policy", "tls-kit", "syntax"]),
    (
        "client-runtime",
        &[
            "cluster-clock",
            "kv-types",
            "kv-client",
            "records",
            "package-files",
            "flink-api",
            "rest-types",
            "server-runtime",
            "connections",
            "retry-policy",
            "tls-kit",
        ],
    ),
    (
        "coordinator",
        &[
            "client-runtime",
            "records",
            "rest-types",
            "kv-client",
            "kv-types",
            "package-files",
            "server-runtime",
            "retry-policy",
        ],
    ),
    (
        "jobmaster",
        &[
            "coordinator",
            "cluster-clock",
            "job-guard",
            "client-runtime",
            "kv-types",
            "kv-client",
            "records",
            "package-files",
            "flink-api",
            "rest-types",
            "server-runtime",
            "connections",
            "retry-policy",
            "s3-client",
            "tls-kit",
            "syntax",
            "atomic-file",
        ],
    ),
    (
        "dispatcher",
        &[
            "cluster-clock",
            "fair-queue",
            "client-runtime",
            "kv-types",
            "kv-client",
            "records",
            "package-files",
            "flink-api",
            "rest-types",
            "server-runtime",
            "connections",
            "retry-policy",
            "tls-kit",
            "syntax",
        ],
    ),
    (
        "metastored",
        &[
            "kv-types",
            "etcd-api",
            "server-runtime",
            "replica",
            "kv-client",
            "records",
            "client-runtime",
            "jobmaster",
            "dispatcher",
            "connections",
            "tls-kit",
            "syntax",
            "cluster-clock",
        ],
    ),
    (
        "ctl-client",
        &[
            "cluster-clock",
            "tls-kit",
            "kv-client",
            "kv-types",
            "etcd-api",
            "records",
            "rest-types",
            "package-files",
            "flink-api",
            "server-runtime",
            "connections",
            "retry-policy",
            "syntax",
            "atomic-file",
        ],
    ),
    (
        "backup",
        &[
            "ctl-client",
            "cluster-clock",
            "kv-client",
            "kv-types",
            "etcd-api",
            "records",
            "package-files",
            "server-runtime",
            "connections",
            "s3-client",
            "syntax",
            "atomic-file",
        ],
    ),
    (
        "installer",
        &[
            "backup",
            "ctl-client",
            "cluster-clock",
            "tls-kit",
            "kv-client",
            "kv-types",
            "etcd-api",
            "records",
            "server-runtime",
            "connections",
            "syntax",
            "atomic-file",
        ],
    ),
    (
        "metactl",
        &[
            "backup",
            "ctl-client",
            "installer",
            "tls-kit",
            "kv-client",
            "kv-types",
            "etcd-api",
            "etcd-snapshot",
            "records",
            "rest-types",
            "flink-api",
            "server-runtime",
            "retry-policy",
            "syntax",
        ],
    ),
    ("testkit", &["kv-types", "kv-client", "records", "tls-kit"]),
    (
        "raft-tests",
        &[
            "kv-types",
            "state-machine",
            "reference-model",
            "raft-storage",
            "consensus",
            "replica",
            "etcd-api",
            "kv-client",
            "records",
            "package-files",
            "jobmaster",
            "server-runtime",
            "connections",
            "testkit",
            "tls-kit",
        ],
    ),
    (
        "bench",
        &["kv-types", "raft-storage", "etcd-api", "kv-client", "records", "testkit", "raft-tests", "tls-kit"],
    ),
    ("xtask", &[]),
];

/// External crates that only the listed crates may depend on, so that each stays replaceable.
const RESTRICTED: &[(&str, &[&str])] = &[
    ("sled", &["raft-storage"]),
    ("openraft", &["consensus"]),
    ("rustls", &["tls-kit"]),
    ("rustls-webpki", &["tls-kit"]),
    ("aws-lc-sys", &["tls-kit"]),
    ("rcgen", &["tls-kit"]),
    ("backon", &["retry-policy"]),
    ("bincode", &["kv-types"]),
    ("prometheus-client", &["server-runtime", "replica", "dispatcher", "coordinator", "jobmaster", "backup"]),
];

/// The crates without I/O, clocks, threads or randomness.
const PURE_CRATES: &[&str] = &["kv-types", "state-machine"];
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
