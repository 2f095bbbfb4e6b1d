//! Finds the region of a bucket, and addresses and signs requests for it.
//!
//! S3 rejects a request for another region with a 301 or a 400. That response usually names the right region, and the
//! response to a HEAD of the bucket always does, even without credentials.

use std::sync::{Arc, OnceLock, Weak};

use http::header::AUTHORIZATION;
use http::{Method, Response, Uri};
use object_store::CredentialProvider;
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::{HttpError, HttpRequest, HttpRequestBody};
use parking_lot::Mutex;

use crate::transport::invalid_request;
use crate::{DEFAULT_REGION, element};

const REGION_HEADER: &str = "x-amz-bucket-region";
const AMAZON_DOMAINS: [&str; 2] = [".amazonaws.com", ".amazonaws.com.cn"];
/// The codes with which S3 rejects a request for another region.
const WRONG_REGION_CODES: [&str; 2] = ["AuthorizationHeaderMalformed", "IllegalLocationConstraintException"];

/// What all requests of one client know about its bucket.
#[derive(Debug)]
pub(crate) struct Bucket {
    name: String,
    /// The region for which object_store addresses and signs each request.
    configured_region: String,
    region: Mutex<String>,
    /// Weak, because the provider's own HTTP client refers to this value.
    credentials: OnceLock<Weak<dyn CredentialProvider<Credential = AwsCredential>>>,
}

impl Bucket {
    pub(crate) fn new(name: &str, region: String) -> Self {
        Self {
            name: name.to_owned(),
            configured_region: region.clone(),
            region: Mutex::new(region),
            credentials: OnceLock::new(),
        }
    }

    pub(crate) fn sign_with(&self, credentials: &AwsCredentialProvider) {
        self.credentials.get_or_init(|| Arc::downgrade(credentials));
    }

    pub(crate) fn region(&self) -> String {
        self.region.lock().clone()
    }

    pub(crate) fn set_region(&self, region: &str) {
        *self.region.lock() = region.to_owned();
    }

    /// Returns a copy of object_store's request that is addressed and signed for `region`.
    pub(crate) async fn request_for(
        &self,
        request: &HttpRequest,
        region: &str,
    ) -> Result<HttpRequest, HttpError> {
        let mut request = request.clone();
        if region == self.configured_region {
            return Ok(request);
        }
        *request.uri_mut() = uri_in(request.uri(), region).map_err(invalid_request)?;
        let provider = self.credentials.get().and_then(Weak::upgrade);
        let provider = provider.ok_or_else(|| invalid_request("the S3 client was dropped"))?;
        let credential = provider.get_credential().await.map_err(invalid_request)?;
        // The header has the hash of the body, or says that the body is not signed.
        let digest = request.headers().get("x-amz-content-sha256").and_then(|hash| hex::decode(hash).ok());
        AwsAuthorizer::new(&credential, "s3", region)
            .with_sign_payload(digest.is_some())
            .try_authorize(&mut request, digest.as_deref())
            .map_err(invalid_request)?;
        Ok(request)
    }

    /// Returns an unsigned HEAD of the bucket, at the server of an object's `uri`.
    pub(crate) fn head(&self, uri: &Uri) -> Result<HttpRequest, http::Error> {
        let is_in_host = uri.host().is_some_and(|host| host.starts_with(&format!("{}.", self.name)));
        let path = match uri.path().split_once(&format!("/{}/", self.name)) {
            Some((prefix, _)) if !is_in_host => format!("{prefix}/{}", self.name),
            _ if !is_in_host => uri.path().to_owned(),
            _ => "/".to_owned(),
        };
        let uri = http::uri::Builder::from(uri.clone()).path_and_query(path).build()?;
        http::Request::head(uri).body(HttpRequestBody::empty())
    }
}

/// False for the requests that fetch credentials, and for those to a directory bucket, whose name has its zone.
pub(crate) fn is_signed_for_s3(request: &HttpRequest) -> bool {
    let signature = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    signature.is_some_and(|signature| signature.contains("/s3/aws4_request"))
}

/// Returns the region that a response names. It becomes part of a host name, so it must be one label.
pub(crate) fn named_by(response: &Response<impl AsRef<[u8]>>) -> Option<String> {
    let header = response.headers().get(REGION_HEADER).and_then(|value| value.to_str().ok());
    let region = header.or_else(|| element(str::from_utf8(response.body().as_ref()).ok()?, "Region"))?;
    let is_label = (1..64).contains(&region.len())
        && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    is_label.then(|| region.to_owned())
}

