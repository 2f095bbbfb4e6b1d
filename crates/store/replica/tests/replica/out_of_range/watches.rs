//! Out-of-range cases for Watch. Each case sends one request on a new stream and takes the first response.
//!
//! Nothing is asserted here. Each case adds its response to a transcript, which the test in `mod.rs` compares with etcd's
//! recorded responses in `testdata/etcd-3.7.3/out-of-range.txt`. The labels of the cases are the keys of that recording.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::watch_client::WatchClient;
use etcd_api::pb::etcdserverpb::watch_request::RequestUnion;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::Transcript;

/// A case: its label in the recording, and the change that it makes to a valid request for the key `w`.
type Change = (&'static str, fn(&mut pb::WatchCreateRequest));

const CREATES: &[Change] = &[
    ("as it is", |_| ()), // The valid request, unchanged.
    ("key empty", |w| w.key = "".into()),
    ("key empty, end 0 byte", |w| (w.key, w.range_end) = ("".into(), vec![0].into())),
    ("end before key", |w| w.range_end = "K".into()), // Upper case sorts before lower case.
    ("end = key", |w| w.range_end = "w".into()),
    ("revision -1", |w| w.start_revision = -1),
    ("revision min", |w| w.start_revision = i64::MIN),
    ("revision max", |w| w.start_revision = i64::MAX),
    // The valid filters are 0 (NOPUT) and 1 (NODELETE).
    ("filter -1", |w| w.filters = vec![-1]),
    ("filter 2", |w| w.filters = vec![2]),
    ("the same filter often", |w| w.filters = vec![0; 100]), // NOPUT, 100 times.
    ("id -1", |w| w.watch_id = -1),
    ("id -2", |w| w.watch_id = -2),
    ("id min", |w| w.watch_id = i64::MIN),
    ("id max", |w| w.watch_id = i64::MAX),
];

fn create(change: fn(&mut pb::WatchCreateRequest)) -> RequestUnion {
    let mut request = pb::WatchCreateRequest { key: "w".into(), ..Default::default() };
    change(&mut request);
    RequestUnion::CreateRequest(request)
}

fn cancel(watch_id: i64) -> RequestUnion {
    RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })
}

pub(crate) async fn run_cases(transcript: &mut Transcript) {
    let mut cases: Vec<_> =
        CREATES.iter().map(|(case, change)| (format!("create: {case}"), Some(create(*change)))).collect();
    let cancels = [0, -1, 99, i64::MIN, i64::MAX].map(|id| (format!("cancel: id {id}"), Some(cancel(id))));
    cases.extend(cancels);
    // A `WatchRequest` with no request in it.
    cases.push(("nothing asked".to_owned(), None));
    for (case, request) in cases {
        let first = first_response(transcript.channel.clone(), request);
        let show = |response: pb::WatchResponse| {
            let pb::WatchResponse { watch_id, created, canceled, cancel_reason, compact_revision, .. } =
                response;
            format!(
                "id {watch_id} created {created} canceled {canceled} {cancel_reason:?} compacted {compact_revision}"
            )
        };
        transcript.record(format!("Watch: {case}"), first, show).await;
    }
}

/// Sends `request` and then a valid watch with id 7. If the server ignores `request`, the first response has that id.
async fn first_response(
    channel: Channel,
    request: Option<RequestUnion>,
) -> Result<Response<pb::WatchResponse>, Status> {
    let requests = [request, Some(create(|w| w.watch_id = 7))];
    let requests = requests.map(|request_union| pb::WatchRequest { request_union });
    // Keep the request stream open, as a real client does.
    let requests = futures_util::StreamExt::chain(tokio_stream::iter(requests), tokio_stream::pending());
    let mut watch = WatchClient::new(channel);
    let mut stream = watch.watch(requests).await?.into_inner();
    let response = stream.message().await?;
    response.map(Response::new).ok_or_else(|| Status::unknown("the stream ended"))
}
