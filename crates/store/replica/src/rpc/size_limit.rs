//! Translates tonic's errors for an oversized request message into the code and text that etcd's clients know.

use tonic::Status;
use tonic::body::Body;

use super::framing::GRPC_STATUS;

/// Translates the error of a call that failed on its first message. Other responses are unchanged.
pub(crate) fn too_large_as_etcd(response: http::Response<Body>) -> http::Response<Body> {
    const RESOURCE_EXHAUSTED: &str = "8";
    const OUT_OF_RANGE: &str = "11";
    let code = response.headers().get(&GRPC_STATUS);
    if !code.is_some_and(|code| code == OUT_OF_RANGE || code == RESOURCE_EXHAUSTED) {
        return response;
    }
    match Status::from_header_map(response.headers()).and_then(|status| translate(status.message())) {
        Some(status) => status.into_http(),
        None => response,
    }
}

/// Translates an error read from a request stream. Other errors are unchanged.
pub(crate) fn too_large_in_stream(status: Status) -> Status {
    translate(status.message()).unwrap_or(status)
}

fn translate(message: &str) -> Option<Status> {
    let text = if let Some(rest) = message.strip_prefix("Error decompressing: size limit, of ") {
        let (limit, _) = rest.split_once(" bytes")?;
        format!("grpc: received message after decompression larger than max {limit}")
    } else {
        let rest = message.strip_prefix("Error, decoded message length too large: found ")?;
        let (found, limit) = rest.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
        format!("grpc: received message larger than max ({found} vs. {limit})")
    };
    Some(Status::resource_exhausted(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_codecs_rejection_is_put_in_etcds_words() {
        let text =
            "Error, decoded message length too large: found 3145738 bytes, the limit is: 2097152 bytes";
        let response = too_large_as_etcd(Status::out_of_range(text).into_http());
        let status = Status::from_header_map(response.headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert_eq!(status.message(), "grpc: received message larger than max (3145738 vs. 2097152)");
        let other = too_large_as_etcd(Status::out_of_range("etcdserver: x").into_http());
        assert_eq!(Status::from_header_map(other.headers()).unwrap().message(), "etcdserver: x");
    }
}
