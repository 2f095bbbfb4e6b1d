//! Defines the schemas of the OpenAPI document and completes the document that the router collects.
//!
//! The annotation on a handler produces both its route and its description. docs/openapi.json is a generated copy.

mod file_list;
pub(crate) mod list_parameters;
pub(crate) mod run_schemas;
pub(crate) mod schemas;

use utoipa::openapi::path::{Operation, PathItem};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{
    ArrayBuilder, ContentBuilder, InfoBuilder, ObjectBuilder, OpenApi, RefOr, Response, Schema, Type,
};
use utoipa::{PartialSchema, ToSchema};

pub(crate) use self::file_list::FileListWithModes;
pub use self::run_schemas::*;
pub use self::schemas::*;
use crate::api::creator::CREATED_BY;

const DESCRIPTION: &str = "The API for packages, asynchronous runs and nodes. Every path is also served under \
                           `/v1`. A dispatcher also serves Flink's REST API, `/metrics`, `/livez` and `/readyz`, which \
                           this document does not describe.";

const WARNINGS: &str = "Keys of `flinkConfiguration` that are probably mistakes. Absent if there are none.";

const LABELS: &str = "The run's labels: at most 16, with keys and values of 1 to 63 bytes.";

const CREATOR: &str = "The user who created it. Absent if it was created without authentication.";

/// Adds the metadata, shared schemas and security schemes to the document that the router collected.
pub fn finish(mut api: OpenApi) -> OpenApi {
    api.info = InfoBuilder::new()
        .title("Metastore dispatcher")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(DESCRIPTION))
        .license(Some(utoipa::openapi::License::new(env!("CARGO_PKG_LICENSE"))))
        .build();
    let schemas = &mut api.components.get_or_insert_default().schemas;
    schemas.insert(Refused::name().into_owned(), Refused::schema());
    // `Triggered` is a released struct, which cannot gain a field.
    if let Some(RefOr::T(Schema::Object(triggered))) = schemas.get_mut(Triggered::name().as_ref()) {
        let warnings = ArrayBuilder::new().items(String::schema()).description(Some(WARNINGS));
        triggered.properties.insert("warnings".to_owned(), warnings.into());
    }
    // `RunRow` is released too. None of these fields is required, because the unfiltered list omits them.
    if let (Some(RefOr::T(Schema::Object(row))), RefOr::T(Schema::Object(summary))) =
        (schemas.get_mut(RunRow::name().as_ref()), list_parameters::RunSummary::schema())
    {
        row.properties.extend(summary.properties);
    }
    for name in ["JobCreator", "RunFacts", "RunRow", "PackageStatus"] {
        if let Some(RefOr::T(Schema::Object(object))) = schemas.get_mut(name) {
            let creator = ObjectBuilder::new().schema_type(Type::String).description(Some(CREATOR));
            object.properties.insert(CREATED_BY.to_owned(), creator.into());
        }
    }
    for name in ["RunRequest", "RunFacts"] {
        if let Some(RefOr::T(Schema::Object(object))) = schemas.get_mut(name) {
            let labels =
                ObjectBuilder::new().additional_properties(Some(String::schema())).description(Some(LABELS));
            object.properties.insert("labels".to_owned(), labels.into());
        }
    }
    add_security(&mut api);
    for operation in api.paths.paths.values_mut().flat_map(operations) {
        operation.responses.responses.insert("default".to_owned(), RefOr::T(error_response()));
    }
    api
}

/// The empty requirement stands for a dispatcher without `security.enable`.
fn add_security(api: &mut OpenApi) {
    let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(
        "A token from `metactl token create`. With `security.enable`, a request without a valid credential gets 401, \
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
    let content = ContentBuilder::new().schema(Some(utoipa::openapi::Ref::from_schema_name(Refused::name())));
    let mut response = Response::new("An error. `errors` describes the cause");
    response.content.insert("application/json".to_owned(), content.build().into());
    response
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    let PathItem { get, put, post, delete, patch, .. } = item;
    [get, put, post, delete, patch].into_iter().flatten()
}
