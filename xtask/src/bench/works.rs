//! What is measured, and what the store promises beside its peers: bounds of the ratio of its median to theirs.

/// One load.
#[derive(Clone)]
pub struct Work {
    /// What `load` calls it.
    pub kind: &'static str,
    /// How many clients do it.
    pub clients: u32,
    /// What a cluster of one, and of three, has to show.
    pub wanted: &'static [Wanted],
    /// Whether clients and peers use mutual TLS.
    pub tls: bool,
}

/// A bound.
pub struct Wanted {
    /// Replicas.
    pub members: usize,
    /// A figure of `load`.
    pub figure: &'static str,
    /// With whom the store is compared.
    pub beside: Beside,
    /// The ratio; for `a_second` at least so much, for all others at most.
    pub ratio: f64,
}

/// With whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beside {
    /// The reference etcd.
    Etcd,
    /// The bare handler.
    Bare,
    /// The same with a group commit.
    GroupCommit,
}

const fn wanted(members: usize, figure: &'static str, beside: Beside, ratio: f64) -> Wanted {
    Wanted { members, figure, beside, ratio }
}

const fn beside_etcd(members: usize, figure: &'static str, ratio: f64) -> Wanted {
    wanted(members, figure, Beside::Etcd, ratio)
}

const PUT: &[Wanted] = &[
    wanted(1, "cpu_us", Beside::GroupCommit, 1.5),
    beside_etcd(1, "cpu_us", 0.8),
    beside_etcd(1, "a_second", 1.1),
    beside_etcd(3, "cpu_us", 1.0 / 3.0),
    beside_etcd(3, "a_second", 2.5),
    beside_etcd(3, "p99_us", 0.5),
    beside_etcd(1, "written_bytes", 0.5),
    beside_etcd(3, "written_bytes", 0.5),
];

const fn work(kind: &'static str, clients: u32, wanted: &'static [Wanted]) -> Work {
    Work { kind, clients, wanted, tls: false }
}

/// Of these a graph shows how they go with more clients.
const CURVES: [&str; 4] = ["put", "get", "serializable-get", "txn"];
const CURVE_CLIENTS: [u32; 5] = [1, 4, 16, 64, 256];

/// All for which something is promised, and with `curves` those that a graph wants besides.
pub fn all(curves: bool) -> Vec<Work> {
    let is_promised = |kind, clients| WORKS.iter().any(|work| work.kind == kind && work.clients == clients);
    let more = CURVES.iter().flat_map(|kind| CURVE_CLIENTS.map(|clients| work(kind, clients, &[])));
    let more = more.filter(|work| curves && !is_promised(work.kind, work.clients));
    WORKS.iter().cloned().chain(more).collect()
}

/// What something is promised for.
pub const WORKS: &[Work] = &[
    work("put", 64, PUT),
    work("put", 256, PUT),
    Work { tls: true, ..work("put", 64, &[beside_etcd(3, "cpu_us", 0.4)]) },
    work("put", 1, &[beside_etcd(1, "p50_us", 1.0), beside_etcd(3, "p50_us", 0.7)]),
    work(
        "get",
        64,
        &[
            wanted(1, "cpu_us", Beside::Bare, 1.3),
            beside_etcd(3, "cpu_us", 0.5),
            beside_etcd(3, "a_second", 1.5),
        ],
    ),
    work(
        "serializable-get",
        64,
        &[wanted(1, "cpu_us", Beside::Bare, 1.3), wanted(3, "cpu_us", Beside::Bare, 1.3)],
    ),
    work("txn", 64, &[beside_etcd(3, "cpu_us", 1.0 / 3.0), beside_etcd(3, "a_second", 2.5)]),
    work("lease", 64, &[beside_etcd(1, "cpu_us", 0.25), beside_etcd(3, "cpu_us", 0.2)]),
    work(super::frozen_leader::KIND, 1, &[beside_etcd(3, "pause_ms", 0.6)]),
    work("range", 4, &[beside_etcd(1, "cpu_us", 1.0 / 3.0), beside_etcd(3, "cpu_us", 1.0 / 3.0)]),
    work(
        "watch",
        256,
        &[
            beside_etcd(1, "cpu_us", 0.5),
            beside_etcd(1, "p99_us", 0.5),
            beside_etcd(3, "cpu_us", 0.5),
            beside_etcd(3, "p99_us", 0.5),
        ],
    ),
];

impl Work {
    /// Its name in the results.
    pub fn name(&self) -> String {
        format!("{}{}-{}", if self.tls { "tls-" } else { "" }, self.kind, self.clients)
    }
}
