//! Reads a dispatcher's response as the expected body, or as a failure with its error code.

use reqwest::{Response, StatusCode};
use rest_types::{ErrorCode, ErrorResponse};
use serde::de::DeserializeOwned;

use super::{innermost_error, outcome::MayBeApplied, proxy};
use crate::exit::Failure;

/// A response that was read completely, for a caller that needs the body of an error too.
pub(crate) struct Reply {
    pub status: StatusCode,
    /// The value of the header [`ErrorCode::HEADER`].
    code: Option<String>,
    body: String,
    /// Why the body could not be read.
    pub broken: Option<String>,
    may_be_applied: Option<MayBeApplied>,
}

impl Reply {
    pub(crate) async fn read(response: Response) -> Self {
        let (status, may_be_applied) = (response.status(), MayBeApplied::of(&response));
        let code =
            response.headers().get(ErrorCode::HEADER).and_then(|it| it.to_str().ok()).map(str::to_owned);
        let body = response.text().await;
        Self {
            status,
            code,
            broken: body.as_ref().err().map(ToString::to_string),
            body: body.unwrap_or_default(),
            may_be_applied,
        }
    }

    /// Parses the body, whatever the status is.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_str(&self.body).map_err(|error| invalid(&error.to_string()))
    }

    /// Converts an error response.
    pub(crate) fn failure(&self) -> Failure {
        // A TLS port responds to plain text with this hint, and Go's servers with the second one.
        let hints = ["this port requires TLS", "Client sent an HTTP request"];
        if self.status == StatusCode::BAD_REQUEST && hints.iter().any(|hint| self.body.starts_with(hint)) {
            return Failure::tls(
                "the dispatcher requires TLS: pass --context FILE, or use its https:// URL and --cacert",
            );
        }
        let (text, reason) = match self.parse::<ErrorResponse>() {
            Ok(error) => (error.errors.join(" "), error.reason),
            Err(_) => (self.body.clone(), None),
        };
        let code = self.code.clone().or(reason);
        let (status, text) = (self.status.as_u16(), text.trim());
        let text = if text.is_empty() { format!("HTTP status {status}") } else { text.to_owned() };
        marked(Failure::of_http(status, text).with_error_code(code), self.may_be_applied.as_ref())
    }
}

/// Reads a response's body as the JSON form of `T`.
pub(crate) async fn parse<T: DeserializeOwned>(response: Response) -> Result<T, Failure> {
    let may_be_applied = MayBeApplied::of(&response);
    response.json().await.map_err(|error| marked(invalid(&innermost_error(&error)), may_be_applied.as_ref()))
}

fn marked(failure: Failure, may_be_applied: Option<&MayBeApplied>) -> Failure {
    match may_be_applied {
        Some(request) => request.mark(failure),
        None => failure,
    }
}

fn invalid(cause: &str) -> Failure {
    Failure::failed(format!("invalid response from the dispatcher: {cause}"))
}

/// Returns a successful response, and converts any other into a failure.
pub(crate) async fn success(response: Response) -> Result<Response, Failure> {
    if response.status().is_success() {
        return Ok(response);
    }
    let failure = match (proxy::describe(&response), response.status().as_u16()) {
        // A proxy's 404 says nothing about a run or a package, so it must not get the exit code for "not found".
        (Some(text), 404) => Failure::failed(text),
        (Some(text), status) => Failure::of_http(status, text),
        (None, _) => return Err(Reply::read(response).await.failure()),
    };
    Err(marked(failure, MayBeApplied::of(&response).as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(code: Option<&str>, body: &str) -> Failure {
        let (code, body) = (code.map(str::to_owned), body.to_owned());
        Reply { status: StatusCode::BAD_GATEWAY, code, body, broken: None, may_be_applied: None }.failure()
    }

    #[test]
    fn the_message_is_found_in_every_form() {
        for (body, text) in [(r#"{"errors": ["a", "b"]}"#, "a b"), ("d\n", "d"), ("", "HTTP status 502")] {
            assert_eq!(failure(None, body).to_string(), text);
        }
    }

    #[test]
    fn the_code_comes_from_the_header_or_the_body() {
        assert!(failure(Some("COORDINATOR_LOST"), r#"{"errors": ["reworded"]}"#).is_node_lost());
        assert!(failure(None, r#"{"errors": ["x"], "reason": "NO_SOURCE"}"#).has_code("NO_SOURCE"));
        assert!(!failure(None, r#"{"errors": ["x"]}"#).is_node_lost());
    }
}
