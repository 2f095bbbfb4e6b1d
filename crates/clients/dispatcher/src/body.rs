//! Reads JSON bodies and text parts into memory, within their size limits, and converts them to UTF-8.

use axum::extract::Request;
use bytes::{Bytes, BytesMut};
use client_runtime::body::{check_length, form_error};
use flink_api::RestError;
use flink_api::spelling::unknown_name;
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use server_runtime::Part;

use crate::error::bad_request;
use crate::limits::{MAX_JSON_BYTES, MAX_TEXT_PART_BYTES, UPLOAD_IDLE};

/// Reads a text part of a form.
pub(crate) async fn text_part(mut part: Part<'_>) -> Result<String, RestError> {
    let mut text = BytesMut::new();
    let name = part.name().unwrap_or_default().to_owned();
    while let Some(chunk) = part.chunk().await.map_err(form_error)? {
        if text.len() + chunk.len() > MAX_TEXT_PART_BYTES {
            let message = format!("part \"{name}\" is larger than {MAX_TEXT_PART_BYTES} bytes");
            return Err(RestError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        text.extend_from_slice(&chunk);
    }
    decode(&text, &format!("part \"{name}\""))
}

/// Reads a JSON body as UTF-8 without a byte order mark. Its content type does not matter.
pub(crate) async fn json_body(request: Request) -> Result<Bytes, RestError> {
    Ok(text_body(request, MAX_JSON_BYTES, "the body").await?.into())
}

/// Reads a text body of at most `limit` bytes, in UTF-8 or in UTF-16 with a byte order mark. Errors call it `what`.
pub(crate) async fn text_body(request: Request, limit: usize, what: &str) -> Result<String, RestError> {
    decode(&binary_body(request, limit, what).await?, what)
}

/// Like [`text_body`], for the bytes as they were sent.
pub(crate) async fn binary_body(request: Request, limit: usize, what: &str) -> Result<Bytes, RestError> {
    check_length(request.headers(), limit)?;
    match tokio::time::timeout(UPLOAD_IDLE, axum::body::to_bytes(request.into_body(), limit)).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(_)) => Err(RestError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("{what} was truncated or is larger than {limit} bytes"),
        )),
        Err(_) => Err(RestError::new(
            StatusCode::REQUEST_TIMEOUT,
            format!("timed out reading {what}; send it again"),
        )),
    }
}

fn decode(bytes: &[u8], what: &str) -> Result<String, RestError> {
    let text = syntax::text::decode(bytes);
    text.map(Into::into).map_err(|error| bad_request(format!("{what}: {error}")))
}

/// Rejects unknown fields, and parses each by itself, because serde's error does not name it. Every field needs a default.
pub(crate) fn typed_fields<P: utoipa::PartialSchema + DeserializeOwned>(
    fields: Map<String, Value>,
) -> Result<P, RestError> {
    // A type's own JSON omits some of the settings that have no value.
    let schema = json!(P::schema());
    let known: Vec<&str> =
        schema["properties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect();
    for (name, value) in &fields {
        if !known.contains(&name.as_str()) {
            return Err(bad_request(unknown_name("field", name, &known)));
        }
        serde_json::from_value::<P>(json!({ name: value }))
            .map_err(|error| bad_request(format!("{name}: {error}")))?;
    }
    serde_json::from_value(fields.into()).map_err(|error| bad_request(error.to_string()))
}

/// Reads a JSON object of at most `limit` bytes with [`typed_fields`].
pub(crate) async fn typed_body<P: utoipa::PartialSchema + DeserializeOwned>(
    request: Request,
    limit: usize,
) -> Result<P, RestError> {
    let text = text_body(request, limit, "the body").await?;
    // The error of a wrong type would quote the body, which may be a credential.
    let fields = serde_json::from_str(&text).map_err(|_| bad_request("the body is not a JSON object"))?;
    typed_fields(fields)
}
