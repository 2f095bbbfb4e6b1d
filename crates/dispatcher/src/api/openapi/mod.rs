//! Completes the OpenAPI document that the router collects.
//!
//! The annotation on a handler produces both its route and its description. docs/openapi.json is a generated copy.

pub(crate) mod inputs;

use rest_model::ErrorResponse;
use utoipa::ToSchema as _;
use utoipa::openapi::path::{Operation, PathItem};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{ContentBuilder, InfoBuilder, OpenApi, RefOr, Response};

const DESCRIPTION: &str = "The API for packages, runs, deployments, schedules, nodes, quotas, secrets, teams and logins. Every path is also served under \
                           `/v1`. A dispatcher also serves Flink's REST API, `/metrics`, `/livez` and `/readyz`, which \
                           this document does not describe.";

/// Adds the metadata, the default response and the security schemes to the document that the router collected.
pub fn finish(mut api: OpenApi) -> OpenApi {
    api.info = InfoBuilder::new()
        .title("Metastore dispatcher")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(DESCRIPTION))
        .license(Some(utoipa::openapi::License::new(env!("CARGO_PKG_LICENSE"))))
        .build();
    add_security(&mut api);
    for operation in api.paths.paths.values_mut().flat_map(operations) {
        operation.responses.responses.insert("default".to_owned(), RefOr::T(error_response()));
    }
    api
}

/// The empty requirement stands for a dispatcher without `security.enable`.
fn add_security(api: &mut OpenApi) {
    let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(
        "A token from `metactl token create` or from a login. With `security.enable`, a request without a valid credential gets 401, \
         and one whose role is too low gets 403.",
    ));
    let certificate = SecurityScheme::MutualTls {
        description: Some("A client certificate with the role viewer, submitter or admin.".to_owned()),
        deprecated: None,
        extensions: None,
    };
    let components = api.components.get_or_insert_default();
    components.add_security_scheme("token", SecurityScheme::Http(token.build()));
    components.add_security_scheme("certificate", certificate);
    let schemes = ["token", "certificate"].map(|name| SecurityRequirement::new(name, [""; 0]));
    api.security = Some(schemes.into_iter().chain([SecurityRequirement::default()]).collect());
}

/// Returns the default response of every route: an error in the common format.
fn error_response() -> Response {
    let content =
        ContentBuilder::new().schema(Some(utoipa::openapi::Ref::from_schema_name(ErrorResponse::name())));
    let mut response = Response::new("An error. `errors` describes the cause");
    response.content.insert("application/json".to_owned(), content.build().into());
    response
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    let PathItem { get, put, post, delete, patch, .. } = item;
    [get, put, post, delete, patch].into_iter().flatten()
}
