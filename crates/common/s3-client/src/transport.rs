//! Sends object_store's requests, and makes it retry the failures that AWS's SDKs retry.
//!
//! This layer has no retry loop. It reports such a failure in a form that object_store retries, so that one
//! `RetryConfig` bounds all attempts of a request.

use std::error::Error;
use std::sync::Arc;

use async_trait::async_trait;
use http::{Method, Response, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};

use crate::element;
use crate::region::{self, Bucket};
use crate::token::TokenFile;

/// The codes that botocore retries whatever their status is: the transient and the throttling errors of its standard
/// mode, and those that its legacy mode adds for S3 and STS. object_store retries only by status.
const TRANSIENT_CODES: [&str; 18] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "EC2ThrottledException",
    "IDPCommunicationError",
    "LimitExceededException",
    "PriorRequestNotComplete",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
    "TransactionInProgressException",
];

/// Creates the HTTP clients of one S3 client: that for its bucket, and that for its credentials.
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    pub bucket: Arc<Bucket>,
    pub token_file: Option<TokenFile>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let Self { bucket, token_file } = self.clone();
        let http = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Transport { http, bucket, token_file }))
    }
}

#[derive(Debug)]
struct Transport {
    http: HttpClient,
    bucket: Arc<Bucket>,
    token_file: Option<TokenFile>,
}

enum Reply {
    Accepted(HttpResponse),
    Rejected(Response<Vec<u8>>),
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let reply = if region::is_signed_for_s3(&request) {
            self.send_to_bucket(&request).await.map_err(retried)?
        } else {
            if let Some(token_file) = &self.token_file {
                token_file.fill_in(&mut request)?;
            }
            self.send(request).await?
        };
        match reply {
            Reply::Accepted(response) => Ok(response),
            Reply::Rejected(mut response) => {
                let code = str::from_utf8(response.body()).ok().and_then(|body| element(body, "Code"));
                if code.is_some_and(|code| TRANSIENT_CODES.contains(&code)) {
                    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                }
                Ok(response.map(Into::into))
            }
        }
    }
}

impl Transport {
    /// Sends a request to the last known region, and once more if the server names another one.
    async fn send_to_bucket(&self, request: &HttpRequest) -> Result<Reply, HttpError> {
        let tried = self.bucket.region();
        let attempt = self.bucket.request_for(request, &tried).await?;
        let uri = attempt.uri().clone();
        let rejection = match self.send(attempt).await? {
            Reply::Rejected(response) if region::may_be_wrong(request.method(), &response) => response,
            reply => return Ok(reply),
        };
        let mut named = region::named_by(&rejection);
        if named.is_none() {
            let response = self.http.execute(self.bucket.head(&uri).map_err(invalid_request)?).await?;
            named = region::named_by(&response.map(|_| Vec::<u8>::new()));
        }
        match named {
            Some(region) if region != tried => {
                self.bucket.set_region(&region);
                self.send(self.bucket.request_for(request, &region).await?).await
            }
            _ => Ok(Reply::Rejected(rejection)),
        }
    }

    /// Reads the whole response, unless it is a download. object_store resumes a download that breaks off, but it would
    /// not repeat a listing or a step of a multipart upload.
    async fn send(&self, request: HttpRequest) -> Result<Reply, HttpError> {
        let is_download = request.method() == Method::GET && request.uri().query().is_none();
        let response = self.http.execute(request).await?;
        let is_accepted = response.status().is_success();
        if is_accepted && is_download {
            return Ok(Reply::Accepted(response));
        }
        let (head, body) = response.into_parts();
        let response = Response::from_parts(head, Vec::from(body.bytes().await?));
        Ok(if is_accepted { Reply::Accepted(response.map(Into::into)) } else { Reply::Rejected(response) })
    }
}

/// Gives the failure of a connection the kind that object_store retries for every request. It would not repeat a
/// deletion that it has sent. Callers make no conditional writes, so each of their requests is idempotent.
fn retried(error: HttpError) -> HttpError {
    match error.kind() {
        HttpErrorKind::InvalidRequest | HttpErrorKind::Connect | HttpErrorKind::Request => error,
        _ => HttpError::new(HttpErrorKind::Request, error),
    }
}

/// Returns an error that object_store does not retry.
pub(crate) fn invalid_request(cause: impl Into<Box<dyn Error + Send + Sync>>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::InvalidRequest, cause.into())
}
