//! Lists the methods in the proto files and calls them by path, for tests that cover the whole API.

use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::rig::within;

pub(crate) const NO_HEADERS: &[(&str, &str)] = &[];

pub(crate) const PROTOS: [&str; 5] = [
    include_str!("../../../etcd-api/proto/auth.proto"),
    include_str!("../../../etcd-api/proto/rpc.proto"),
    include_str!("../../../etcd-api/proto/v3lock.proto"),
    include_str!("../../../etcd-api/proto/v3election.proto"),
    include_str!("../../../etcd-api/proto/health.proto"),
];

/// Returns the name and the path of every method.
pub(crate) fn methods() -> Vec<(&'static str, String)> {
    let mut methods = Vec::new();
    for proto in PROTOS {
        let package =
            proto.lines().find_map(|line| line.strip_prefix("package ")).unwrap().trim_end_matches(';');
        let mut service = "";
        for line in proto.lines() {
            if let Some(name) = line.strip_prefix("service ") {
                service = name.trim_end_matches(" {");
            }
            if let Some(method) = line.trim().strip_prefix("rpc ").and_then(|line| line.split('(').next()) {
                methods.push((method, format!("/{package}.{service}/{method}")));
            }
        }
    }
    methods
}

/// Sends one message to a method of any kind and waits for the first response or the end of the call. The message
/// `()` encodes as an empty message, which every method can decode.
pub(crate) async fn call<M: prost::Message + 'static>(
    mut grpc: Grpc<Channel>,
    path: &str,
    message: M,
    headers: &[(&'static str, &str)],
) -> Result<(), Status> {
    let mut request = Request::new(message);
    for (name, value) in headers {
        request.metadata_mut().insert(*name, value.parse().unwrap());
    }
    let first = async {
        grpc.ready().await.unwrap();
        let codec = tonic_prost::ProstCodec::<M, ()>::default();
        let responses = grpc.server_streaming(request, path.parse().unwrap(), codec).await?;
        responses.into_inner().message().await.map(drop)
    };
    within(path, first).await
}
