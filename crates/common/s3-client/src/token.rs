//! Reads the token file of a pod or a task, with which the client fetches its credentials.
//!
//! object_store would send the file's bytes as they are, with a final line break or a byte order mark. So it gets an
//! empty file, and this module puts the token into its requests.

use std::io;

use http::HeaderValue;
use http::header::AUTHORIZATION;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{HttpError, HttpRequest};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::transport::invalid_request;

const EMPTY_FILE: &str = "/dev/null";
const EMPTY_PARAMETER: &str = "&WebIdentityToken=";

/// It is read for each request, because Kubernetes rotates the token.
#[derive(Debug, Clone)]
pub(crate) struct TokenFile {
    variable: &'static str,
    path: String,
}

impl TokenFile {
    /// Replaces the token file that `builder` would use, and fails if that has no valid token.
    pub(crate) fn take_over(builder: AmazonS3Builder) -> io::Result<(AmazonS3Builder, Option<Self>)> {
        let has = |key| builder.get_config_value(&key).is_some();
        // This is the order in which object_store selects a source of credentials.
        let (key, variable) = if has(Key::AccessKeyId) || has(Key::SecretAccessKey) {
            return Ok((builder, None));
        } else if has(Key::WebIdentityTokenFile) && has(Key::RoleArn) {
            (Key::WebIdentityTokenFile, "AWS_WEB_IDENTITY_TOKEN_FILE")
        } else if has(Key::ContainerCredentialsFullUri) && !has(Key::ContainerCredentialsRelativeUri) {
            (Key::ContainerAuthorizationTokenFile, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
        } else {
            return Ok((builder, None));
        };
        let Some(path) = builder.get_config_value(&key) else { return Ok((builder, None)) };
        let file = Self { variable, path };
        file.read()?;
        Ok((builder.with_config(key, EMPTY_FILE), Some(file)))
    }

    /// No error quotes the content.
    fn read(&self) -> io::Result<String> {
        let invalid = |why: String| io::Error::other(format!("{} {}: {why}", self.variable, self.path));
        let text = syntax::text::read(&self.path).map_err(|error| invalid(error.to_string()))?;
        let token = syntax::text::trim(&text);
        if token.is_empty() || !token.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            return Err(invalid("expected a token on one line of ASCII characters".to_owned()));
        }
        Ok(token.to_owned())
    }

    /// Puts the token into a request in which object_store has left it empty.
    pub(crate) fn fill_in(&self, request: &mut HttpRequest) -> Result<(), HttpError> {
        if let Some(header) = request.headers_mut().get_mut(AUTHORIZATION).filter(|value| value.is_empty()) {
            let token = self.read().map_err(invalid_request)?;
            *header = HeaderValue::try_from(token).map_err(invalid_request)?;
            header.set_sensitive(true);
        } else if request.uri().query().is_some_and(|query| query.ends_with(EMPTY_PARAMETER)) {
            let token = self.read().map_err(invalid_request)?;
            let uri = format!("{}{}", request.uri(), utf8_percent_encode(&token, NON_ALPHANUMERIC));
            *request.uri_mut() = uri.parse().map_err(invalid_request)?;
        }
        Ok(())
    }
}
