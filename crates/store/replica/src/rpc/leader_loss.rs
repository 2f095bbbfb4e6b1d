//! Ends the streams of clients that require a leader (`hasleader: true`) when the replica has lost its leader, so
//! that they reconnect to another replica.

use std::task::Poll;
use std::time::Duration;

use etcd_api::status::NO_LEADER;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;
use tonic::Status;

/// The responses of a streaming call.
pub(crate) type ResponseStream<T> = BoxStream<'static, Result<T, Status>>;

/// Forwards `responses` until there has been no leader for `grace`, then drops them and ends with "no leader".
pub(crate) fn end_without_leader<T: 'static>(
    responses: ResponseStream<T>,
    has_leader: watch::Receiver<bool>,
    grace: Duration,
) -> ResponseStream<T> {
    let mut open = Some((responses, leader_lost(has_leader, grace).boxed()));
    let forward = stream::poll_fn(move |context| {
        let Some((responses, lost)) = &mut open else { return Poll::Ready(None) };
        if lost.poll_unpin(context).is_ready() {
            open = None;
            return Poll::Ready(Some(Err(Status::unavailable(NO_LEADER))));
        }
        responses.poll_next_unpin(context)
    });
    forward.boxed()
}

/// Returns once there has been no leader for `grace`.
pub(crate) async fn leader_lost(mut has_leader: watch::Receiver<bool>, grace: Duration) {
    loop {
        if has_leader.wait_for(|known| !known).await.is_err() {
            break;
        }
        let regained = async { has_leader.wait_for(|known| *known).await.is_ok() };
        match tokio::time::timeout(grace, regained).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(_) => return,
        }
    }
    // The replica is stopping, and its shutdown ends the stream.
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_survives_a_short_election_and_ends_after_the_grace_period() {
        let grace = Duration::from_secs(2);
        let (known, has_leader) = watch::channel(false);
        let responses = stream::iter([Ok(1)]).chain(stream::pending()).boxed();
        let mut responses = end_without_leader(responses, has_leader, grace);
        assert_eq!(responses.next().await.unwrap().unwrap(), 1);
        assert!(timeout(grace / 2, responses.next()).await.is_err());
        known.send_replace(true);
        assert!(timeout(grace * 2, responses.next()).await.is_err());
        known.send_replace(false);
        assert_eq!(responses.next().await.unwrap().unwrap_err().message(), NO_LEADER);
        assert!(responses.next().await.is_none());
    }
}
