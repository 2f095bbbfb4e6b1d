//! Handles a browser's `GET /`: sends it to the console, or adds a link to the console to Flink's web UI.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use http::header::{
    ACCEPT, ACCEPT_ENCODING, CONTENT_LENGTH, ETAG, IF_MODIFIED_SINCE, IF_NONE_MATCH, LAST_MODIFIED,
};
use http::{Method, StatusCode};

use crate::flink_proxy;
use crate::state::AppState;

/// The largest start page of Flink that gets the link.
const MAX_PAGE_BYTES: usize = 1 << 20;

const LINK: &str = "<a href=\"ui/\" style=\"position:fixed;right:16px;bottom:8px;z-index:1000;padding:6px 12px;\
    border-radius:6px;background:#2953d6;color:#fff;font:600 13px system-ui,sans-serif\">Metastore console</a>";

pub(super) async fn serve(State(app): State<AppState>, mut request: Request, next: Next) -> Response {
    let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    if request.method() != Method::GET || request.uri().path() != "/" || !accept.contains("text/html") {
        return next.run(request).await;
    }
    if app.flink.is_none() || !flink_proxy::is_default(&app) {
        return Redirect::to("/ui/").into_response();
    }
    for name in [ACCEPT_ENCODING, IF_MODIFIED_SINCE, IF_NONE_MATCH] {
        request.headers_mut().remove(name);
    }
    let response = next.run(request).await;
    match response.status() {
        StatusCode::OK => with_link(response).await,
        // Flink's UI has no login of its own.
        StatusCode::UNAUTHORIZED => Redirect::to("/ui/login?next=/").into_response(),
        // Flink is down, and the console can say so.
        status if status.is_server_error() => Redirect::to("/ui/").into_response(),
        _ => response,
    }
}

async fn with_link(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    let Ok(page) = axum::body::to_bytes(body, MAX_PAGE_BYTES).await else {
        return Redirect::to("/ui/").into_response();
    };
    for name in [CONTENT_LENGTH, ETAG, LAST_MODIFIED] {
        head.headers.remove(name);
    }
    let page = String::from_utf8_lossy(&page).replacen("</body>", &format!("{LINK}</body>"), 1);
    Response::from_parts(head, page.into())
}
