//! Tests when a call times out, in virtual time against a scripted peer.

use tokio::io::DuplexStream;

use super::*;
use crate::seams::net::TcpNet;
use crate::transport::message::Purpose;
use crate::transport::peers::LocalIdentity;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a link that is already connected, and the peer's end of the connection.
async fn connected() -> (Link, DuplexStream) {
    let (ours, theirs) = tokio::io::duplex(1024);
    let me = LocalIdentity { cluster_id: 1, cluster_name: "test".into(), member_id: 1 };
    let link = Link::new(
        Arc::new(TcpNet),
        me.hello(Purpose::Calls, 2),
        String::new(),
        TIMEOUT,
        Arc::default(),
        watch::Sender::default(),
    );
    link.state.lock().await.open = Some(Conn::spawn(buffered(Box::new(ours))));
    (link, theirs)
}

async fn respond(peer: &mut DuplexStream, id: u64) {
    let response = Outgoing::new(&Call { id, body: Reply::Announce(None) }, vec![]).unwrap();
    frame::write(peer, &response).await.unwrap();
}

/// Makes a call that must fail, and returns how long it took.
async fn time_to_fail(link: &Link) -> Duration {
    let start = Instant::now();
    link.call(Request::ReadIndex, vec![], TIMEOUT).await.unwrap_err();
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_frozen_peer_is_noticed_after_one_timeout() {
    let (link, _peer) = connected().await;
    assert_eq!(time_to_fail(&link).await, TIMEOUT);
    assert_eq!(link.meter.report(2).send_failures, 0, "a late response is not a failure to send");
}

#[tokio::test(start_paused = true)]
async fn responses_to_earlier_calls_extend_the_timeout_of_a_pipelined_call() {
    let (link, mut peer) = connected().await;
    let calls = (0..32).map(|_| link.call(Request::ReadIndex, vec![], TIMEOUT));
    let responses = async {
        for id in 1..=32 {
            tokio::time::sleep(TIMEOUT / 2).await;
            respond(&mut peer, id).await;
        }
    };
    let (results, ()) = tokio::join!(futures_util::future::join_all(calls), responses);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn progress_reports_extend_the_timeout_only_of_calls_still_in_transit() {
    let (link, mut peer) = connected().await;
    // The peer reports ten times that it has received call 1 and is still receiving call 2.
    let reports = async {
        tokio::time::sleep(TIMEOUT / 2).await;
        for _ in 0..10 {
            frame::write(&mut peer, &progress_report(1).unwrap()).await.unwrap();
            tokio::time::sleep(2 * TIMEOUT).await;
        }
    };
    let (arrived, arriving, ()) = tokio::join!(biased; time_to_fail(&link), time_to_fail(&link), reports);
    assert_eq!(arrived, TIMEOUT);
    // The second call fails `SILENT` after the last report.
    assert_eq!(arriving, TIMEOUT / 2 + 18 * TIMEOUT + SILENT);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_call_is_not_written() {
    let (link, mut peer) = connected().await;
    drop(link.start(Request::ReadIndex, vec![]).await.unwrap());
    let _wanted = link.start(Request::ReadIndex, vec![]).await.unwrap();
    let first = frame::read(&mut peer).await.unwrap().unwrap();
    assert_eq!(first.head::<Call<Request>>().unwrap().id, 2);
}
