//! Lists the benchmark's workloads and targets. A target bounds the ratio of Metastore's result to that of another server.

#[derive(Clone)]
pub(crate) struct Workload {
    /// The workload's name on the command line of `load`, the load generator.
    pub kind: &'static str,
    pub clients: u32,
    pub targets: &'static [Target],
    /// Whether clients and peers use mutual TLS.
    pub tls: bool,
}

pub(crate) struct Target {
    pub members: usize, // The cluster size.
    /// A field of `load`'s JSON report. `cpu_us` and `written_bytes` are per operation.
    pub metric: &'static str,
    pub reference: Reference,
    /// A lower bound for `a_second`, the throughput. An upper bound for every other metric.
    pub ratio: f64,
}

/// The server that a target is relative to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reference {
    Etcd,
    /// `floor bare`: a minimal gRPC server that stores nothing.
    Bare,
    /// `floor group-commit`: the same server, which appends puts to a file with one fdatasync per batch.
    GroupCommit,
}

const fn target(members: usize, metric: &'static str, reference: Reference, ratio: f64) -> Target {
    Target { members, metric, reference, ratio }
}

const fn versus_etcd(members: usize, metric: &'static str, ratio: f64) -> Target {
    target(members, metric, Reference::Etcd, ratio)
}

/// For example, the first row allows one member 1.5 times the CPU per put of `floor group-commit`.
const PUT: &[Target] = &[
    target(1, "cpu_us", Reference::GroupCommit, 1.5),
    versus_etcd(1, "cpu_us", 0.8),
    versus_etcd(1, "a_second", 1.1),
    versus_etcd(3, "cpu_us", 1.0 / 3.0),
    versus_etcd(3, "a_second", 2.5),
    versus_etcd(3, "p99_us", 0.5),
    versus_etcd(1, "written_bytes", 0.5),
    versus_etcd(3, "written_bytes", 0.5),
];

const fn workload(kind: &'static str, clients: u32, targets: &'static [Target]) -> Workload {
    Workload { kind, clients, targets, tls: false }
}

/// The workloads that `--curves` plots over the number of clients.
const CURVES: [&str; 4] = ["put", "get", "serializable-get", "txn"];
const CURVE_CLIENTS: [u32; 5] = [1, 4, 16, 64, 256];

/// Returns [`WORKLOADS`], and with `curves` also the further client counts for the plots.
pub(crate) fn all(curves: bool) -> Vec<Workload> {
    let has_targets =
        |kind, clients| WORKLOADS.iter().any(|listed| listed.kind == kind && listed.clients == clients);
    let extra = CURVES.iter().flat_map(|kind| CURVE_CLIENTS.map(|clients| workload(kind, clients, &[])));
    let extra = extra.filter(|workload| curves && !has_targets(workload.kind, workload.clients));
    WORKLOADS.iter().cloned().chain(extra).collect()
}

pub(crate) const WORKLOADS: &[Workload] = &[
    workload("put", 64, PUT),
    workload("put", 256, PUT),
    Workload { tls: true, ..workload("put", 64, &[versus_etcd(3, "cpu_us", 0.4)]) },
    workload("put", 1, &[versus_etcd(1, "p50_us", 1.0), versus_etcd(3, "p50_us", 0.7)]),
    workload(
        "get",
        64,
        &[
            target(1, "cpu_us", Reference::Bare, 1.3),
            versus_etcd(3, "cpu_us", 0.5),
            versus_etcd(3, "a_second", 1.5),
        ],
    ),
    workload(
        "serializable-get",
        64,
        &[target(1, "cpu_us", Reference::Bare, 1.3), target(3, "cpu_us", Reference::Bare, 1.3)],
    ),
    workload("txn", 64, &[versus_etcd(3, "cpu_us", 1.0 / 3.0), versus_etcd(3, "a_second", 2.5)]),
    workload("lease", 64, &[versus_etcd(1, "cpu_us", 0.25), versus_etcd(3, "cpu_us", 0.2)]),
    workload(super::frozen_leader::KIND, 1, &[versus_etcd(3, "pause_ms", 0.6)]),
    workload("range", 4, &[versus_etcd(1, "cpu_us", 1.0 / 3.0), versus_etcd(3, "cpu_us", 1.0 / 3.0)]),
    workload(
        "watch",
        256,
        &[
            versus_etcd(1, "cpu_us", 0.5),
            versus_etcd(1, "p99_us", 0.5),
            versus_etcd(3, "cpu_us", 0.5),
            versus_etcd(3, "p99_us", 0.5),
        ],
    ),
];

impl Workload {
    /// Returns the name in the results, such as `put-64` for puts from 64 clients.
    pub(crate) fn name(&self) -> String {
        format!("{}{}-{}", if self.tls { "tls-" } else { "" }, self.kind, self.clients)
    }
}
