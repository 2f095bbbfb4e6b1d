//! Sends HTTP requests to a dispatcher's REST service in process, without a socket.

use axum::body::Body;
use dispatcher::RestService;
use http::Request;
use http_body_util::BodyExt;
use serde_json::Value;
use tower::ServiceExt;

/// An HTTP response with its complete body. `json` is null if the body is not JSON.
#[derive(Debug, Clone)]
pub(crate) struct TestResponse {
    pub status: u16,
    pub headers: http::HeaderMap,
    pub text: String,
    pub json: Value,
}

impl TestResponse {
    /// Returns a header's value as text.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// Returns the first message in the body's `errors`.
    pub(crate) fn error(&self) -> &str {
        self.json["errors"][0].as_str().unwrap_or_else(|| panic!("no error in {}", self.text))
    }
}

/// One part of a multipart form.
pub(crate) struct Part<'a> {
    pub field: &'a str,
    pub file_name: Option<&'a str>,
    pub bytes: &'a [u8],
}

impl<'a> Part<'a> {
    pub(crate) fn file(field: &'a str, name: &'a str, bytes: &'a [u8]) -> Self {
        Self { field, file_name: Some(name), bytes }
    }

    pub(crate) fn text(field: &'a str, text: &'a str) -> Self {
        Self { field, file_name: None, bytes: text.as_bytes() }
    }
}

/// Returns the content type and the body of a multipart form.
pub(crate) fn multipart(parts: &[Part<'_>]) -> (String, Vec<u8>) {
    let boundary = "----testBoundary7MA4YWxk";
    let mut body = Vec::new();
    for part in parts {
        let file = part.file_name.map(|name| format!("; filename=\"{name}\"")).unwrap_or_default();
        let head =
            format!("--{boundary}\r\ncontent-disposition: form-data; name=\"{}\"{file}\r\n\r\n", part.field);
        body.extend_from_slice(head.as_bytes());
        body.extend_from_slice(part.bytes);
        body.extend_from_slice(b"\r\n");
    }
    body.extend_from_slice(format!("--{boundary}--\r\n").as_bytes());
    (format!("multipart/form-data; boundary={boundary}"), body)
}

/// Sends a request through the REST service, including its middleware.
pub(crate) async fn send(
    service: &RestService,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Vec<u8>,
) -> TestResponse {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    send_request(service, request.body(Body::from(body)).unwrap()).await
}

/// POSTs a body that is streamed from `chunks`.
pub(crate) fn send_stream(
    service: &RestService,
    path: &str,
    chunks: tokio::sync::mpsc::Receiver<String>,
) -> impl Future<Output = TestResponse> + use<> {
    let chunks = futures_util::stream::unfold(chunks, |mut chunks| async move {
        let chunk = chunks.recv().await?;
        Some((Ok::<_, std::io::Error>(chunk), chunks))
    });
    let request = Request::builder().method("POST").uri(path).body(Body::from_stream(chunks)).unwrap();
    let service = service.clone();
    async move { send_request(&service, request).await }
}

/// Sends a prepared request.
pub(crate) async fn send_request(service: &RestService, request: Request<Body>) -> TestResponse {
    let response = service.clone().oneshot(request).await.unwrap();
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let json = serde_json::from_str(&text).unwrap_or(Value::Null);
    TestResponse { status: parts.status.as_u16(), headers: parts.headers, text, json }
}
