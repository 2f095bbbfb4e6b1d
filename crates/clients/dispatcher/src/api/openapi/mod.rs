//! Completes the OpenAPI document that the router collects.
//!
//! The annotation on a handler produces both its route and its description. docs/openapi.json is a generated copy.

pub(crate) mod inputs;
mod patterns;

use rest_types::ErrorResponse;
use utoipa::ToSchema as _;
use utoipa::openapi::path::{Operation, PathItem};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{ContentBuilder, InfoBuilder, LicenseBuilder, OpenApi, RefOr, Response, Schema};

const DESCRIPTION: &str = "The API for packages, runs, deployments, schedules, nodes, quotas, secrets, teams and logins. Every path is also served under \
                           `/v1`. Of Flink's REST API, which a dispatcher also serves, this document describes only the upload \
                           of a JAR and the cancellation of a job. It leaves out `/metrics`, `/livez` and `/readyz`.";
const LICENSE: &str = env!("CARGO_PKG_LICENSE");

/// Adds the metadata, the patterns, the default response and the security scheme to the document that the router collected.
pub(crate) fn finish(mut api: OpenApi) -> OpenApi {
    api.info = InfoBuilder::new()
        .title("Metastore dispatcher")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(DESCRIPTION))
        .license(Some(LicenseBuilder::new().name(LICENSE).identifier(Some(LICENSE)).build()))
        .build();
    add_security(&mut api);
    let components = api.components.get_or_insert_default();
    patterns::add_to_schemas(components);
    components.schemas.values_mut().for_each(simplify_references);
    for (route, item) in &mut api.paths.paths {
        for operation in operations(item) {
            patterns::add_to_parameters(route, operation);
            operation.responses.responses.insert("default".to_owned(), RefOr::T(error_response()));
        }
    }
    api
}

/// Removes the keywords beside a `$ref` from which OpenAPI Generator makes code that does not compile: a default, in Java
/// and Go, and the description of an alternative, in TypeScript.
fn simplify_references(schema: &mut RefOr<Schema>) {
    match schema {
        RefOr::Ref(reference) => {
            // The fields of an object state their own defaults.
            if let Some(default) = reference.default.take().filter(|default| !default.is_object()) {
                reference.description += &format!(" Default: `{default}`.");
            }
        }
        RefOr::T(Schema::Object(object)) => object.properties.values_mut().for_each(simplify_references),
        RefOr::T(Schema::AllOf(parts)) => parts.items.iter_mut().for_each(simplify_references),
        RefOr::T(Schema::OneOf(choice)) if choice.items.iter().all(|item| matches!(item, RefOr::Ref(_))) => {
            for item in &mut choice.items {
                if let RefOr::Ref(reference) = item {
                    reference.description.clear();
                }
            }
        }
        RefOr::T(_) => {}
    }
}

/// The empty requirement stands for a dispatcher without `security.enable`, and for a client certificate. The scheme
/// `mutualTLS` would make OpenAPI Generator report an error for every operation.
fn add_security(api: &mut OpenApi) {
    let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(
        "A token from `metactl token create` or from a login. With `security.enable`, a request without a valid credential gets 401, \
         and one whose role is too low gets 403. A client certificate with the role viewer, submitter or admin can replace the token.",
    ));
    let components = api.components.get_or_insert_default();
    components.add_security_scheme("token", SecurityScheme::Http(token.build()));
    api.security = Some(vec![SecurityRequirement::new("token", [""; 0]), SecurityRequirement::default()]);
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
