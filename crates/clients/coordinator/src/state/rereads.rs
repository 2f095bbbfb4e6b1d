//! Lets a node's tasks make its watch cache read a package again. No notice announces a node's writes to its own copies.

use records::PackageId;
use tokio::sync::{mpsc, oneshot};

/// A package to read, and the caller that waits for a view with the result.
pub type Reread = (PackageId, oneshot::Sender<()>);

/// The sending side of the requests.
#[derive(Clone)]
pub struct Rereads(mpsc::UnboundedSender<Reread>);

impl Rereads {
    /// Returns the sender, and the receiver that the watch cache must serve.
    pub fn channel() -> (Self, mpsc::UnboundedReceiver<Reread>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    /// Returns when the views have the package's current records, or the cache has stopped.
    pub async fn read(&self, package: &PackageId) {
        let _ = self.request(package).await;
    }

    /// Has the package read when the result is dropped, which also covers a task that is cancelled.
    pub(crate) fn afterwards<'a>(&'a self, package: &'a PackageId) -> RereadGuard<'a> {
        RereadGuard { rereads: self, package }
    }

    fn request(&self, package: &PackageId) -> oneshot::Receiver<()> {
        let (done, is_done) = oneshot::channel();
        let _ = self.0.send((package.clone(), done));
        is_done
    }
}

pub(crate) struct RereadGuard<'a> {
    rereads: &'a Rereads,
    package: &'a PackageId,
}

impl Drop for RereadGuard<'_> {
    fn drop(&mut self) {
        drop(self.rereads.request(self.package));
    }
}
