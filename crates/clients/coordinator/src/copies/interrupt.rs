//! Stops a transfer when a change of its package's record makes it pointless.

use records::keys::PackageKey;
use records::record::Package;
use records::{PackageId, View};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::state::PackageNode;

/// Returns a token that is cancelled once the create `found` is aborted, has a new coordinator or is gone. The watch
/// cache must have shown that create already. Dropping the guard ends the watch.
pub(crate) fn when_superseded(
    node: &PackageNode,
    package: &PackageId,
    found: &Package,
) -> (CancellationToken, DropGuard) {
    let (mut views, key) = (node.views.clone(), PackageKey::new(package));
    let (op, epoch) = (found.op.clone(), found.epoch);
    let is_superseded = move |view: &View| {
        // The watch cache drops a package that is gone.
        !view.knows(&key)
            || view
                .get(&key)
                .is_ok_and(|now| now.is_none_or(|now| now.op != op || now.aborted || now.epoch > epoch))
    };
    let token = CancellationToken::new();
    let stop = token.clone();
    tokio::spawn(async move {
        stop.run_until_cancelled(async { views.wait_for(is_superseded).await.is_ok() }).await;
        stop.cancel();
    });
    (token.clone(), token.drop_guard())
}
