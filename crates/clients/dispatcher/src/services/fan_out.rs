//! Bounds the requests that a dispatcher makes to all nodes.

use futures_util::{StreamExt as _, stream};

/// The maximum number of nodes that one operation calls at the same time. Each call may need a TLS handshake.
const MAX_CONCURRENT_CALLS: usize = 128;

/// Runs the calls, and returns their results in order. A call's timeout must start when it is first polled.
pub(crate) fn call_all<F: Future>(
    calls: impl IntoIterator<Item = F>,
) -> impl Future<Output = Vec<F::Output>> {
    let numbered: Vec<_> =
        calls.into_iter().enumerate().map(|(number, call)| async move { (number, call.await) }).collect();
    async move {
        // Unordered, so that one node that hangs delays no other call.
        let mut results: Vec<_> =
            stream::iter(numbered).buffer_unordered(MAX_CONCURRENT_CALLS).collect().await;
        results.sort_unstable_by_key(|(number, _)| *number);
        results.into_iter().map(|(_, result)| result).collect()
    }
}
