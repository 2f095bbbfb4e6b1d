//! Defines the values of the `snapshot.format` key.

use server_runtime::config::ConfigValue;

/// A file format of `Maintenance.Snapshot`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotFormat {
    /// Metastore's own format, which also records the cluster's identity and the remaining time of leases.
    Native,
    /// A bbolt database, which `etcdutl` reads and etcd serves.
    Etcd,
}

impl ConfigValue for SnapshotFormat {
    const WANTS: &'static str = "\"native\" or \"etcd\"";

    fn from_text(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().as_str() {
            "native" => Some(Self::Native),
            "etcd" => Some(Self::Etcd),
            _ => None,
        }
    }

    fn show(&self) -> String {
        format!("\"{self:?}\"").to_ascii_lowercase()
    }
}
