//! Tests the client against a mock on loopback, which rejects requests as Amazon S3 does.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderMap, Method, StatusCode, Uri};
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::{BackoffConfig, ClientOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use parking_lot::Mutex;

use super::*;

const REGION: &str = "eu-west-1";
const MAX_RETRIES: usize = 3;

#[derive(Clone, Copy)]
enum Fault {
    /// A status and an error code.
    Error(u16, &'static str),
    /// A successful response whose body breaks off.
    BrokenBody,
}

/// Where a rejection names the bucket's region.
#[derive(Clone, Copy, Default, PartialEq)]
enum Hint {
    #[default]
    Header,
    Body,
    /// Only the response to a HEAD of the bucket names it.
    None,
}

#[derive(Default)]
struct Mock {
    /// The status and the code for a request that is signed for another region.
    wrong_region: (u16, &'static str),
    hint: Hint,
    /// One entry for each of the next requests for the right region.
    faults: VecDeque<Option<Fault>>,
    /// The `Authorization` header of each request.
    seen: Vec<String>,
}

type Shared = Arc<Mutex<Mock>>;

fn error(status: u16, code: &str, more: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Message>rejected</Message>{more}</Error>");
    (StatusCode::from_u16(status).unwrap(), body).into_response()
}

async fn respond(
    State(mock): State<Shared>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    _: Bytes,
) -> Response {
    let mut mock = mock.lock();
    let authorization = headers.get("authorization").map_or("", |value| value.to_str().unwrap());
    mock.seen.push(authorization.to_owned());
    if uri.path() == "/credentials" {
        // They have expired, so the client fetches them for each request.
        return r#"{"AccessKeyId":"id","SecretAccessKey":"key","Token":"t","Expiration":"2020-01-01T00:00:00Z"}"#
            .into_response();
    }
    let region_header = [("x-amz-bucket-region", REGION)];
    if method == Method::HEAD && uri.path() == "/bucket" {
        return (StatusCode::FORBIDDEN, region_header).into_response();
    }
    if !authorization.contains(&format!("/{REGION}/s3/")) {
        let (status, code) = mock.wrong_region;
        return match mock.hint {
            Hint::Header => (region_header, error(status, code, "")).into_response(),
            Hint::Body => error(status, code, &format!("<Region>{REGION}</Region>")),
            Hint::None => error(status, code, ""),
        };
    }
    match mock.faults.pop_front().flatten() {
        Some(Fault::Error(status, code)) => return error(status, code, ""),
        Some(Fault::BrokenBody) => {
            return ([("content-length", "100")], Body::from_stream(Body::from("<").into_data_stream()))
                .into_response();
        }
        None => {}
    }
    let body = match uri.query().unwrap_or_default() {
        query if query.starts_with("uploads") => "<R><UploadId>1</UploadId></R>",
        query if query.starts_with("uploadId") => "<R><ETag>1</ETag></R>",
        "delete" => "<DeleteResult><Deleted><Key>key</Key></Deleted></DeleteResult>",
        _ => "<ListBucketResult></ListBucketResult>",
    };
    ([("etag", "1"), ("last-modified", "Wed, 01 Jan 2020 00:00:00 GMT")], body).into_response()
}

/// Returns the mock's state and URL, and the settings of a client without credentials.
async fn start(mock: Mock) -> (Shared, String, AmazonS3Builder) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mock = Arc::new(Mutex::new(mock));
    let router = axum::Router::new().fallback(respond).with_state(mock.clone());
    tokio::spawn(async move { axum::serve(listener, router).await });
    let pause = Duration::from_millis(1);
    let backoff = BackoffConfig { init_backoff: pause, max_backoff: pause, ..BackoffConfig::default() };
    let retry = RetryConfig { max_retries: MAX_RETRIES, backoff, ..RetryConfig::default() };
    let builder = AmazonS3Builder::new().with_endpoint(&url).with_metadata_endpoint(&url);
    (mock, url, builder.with_allow_http(true).with_retry(retry))
}

fn with_keys(builder: AmazonS3Builder) -> AmazonS3 {
    connect(builder.with_access_key_id("id").with_secret_access_key("key"), "bucket").unwrap()
}

/// Each operation with its number of requests.
const OPERATIONS: [(&str, usize); 6] =
    [("list", 1), ("head", 1), ("get", 1), ("put", 1), ("delete", 1), ("multipart", 3)];

async fn perform(client: &AmazonS3, operation: &str) -> object_store::Result<()> {
    let key = object_store::path::Path::from("key");
    match operation {
        "list" => client.list_with_delimiter(None).await.map(drop),
        "head" => client.head(&key).await.map(drop),
        "get" => client.get(&key).await?.bytes().await.map(drop),
        "put" => client.put(&key, "content".into()).await.map(drop),
        "delete" => client.delete(&key).await,
        _ => {
            let mut upload = client.put_multipart(&key).await?;
            upload.put_part("content".into()).await?;
            upload.complete().await.map(drop)
        }
    }
}

#[tokio::test]
async fn every_operation_finds_the_region_once() {
    for (wrong_region, hint) in [
        ((400, "AuthorizationHeaderMalformed"), Hint::Header),
        ((400, "AuthorizationHeaderMalformed"), Hint::Body),
        ((400, "IllegalLocationConstraintException"), Hint::None),
        ((301, "PermanentRedirect"), Hint::Header),
        ((301, "PermanentRedirect"), Hint::None),
    ] {
        let (mock, _, builder) = start(Mock { wrong_region, hint, ..Mock::default() }).await;
        for (operation, requests) in OPERATIONS {
            let client = with_keys(builder.clone());
            perform(&client, operation).await.unwrap_or_else(|error| panic!("{operation}: {error}"));
            mock.lock().seen.clear();
            perform(&client, operation).await.unwrap();
            assert_eq!(mock.lock().seen.len(), requests, "{operation} has forgotten the region");
        }
    }
}

#[tokio::test]
async fn every_request_is_retried_after_a_transient_failure() {
    let (mock, _, builder) = start(Mock::default()).await;
    let client = with_keys(builder.with_region(REGION));
    for fault in [Fault::Error(400, "RequestTimeout"), Fault::Error(403, "Throttling"), Fault::BrokenBody] {
        for (operation, requests) in OPERATIONS {
            // The response to a HEAD has no body, and object_store itself resumes a download.
            if operation == "head" || (operation == "get" && matches!(fault, Fault::BrokenBody)) {
                continue;
            }
            *mock.lock() = Mock { faults: [Some(fault), None].repeat(requests).into(), ..Mock::default() };
            perform(&client, operation).await.unwrap_or_else(|error| panic!("{operation}: {error}"));
            assert_eq!(mock.lock().seen.len(), 2 * requests, "{operation}");
        }
    }
}

#[tokio::test]
async fn a_lasting_error_ends_after_a_bounded_number_of_requests() {
    let (mock, _, builder) = start(Mock::default()).await;
    let client = with_keys(builder.with_region(REGION));
    for (status, code, requests) in [
        (400, "RequestTimeout", 1 + MAX_RETRIES),
        (403, "AccessDenied", 1),
        (400, "InvalidRequest", 1),
        // The second request finds that the region is right.
        (400, "AuthorizationHeaderMalformed", 2),
    ] {
        *mock.lock() = Mock { faults: [Some(Fault::Error(status, code)); 20].into(), ..Mock::default() };
        let error = perform(&client, "put").await.unwrap_err();
        assert_eq!(server_error(&error), Some((code.to_owned(), "rejected".to_owned())));
        assert_eq!(mock.lock().seen.len(), requests, "{code}");
    }
}

#[tokio::test]
async fn a_container_token_is_read_as_it_was_saved_and_again_after_a_rotation() {
    let wrong_region = (301, "PermanentRedirect");
    let (mock, url, builder) = start(Mock { wrong_region, ..Mock::default() }).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let builder = builder
        .with_config(AmazonS3ConfigKey::ContainerCredentialsFullUri, format!("{url}/credentials"))
        .with_config(AmazonS3ConfigKey::ContainerAuthorizationTokenFile, file.path().to_str().unwrap());
    for content in ["", "open\nsesame"] {
        fs::write(&file, content).unwrap();
        let error = connect(builder.clone(), "bucket").unwrap_err().to_string();
        assert!(
            error.contains("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") && !error.contains("sesame"),
            "{error}"
        );
    }
    fs::write(&file, "first").unwrap();
    let client = connect(builder, "bucket").unwrap();
    let saved: [(&[u8], &str); 3] =
        [(b"a\n", "a"), (b"\xef\xbb\xbfb\r\n", "b"), (b"\xff\xfec\0\r\0\n\0", "c")];
    for (content, token) in saved {
        fs::write(&file, content).unwrap();
        mock.lock().seen.clear();
        perform(&client, "list").await.unwrap();
        let seen = std::mem::take(&mut mock.lock().seen);
        let tokens: BTreeSet<_> =
            seen.iter().map(String::as_str).filter(|it| !it.starts_with("AWS4")).collect();
        assert_eq!(tokens, BTreeSet::from([token]));
    }
}

/// Records the query of each request, and fails it. object_store reaches STS only through TLS, which the mock lacks.
#[derive(Debug, Clone)]
struct Sts {
    token_file: TokenFile,
    queries: Arc<Mutex<Vec<String>>>,
}

impl HttpConnector for Sts {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Sts {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.token_file.fill_in(&mut request)?;
        self.queries.lock().extend(request.uri().query().map(str::to_owned));
        Err(transport::invalid_request("not sent"))
    }
}

#[tokio::test]
async fn a_web_identity_token_is_sent_without_its_line_break() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "a+b\r\n").unwrap();
    let builder = AmazonS3Builder::new()
        .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, file.path().to_str().unwrap())
        .with_config(AmazonS3ConfigKey::RoleArn, "role");
    let (builder, token_file) = TokenFile::take_over(builder).unwrap();
    let sts = Sts { token_file: token_file.unwrap(), queries: Arc::default() };
    let client = builder.with_bucket_name("bucket").with_http_connector(sts.clone()).build().unwrap();
    client.credentials().get_credential().await.unwrap_err();
    let query = sts.queries.lock().concat();
    assert!(query.ends_with("&WebIdentityToken=a%2Bb"), "{query}");
}
