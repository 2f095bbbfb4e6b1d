//! Detects the loss of a package's coordinator while a request is in flight.
//!
//! The dispatcher normally reports that loss. It cannot if it runs on the same host and that host is silent.

use std::time::Duration;

use records::{PackageId, Scope, packages::stalled, record::NodeRef};
use tokio::time::sleep;

use super::polling::load_create;
use crate::client::Client;

/// Interval between reads of the package's records.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the coordinator of one package.
pub(crate) struct CoordinatorWatch<'a> {
    client: Client<'a>,
    package: &'a PackageId,
    /// The last loss that ended a request. It does not end the next one, which is the reaction to it.
    reported: Option<NodeRef>,
}

impl<'a> CoordinatorWatch<'a> {
    /// Creates a watch that has reported no loss.
    pub(crate) fn new(client: Client<'a>, package: &'a PackageId) -> Self {
        Self { client, package, reported: None }
    }

    /// Runs `request`, or abandons it and returns the coordinator if that node is lost first.
    pub(crate) async fn unless_lost<T>(&mut self, request: impl Future<Output = T>) -> Result<T, NodeRef> {
        tokio::select! {
            done = request => Ok(done),
            lost = Box::pin(self.until_lost()) => Err(self.reported.insert(lost).clone()),
        }
    }

    /// Returns a coordinator that two reads in a row show as lost, which leaves a working dispatcher time to react.
    async fn until_lost(&self) -> NodeRef {
        let mut before = None;
        loop {
            sleep(POLL_INTERVAL).await;
            let view = load_create(self.client, self.package, Scope::default()).await.ok();
            let found = view.and_then(|view| stalled(&view, self.package).ok().flatten());
            let lost = found.map(|found| found.value.coordinator);
            match lost {
                Some(lost) if before.as_ref() == Some(&lost) && before != self.reported => return lost,
                lost => before = lost,
            }
        }
    }
}
