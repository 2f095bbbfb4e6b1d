//! Adapts requests and redirects to a reverse proxy, whether or not it removes its path prefix.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse, Redirect, Response};
use flink_api::answers::UPLOAD_DIRECTORY;
use flink_api::path::{canonical, canonicalize};
use http::header::LOCATION;
use http::{HeaderValue, Method, Uri};
use tower::util::BoxCloneSyncService;
use tower::{ServiceExt, service_fn};

use super::RestService;
use crate::public_url::PublicUrl;
use crate::state::AppState;

/// The configured URLs of this dispatcher.
struct Urls {
    advertised: PublicUrl,
    /// `web.public-url`, which overrides the headers of a proxy.
    configured: Option<PublicUrl>,
}

/// Wraps the router: removes the prefix from each request, canonicalizes its path, and adds the prefix to redirects.
pub(crate) fn wrap(app: &AppState, router: RestService) -> RestService {
    // Both values were validated at startup.
    let urls = Arc::new(Urls {
        advertised: PublicUrl::parse(&app.address).unwrap_or_default(),
        configured: PublicUrl::parse(&app.options.public_url).ok(),
    });
    BoxCloneSyncService::new(service_fn(move |request| serve(urls.clone(), router.clone(), request)))
}

async fn serve(urls: Arc<Urls>, router: RestService, mut request: Request) -> Result<Response, !> {
    let public = urls.configured.clone().unwrap_or_else(|| urls.advertised.forwarded(request.headers()));
    let uri = request.uri().clone();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = public.strip(uri.path()).or_else(|| urls.advertised.strip(uri.path())).unwrap_or(uri.path());
    if path.is_empty() && request.method() == Method::GET {
        // Flink's web UI uses relative links, which resolve below the prefix only with the slash.
        return Ok(Redirect::permanent(&format!("{}/{query}", uri.path())).into_response());
    }
    let path = repair(path).unwrap_or_else(|| path.to_owned());
    if path != uri.path()
        && let Ok(target) = format!("{path}{query}").parse::<Uri>()
    {
        *request.uri_mut() = target;
    }
    request.extensions_mut().insert(public.clone());
    let mut response = router.oneshot(canonicalize(request)).await?;
    if let Some(location) = response.headers_mut().get_mut(LOCATION)
        && let Some(route) = location.to_str().ok().filter(|to| to.starts_with('/') && !to.starts_with("//"))
        && let Ok(prefixed) = HeaderValue::from_str(&public.path(route))
    {
        *location = prefixed;
    }
    Ok(response)
}

/// Repairs a path in which an id contains slashes.
fn repair(path: &str) -> Option<String> {
    let path = canonical(path);
    if let Some(trigger) = path.strip_prefix("/run-async/").filter(|trigger| trigger.contains('/')) {
        // nginx decodes `%2F` when it removes a prefix.
        let (trigger, route) = trigger.strip_suffix("/history").map_or((trigger, ""), |id| (id, "/history"));
        return Some(format!("/run-async/{}{route}", trigger.replace('/', "%2F")));
    }
    // A script has put the whole `filename` of an upload where the JAR id belongs.
    let rest = path.strip_prefix("/jars/")?.trim_start_matches('/');
    Some(format!("/jars/{}", rest.strip_prefix(&UPLOAD_DIRECTORY[1..])?.strip_prefix('/')?))
}
