//! Rewrites what providers really send into the form of the specifications. Nothing here decides whether a login is valid.

use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use oauth2::HttpResponse;
use serde::de::Error as _;
use serde_json::{Map, Value};

/// Parses a JSON object, without the fields that have no value. Servers on Windows start it with a byte order mark.
pub(super) fn object(bytes: &[u8]) -> Result<Map<String, Value>, serde_json::Error> {
    let text = syntax::text::decode(bytes).map_err(serde_json::Error::custom)?;
    let mut fields: Map<_, _> = serde_json::from_str(&text)?;
    fields.retain(|_, value| !value.is_null() && value != "");
    Ok(fields)
}

/// Returns a number of seconds, which Entra ID's v1 endpoints send as text.
pub(super) fn seconds(value: &Value) -> Option<u64> {
    let number = value.as_f64().or_else(|| value.as_str()?.trim().parse().ok())?;
    number.is_finite().then_some(number as u64)
}

/// Normalizes a response of the token endpoint or the device endpoint. One that is not JSON becomes an error with its status.
pub(super) fn protocol_response(mut response: HttpResponse) -> HttpResponse {
    let mut fields = object(response.body()).unwrap_or_default();
    if fields.is_empty()
        || (!response.status().is_success() && !fields.get("error").is_some_and(Value::is_string))
    {
        let text = format!("HTTP status {}, without a response of OAuth", response.status());
        fields =
            Map::from_iter([("error".into(), NOT_OAUTH.into()), ("error_description".into(), text.into())]);
    }
    for name in ["expires_in", "interval"] {
        if let Some(number) = fields.remove(name).as_ref().and_then(seconds) {
            fields.insert(name.to_owned(), number.into());
        }
    }
    // Google and AD FS use the name from a draft, and AD FS also the final one.
    if let Some(url) = fields.remove("verification_url") {
        fields.entry("verification_uri").or_insert(url);
    }
    // These are never used, and come in several forms.
    fields.retain(|name, _| !["scope", "refresh_token"].contains(&name.as_str()));
    fields.insert("token_type".to_owned(), "bearer".into());
    fields.entry("access_token").or_insert("".into());
    *response.status_mut() =
        if fields.contains_key("error") { StatusCode::BAD_REQUEST } else { StatusCode::OK };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    *response.body_mut() = Value::from(fields).to_string().into_bytes();
    response
}

/// The error code of such a response, which may be a proxy's.
pub(super) const NOT_OAUTH: &str = "temporarily_unavailable";
