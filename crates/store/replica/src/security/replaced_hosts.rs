//! Remembers the replaced replicas that have connected to the peer port, for the cluster's status.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long a host is reported after its last connection. Its unit connects at each attempt to start.
const REPORTED_FOR: Duration = Duration::from_secs(600);
/// The report travels in a header.
const MAX_HOSTS: usize = 16;

/// When each host has last connected.
#[derive(Default)]
pub(super) struct ReplacedHosts(Mutex<BTreeMap<String, Instant>>);

impl ReplacedHosts {
    /// Records a connection of the replica `name` from `host`.
    pub(super) fn record(&self, name: &str, host: &str) {
        let label = format!("{name} on {host}").escape_default().to_string();
        let mut hosts = self.0.lock();
        hosts.retain(|_, connected| connected.elapsed() < REPORTED_FOR);
        if hosts.len() < MAX_HOSTS || hosts.contains_key(&label) {
            hosts.insert(label, Instant::now());
        }
    }

    /// Returns `NAME on HOST` for each that has connected recently.
    pub(super) fn recent(&self) -> Vec<String> {
        let hosts = self.0.lock();
        let recent = hosts.iter().filter(|(_, connected)| connected.elapsed() < REPORTED_FOR);
        recent.map(|(label, _)| label.clone()).collect()
    }
}
