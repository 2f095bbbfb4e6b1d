//! Serves the stylesheet, the scripts and the icon, which are part of the binary.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::LazyLock;

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};

macro_rules! embed {
    ($($name:literal),+) => { &[$(($name, include_str!(concat!("../../console/assets/", $name)))),+] };
}

const FILES: &[(&str, &str)] = embed![
    "actions.js",
    "arguments.js",
    "changes.js",
    "console.css",
    "dom.js",
    "forms.js",
    "http.js",
    "icon.svg",
    "live.js",
    "main.js",
    "output.js"
];

/// A hash of all files. It is part of their URLs, so that browsers can cache them until an upgrade.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{:016x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(FILES)));

/// Returns the route of a file.
pub(super) fn route(file: &str) -> String {
    format!("/ui/assets/{}/{file}", *VERSION)
}

pub(super) async fn serve(Path((version, file)): Path<(String, String)>) -> Response {
    let Some((_, content)) = FILES.iter().find(|(name, _)| *name == file) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let content_type = match file.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    // During a rolling upgrade, a load balancer may send us the request of another version's page.
    let caching = if version == *VERSION { "max-age=31536000, immutable" } else { "no-store" };
    ([(CONTENT_TYPE, content_type), (CACHE_CONTROL, caching)], *content).into_response()
}