/// True if the server may have rejected a request because of its region.
pub(crate) fn may_be_wrong(method: &Method, response: &Response<impl AsRef<[u8]>>) -> bool {
    let code = str::from_utf8(response.body().as_ref()).ok().and_then(|body| element(body, "Code"));
    match response.status().as_u16() {
        301 | 307 => true,
        // The response to a HEAD has no body, and so no code.
        400 => method == Method::HEAD || code.is_some_and(|code| WRONG_REGION_CODES.contains(&code)),
        // The HTTP client follows a 307 that has a location, but without the signature.
        403 => response.headers().contains_key(REGION_HEADER),
        _ => false,
    }
}

/// Returns the region in the host of one of Amazon's endpoints.
pub(crate) fn of_endpoint(endpoint: &str) -> Option<String> {
    let uri: Uri = endpoint.parse().ok()?;
    let host = AmazonHost::parse(&uri.host()?.replace(".vpce.amazonaws.", ".amazonaws."))?;
    Some(host.region)
}

/// Moves a URI at Amazon's public endpoints to another region. Any other server keeps its address.
fn uri_in(uri: &Uri, region: &str) -> Result<Uri, http::Error> {
    let Some(AmazonHost { service, domain, .. }) = uri.host().and_then(AmazonHost::parse) else {
        return Ok(uri.clone());
    };
    http::uri::Builder::from(uri.clone()).authority(format!("{service}.{region}{domain}")).build()
}

/// A host such as `BUCKET.s3.dualstack.eu-west-1.amazonaws.com`.
struct AmazonHost {
    /// The labels before the region.
    service: String,
    region: String,
    domain: &'static str,
}

impl AmazonHost {
    fn parse(host: &str) -> Option<Self> {
        let (labels, domain) =
            AMAZON_DOMAINS.into_iter().find_map(|domain| Some((host.strip_suffix(domain)?, domain)))?;
        let (before, last) = labels.split_at(labels.rfind('.').map_or(0, |dot| dot + 1));
        let (service, region) = match last.strip_prefix("s3-") {
            _ if last == "s3" || last == "s3-external-1" => (format!("{before}s3"), DEFAULT_REGION),
            // Older regions also have endpoints such as `s3-eu-west-1`.
            Some(region) => (format!("{before}s3"), region),
            None => (before.strip_suffix('.')?.to_owned(), last),
        };
        let is_region = region.contains('-') && region.ends_with(|last: char| last.is_ascii_digit());
        let is_s3 = service.split('.').any(|label| label == "s3" || label == "s3-fips");
        (is_region && is_s3).then(|| Self { service, region: region.to_owned(), domain })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_public_endpoints_of_amazon_move_to_another_region() {
        for (host, region, moved) in [
            ("s3.amazonaws.com", Some("us-east-1"), Some("s3.xx-new-1.amazonaws.com")),
            ("s3.eu-west-1.amazonaws.com", Some("eu-west-1"), Some("s3.xx-new-1.amazonaws.com")),
            ("s3-eu-west-1.amazonaws.com", Some("eu-west-1"), Some("s3.xx-new-1.amazonaws.com")),
            ("a.b.s3.us-west-2.amazonaws.com", Some("us-west-2"), Some("a.b.s3.xx-new-1.amazonaws.com")),
            (
                "s3-fips.dualstack.us-east-2.amazonaws.com",
                Some("us-east-2"),
                Some("s3-fips.dualstack.xx-new-1.amazonaws.com"),
            ),
            ("s3.cn-north-1.amazonaws.com.cn", Some("cn-north-1"), Some("s3.xx-new-1.amazonaws.com.cn")),
            ("bucket.vpce-1a-2b.s3.eu-west-1.vpce.amazonaws.com", Some("eu-west-1"), None),
            ("b.s3-accelerate.amazonaws.com", None, None),
            ("minio-1.eu-west-1.elb.amazonaws.com", None, None),
            ("s3.eu-west-1.example.com:9000", None, None),
        ] {
            assert_eq!(of_endpoint(&format!("https://{host}")).as_deref(), region, "{host}");
            let uri = uri_in(&format!("https://{host}/b/k?x=1").parse().unwrap(), "xx-new-1").unwrap();
            assert_eq!(uri.to_string(), format!("https://{}/b/k?x=1", moved.unwrap_or(host)));
        }
    }
}
