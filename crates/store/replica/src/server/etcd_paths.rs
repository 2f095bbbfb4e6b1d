//! Responds as etcd's HTTP server does before it routes a request: `OPTIONS` succeeds, and a path that is not in its
//! normal form is redirected.
//!
//! Neither reveals anything, so they need no credential. Other paths than etcd's are left alone: a key below `/kv/` may
//! contain any slashes and dots.

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Redirect, Response};
use http::{Method, StatusCode};

/// The first segments of the paths that etcd serves.
const ROOTS: [&str; 8] = ["", "v3", "v3beta", "health", "livez", "readyz", "metrics", "version"];

/// Puts these responses in front of the routes of the client port.
pub(crate) fn before(router: Router) -> Router {
    router.layer(from_fn(|request: Request, next: Next| async move {
        match respond(&request) {
            Some(response) => response,
            None => next.run(request).await,
        }
    }))
}

fn respond(request: &Request) -> Option<Response> {
    let path = request.uri().path();
    let root = path.split('/').find(|segment| !matches!(*segment, "" | "." | ".." | "*"));
    if !ROOTS.contains(&root.unwrap_or_default()) {
        return None;
    }
    if request.method() == Method::OPTIONS {
        return Some(StatusCode::OK.into_response());
    }
    let normal = Some(normal_form(path)).filter(|normal| normal != path)?;
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    // A browser would read a leading `/\` as the start of another host's URL.
    Some(Redirect::temporary(&(normal.replace('\\', "%5C") + &query)).into_response())
}

/// Resolves empty segments and dots, and keeps a final slash.
fn normal_form(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    if path.ends_with('/') {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}
