//! Serves `GET /kv/KEY`, a read-only JSON view of the keys for clients such as curl.

use std::iter::once;
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::stream;
use kv_types::{KeyRange, KeyValue, RangeRequest, Rejection, Revision};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use state_machine::Found;
use tonic::{Code, Status};

use crate::auth::caller::{Caller, basic_credentials};
use crate::auth::need::Need;
use crate::context::Context;
use crate::rpc::deadline::Deadline;

/// Default and maximum number of keys in a response.
const PAGE_KEYS: i64 = 1_000;

/// The query parameters of a read.
#[derive(Debug, Default, Deserialize)]
pub(super) struct ReadQuery {
    prefix: Option<String>,
    serializable: Option<String>,
    limit: Option<i64>,
}

fn is_set(flag: &Option<String>) -> bool {
    flag.as_deref().is_some_and(|value| !matches!(value, "0" | "false"))
}

/// Returns one key, or with `?prefix=1` the keys that start with it.
pub(super) async fn read(
    State(context): State<Arc<Context>>,
    Query(query): Query<ReadQuery>,
    request: Parts,
) -> Response {
    let Parts { uri, headers, extensions, .. } = request;
    let encoded = uri.path().strip_prefix("/kv/").unwrap_or_default();
    let key: Vec<u8> = percent_decode_str(encoded).collect();
    let prefix = is_set(&query.prefix);
    let range = if prefix { KeyRange::prefix(key) } else { KeyRange::one(key) };
    let limit = query.limit.filter(|limit| (1..PAGE_KEYS).contains(limit)).unwrap_or(PAGE_KEYS);
    let request = RangeRequest { range, limit, ..RangeRequest::default() };
    if let Err(status) = context.confirm_read(is_set(&query.serializable), &Deadline::SERVER).await {
        return problem(StatusCode::SERVICE_UNAVAILABLE, status.message());
    }
    let caller = match caller(&context, &headers, &extensions).await {
        Ok(caller) => caller,
        Err(status) => return denied(&status),
    };
    let snapshot = match context.authorize(&caller, "/kv", Need::Read(&request.range)) {
        Ok(core) => core.snapshot(),
        Err(status) => return denied(&status),
    };
    let lookup = match snapshot.lookup(&request) {
        Ok(lookup) => lookup,
        Err(rejection @ Rejection::EmptyKey) => {
            return problem(StatusCode::BAD_REQUEST, &rejection.to_string());
        }
        Err(rejection) => return problem(StatusCode::INTERNAL_SERVER_ERROR, &rejection.to_string()),
    };
    let revision = snapshot.revision();
    drop(snapshot);
    let found = match context.load(&caller, lookup, &Deadline::SERVER).await {
        Ok(found) => found,
        Err(status) if status.code() == Code::ResourceExhausted => {
            return problem(StatusCode::TOO_MANY_REQUESTS, status.message());
        }
        Err(status) => return problem(StatusCode::SERVICE_UNAVAILABLE, status.message()),
    };
    let bytes = found.contents().map(|content| content.key.len() + content.value.len()).sum();
    let permit = match context.reserve_response(&caller, bytes, &Deadline::SERVER).await {
        Ok(permit) => permit,
        Err(status) => return problem(StatusCode::TOO_MANY_REQUESTS, status.message()),
    };
    let body = if prefix && permit.is_some() {
        Body::from_stream(stream::iter(page(found, revision).map(Ok::<_, !>)))
    } else if prefix {
        page(found, revision).collect::<String>().into()
    } else if let Some(kv) = found.key_values().next() {
        let mut fields = describe(&kv);
        fields.insert("revision".to_owned(), revision.into());
        format!("{}\n", Value::Object(fields)).into()
    } else {
        return problem(StatusCode::NOT_FOUND, "no such key");
    };
    ([(header::CONTENT_TYPE, "application/json")], permit.map(Extension), body).into_response()
}

/// The JSON of a prefix read, encoded one key at a time.
fn page(found: Found, revision: Revision) -> impl Iterator<Item = String> + Send {
    let head = format!("{{\"count\":{},\"kvs\":[", found.count);
    let tail = format!("],\"more\":{},\"revision\":{revision}}}\n", found.more);
    let kvs = found.key_values().enumerate().map(|(index, kv)| {
        let separator = if index == 0 { "" } else { "," };
        format!("{separator}{}", Value::Object(describe(&kv)))
    });
    once(head).chain(kvs).chain(once(tail))
}

/// Returns the request's credentials. A name and password, as `curl --user` sends them, are exchanged for a token.
pub(super) async fn caller(
    context: &Context,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Result<Caller, Status> {
    let caller = Caller::from_parts(headers, extensions);
    let Some(basic) = basic_credentials(headers).filter(|_| context.core.read().auth().is_enabled()) else {
        return Ok(caller);
    };
    let text = BASE64.decode(basic).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let Some((name, password)) = text.as_deref().and_then(|text| text.split_once(':')) else {
        let malformed = Status::unauthenticated(
            "metastore: invalid Authorization header: Basic requires USER:PASSWORD in base64",
        );
        return Err(context.deny(&caller, "Authenticate", malformed.into()));
    };
    let token = context.log_in(&caller, name, password.to_owned(), &Deadline::SERVER).await?;
    Ok(Caller { token: Some(token), ..caller })
}

/// Converts an authentication or authorization error to an HTTP response.
pub(super) fn denied(status: &Status) -> Response {
    match status.code() {
        Code::PermissionDenied => problem(StatusCode::FORBIDDEN, status.message()),
        Code::ResourceExhausted => problem(StatusCode::TOO_MANY_REQUESTS, status.message()),
        Code::Unavailable => problem(StatusCode::SERVICE_UNAVAILABLE, status.message()),
        _ => {
            let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"metastore\"")];
            (challenge, problem(StatusCode::UNAUTHORIZED, status.message())).into_response()
        }
    }
}

fn problem(code: StatusCode, text: &str) -> Response {
    (code, [(header::CONTENT_TYPE, "application/json")], format!("{}\n", json!({"error": text})))
        .into_response()
}

/// Converts a key to JSON. A key or value that is not UTF-8 is returned as `key_base64` or `value_base64`.
fn describe(kv: &KeyValue) -> Map<String, Value> {
    let mut fields = Map::new();
    for (name, bytes) in [("key", &kv.key), ("value", &kv.value)] {
        match std::str::from_utf8(bytes) {
            Ok(text) => fields.insert(name.to_owned(), text.into()),
            Err(_) => fields.insert(format!("{name}_base64"), BASE64.encode(bytes).into()),
        };
    }
    for (name, number) in [
        ("create_revision", kv.create_revision),
        ("mod_revision", kv.mod_revision),
        ("version", kv.version),
        ("lease", kv.lease),
    ] {
        fields.insert(name.to_owned(), number.into());
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_text_is_marked() {
        let kv = KeyValue { key: "k".into(), value: (&b"\xff"[..]).into(), ..KeyValue::default() };
        let fields = describe(&kv);
        assert_eq!(fields["key"], "k");
        assert_eq!(fields["value_base64"], "/w==");
        assert!(!fields.contains_key("value"));
    }
}
