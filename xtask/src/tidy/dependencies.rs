//! Checks the dependencies between the workspace's crates, on restricted external crates, and of the crates without I/O.
//! An allowed dependency that nothing uses is an error too, so the lists here describe the real graph.

use std::fs;

use anyhow::Context as _;
use cargo_metadata::{DependencyKind, MetadataCommand, Package};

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
    (
        "kv-client",
        &["cluster-clock", "kv-types", "etcd-api", "connections", "retry-policy", "tls-kit", "syntax"],
    ),
    ("records", &["cluster-clock", "kv-types", "kv-client", "reserved-keys", "syntax"]),
    ("package-files", &["connections", "retry-policy", "tls-kit", "atomic-file"]),
    ("flink-api", &["connections", "tls-kit", "syntax"]),
    ("s3-client", &["syntax"]),
    ("rest-types", &["cluster-clock", "kv-types", "records", "package-files", "server-runtime", "syntax"]),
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
    ("testkit", &["tls-kit"]),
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
            "testkit",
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

/// The folders of `crates/`. A crate may depend only on its own folder and on those before it.
const FOLDERS: [&str; 5] = ["common", "store", "domain", "clients", "programs"];

/// A crate of the workspace.
struct Crate<'a> {
    name: &'a str,
    /// The position of its folder in [`FOLDERS`]. The crates outside `crates/` come after all of them.
    layer: usize,
    /// Its dependencies, without dev-dependencies.
    dependencies: Vec<&'a str>,
    /// The text of its Rust files, apart from integration tests.
    source: String,
}

impl<'a> Crate<'a> {
    fn read(package: &'a Package, files: &[String]) -> anyhow::Result<Self> {
        let root = tools::root();
        let directory =
            package.manifest_path.as_std_path().parent().context("a manifest has no directory")?;
        let mut source = String::new();
        for file in files.iter().filter(|file| file.ends_with(".rs")).map(|file| root.join(file)) {
            if file.starts_with(directory.join("src")) {
                source +=
                    &fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
            }
        }
        let folder =
            FOLDERS.iter().position(|folder| directory.starts_with(root.join("crates").join(folder)));
        let dependencies =
            package.dependencies.iter().filter(|used| used.kind != DependencyKind::Development);
        Ok(Self {
            name: package.name.as_str(),
            layer: folder.unwrap_or(FOLDERS.len()),
            dependencies: dependencies.map(|used| used.name.as_str()).collect(),
            source,
        })
    }

    /// True if it depends on the crate `name`, and its code refers to it. Only the name of a workspace crate's library is known.
    fn uses(&self, name: &str, crates: &[Crate<'_>]) -> bool {
        let is_external = crates.iter().all(|found| found.name != name);
        let path = format!("{}::", name.replace('-', "_"));
        self.dependencies.contains(&name) && (is_external || self.source.contains(&path))
    }
}

pub(crate) fn check(files: &[String]) -> anyhow::Result<Vec<String>> {
    let metadata = MetadataCommand::new().manifest_path(tools::root().join("Cargo.toml")).no_deps().exec()?;
    let crates = metadata.packages.iter().map(|package| Crate::read(package, files));
    let crates = crates.collect::<anyhow::Result<Vec<_>>>()?;
    let mut violations: Vec<String> = crates.iter().flat_map(|user| violations_of(user, &crates)).collect();
    let allowed =
        ALLOWED_DEPENDENCIES.iter().flat_map(|(user, all)| all.iter().map(move |used| (*user, *used)));
    let restricted = RESTRICTED.iter().flat_map(|(used, all)| all.iter().map(move |user| (*user, *used)));
    violations.extend(unused(allowed.chain(restricted), &crates));
    Ok(violations)
}

/// Reports each allowed pair of a crate and its dependency that no code needs.
fn unused<'a>(allowed: impl Iterator<Item = (&'a str, &'a str)>, crates: &[Crate<'_>]) -> Vec<String> {
    allowed
        .filter(|(user, used)| !crates.iter().any(|found| found.name == *user && found.uses(used, crates)))
        .map(|(user, used)| {
            format!("{user} does not use {used}: remove it from its Cargo.toml and from {}", file!())
        })
        .collect()
}

fn violations_of(user: &Crate<'_>, crates: &[Crate<'_>]) -> Vec<String> {
    let name = user.name;
    let entry = ALLOWED_DEPENDENCIES.iter().find(|(from, _)| *from == name).map(|(_, to)| *to);
    let Some(allowed) = entry else {
        return vec![format!("{name}: add it to ALLOWED_DEPENDENCIES")];
    };
    let mut violations = Vec::new();
    for &used in &user.dependencies {
        if let Some(found) = crates.iter().find(|found| found.name == used) {
            if !allowed.contains(&used) {
                violations.push(format!("{name} must not use {used}: see ALLOWED_DEPENDENCIES"));
            }
            if found.layer > user.layer {
                violations
                    .push(format!("{name} must not use {used}, which is in a later folder: see FOLDERS"));
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn package<'a>(name: &'a str, layer: usize, dependencies: &[&'a str], source: &str) -> Crate<'a> {
        Crate { name, layer, dependencies: dependencies.to_vec(), source: source.to_owned() }
    }

    #[test]
    fn an_allowed_dependency_must_be_declared_and_used() {
        let crates = [
            package("a", 0, &["in-use", "idle"], "use in_use::Thing;"),
            package("in-use", 0, &[], ""),
            package("idle", 0, &[], ""),
        ];
        let allowed = [("a", "in-use"), ("a", "idle"), ("a", "undeclared"), ("removed", "in-use")];

        let found = unused(allowed.into_iter(), &crates);

        let found: Vec<_> = found.iter().map(|line| line.split(':').next().unwrap()).collect();
        assert_eq!(
            found,
            ["a does not use idle", "a does not use undeclared", "removed does not use in-use"]
        );
    }

    #[test]
    fn a_crate_depends_on_no_later_folder() {
        let user = package("state-machine", 1, &["kv-types"], "");
        assert!(violations_of(&user, &[package("kv-types", 1, &[], "")]).is_empty());
        assert_eq!(
            violations_of(&user, &[package("kv-types", 2, &[], "")]),
            ["state-machine must not use kv-types, which is in a later folder: see FOLDERS"]
        );
    }
}
