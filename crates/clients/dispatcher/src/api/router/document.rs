//! Serves `GET /openapi.json`. The document describes the router, so this handler belongs to the router.

use axum::Json;
use axum::extract::Request;
use flink_api::RestError;
use utoipa::openapi::{OpenApi, Server};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::openapi;
use crate::params::parameters_of;
use crate::public_url::PublicUrl;
use crate::state::AppState;

/// Returns the route that serves the OpenAPI document.
pub(crate) fn openapi_route() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(get_openapi))
}

/// Returns this OpenAPI document.
#[utoipa::path(get, path = "/openapi.json", tag = "about", operation_id = "openapi",
    responses((status = 200, description = "An OpenAPI 3.1 document", body = Object)))]
pub(crate) async fn get_openapi(request: Request) -> Result<Json<OpenApi>, RestError> {
    parameters_of(&request, &[])?;
    let (mut api, public) = (openapi(), PublicUrl::of(&request));
    if !public.prefix().is_empty() {
        // A relative URL is valid under every host name of the proxy.
        api.servers = Some(vec![Server::new(public.prefix())]);
    }
    Ok(Json(api))
}
