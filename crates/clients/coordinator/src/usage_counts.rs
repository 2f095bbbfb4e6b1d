//! Counts the uses of each package on this node. A package's files are deleted only while its count is zero, whatever
//! the store says. The store has a record of each use too (`records::packages::begin_use`), for which a safe removal waits.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Counts uses by the package's operation id. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct UsageCounts {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    held: Mutex<HashMap<String, usize>>,
    waiting: Mutex<HashMap<String, usize>>,
    changed: Notify,
}

/// Marks a counted use as still waiting for the copy, so that it has opened no files.
#[derive(Debug)]
pub struct PendingUse {
    op: String,
    shared: Arc<Shared>,
}

/// One counted use. Drop it only when the use has no live processes.
#[derive(Debug)]
pub struct UsageGuard {
    op: String,
    shared: Arc<Shared>,
}

impl UsageCounts {
    /// Counts a use until the returned guard is dropped.
    pub fn hold(&self, op: &str) -> UsageGuard {
        *self.shared.held.lock().entry(op.to_owned()).or_default() += 1;
        UsageGuard { op: op.to_owned(), shared: self.shared.clone() }
    }

    /// Returns the number of uses, including those that are waiting for the copy.
    pub(crate) fn count(&self, op: &str) -> usize {
        self.shared.held.lock().get(op).copied().unwrap_or(0)
    }

    /// Marks a counted use as waiting for the copy. Drop the result while the operation's lock is still held, so that
    /// the next holder of the lock sees the use as running.
    pub fn wait(&self, op: &str) -> PendingUse {
        *self.shared.waiting.lock().entry(op.to_owned()).or_default() += 1;
        PendingUse { op: op.to_owned(), shared: self.shared.clone() }
    }

    /// Returns the number of uses that may have opened files: those that are not waiting for the copy.
    pub(crate) fn running(&self, op: &str) -> usize {
        // Read `waiting` first, so that a use that begins in between counts as running.
        let waiting = self.shared.waiting.lock().get(op).copied().unwrap_or(0);
        self.count(op).saturating_sub(waiting)
    }

    /// Waits until a use ends. It also returns if one has ended since the previous call.
    pub(crate) async fn changed(&self) {
        self.shared.changed.notified().await;
    }
}

impl Drop for UsageGuard {
    fn drop(&mut self) {
        decrement(&self.shared.held, &self.op);
        self.shared.changed.notify_one();
    }
}

impl Drop for PendingUse {
    fn drop(&mut self) {
        decrement(&self.shared.waiting, &self.op);
    }
}

fn decrement(counts: &Mutex<HashMap<String, usize>>, op: &str) {
    let mut counts = counts.lock();
    if let Some(count) = counts.get_mut(op) {
        *count -= 1;
        if *count == 0 {
            counts.remove(op);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_use_counts_until_it_is_dropped() {
        let usages = UsageCounts::default();
        let (a, b) = (usages.hold("op"), usages.hold("op"));
        assert_eq!(usages.count("op"), 2);
        drop(a);
        drop(b);
        assert_eq!(usages.count("op"), 0);
        usages.changed().await;
    }

    #[test]
    fn a_use_that_waits_for_the_copy_does_not_run_on_it() {
        let usages = UsageCounts::default();
        let (_runs, _starts) = (usages.hold("op"), usages.hold("op"));
        let waiting = usages.wait("op");
        assert_eq!((usages.count("op"), usages.running("op")), (2, 1));
        drop(waiting);
        assert_eq!(usages.running("op"), 2);
    }
}
