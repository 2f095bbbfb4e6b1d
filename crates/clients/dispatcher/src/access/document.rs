//! Adds the role that each route requires, and the header that names a team, to the OpenAPI document.

use http::Method;
use rest_types::TEAM_HEADER;
use utoipa::PartialSchema as _;
use utoipa::openapi::OpenApi;
use utoipa::openapi::path::{ParameterBuilder, ParameterIn};

use super::policy::{self, Access};

/// Sets `x-required-role` on every operation: `none`, a role, or `owner` for an admin, the object's creator, or a
/// submitter of its team.
pub(crate) fn with_roles(mut api: OpenApi) -> OpenApi {
    for (route, item) in &mut api.paths.paths {
        let operations = [
            (Method::GET, &mut item.get),
            (Method::PUT, &mut item.put),
            (Method::POST, &mut item.post),
            (Method::PATCH, &mut item.patch),
            (Method::DELETE, &mut item.delete),
        ];
        for (method, operation) in operations {
            let Some(operation) = operation else { continue };
            let role = match policy::rule(&method, Some(route), route).access {
                Access::Open | Access::Login | Access::Ticket => "none".to_owned(),
                Access::AnyRole | Access::ViewerOrDispatcher => "viewer".to_owned(),
                Access::Member => "admin".to_owned(),
                Access::Role(role) => role.to_string(),
                Access::Owner(_) => "owner".to_owned(),
            };
            if policy::creates(&method, route) {
                let header = ParameterBuilder::new()
                    .name(TEAM_HEADER)
                    .parameter_in(ParameterIn::Header)
                    .description(Some("The team that owns what the request creates"))
                    .schema(Some(String::schema()));
                operation.parameters.get_or_insert_default().push(header.build().into());
            }
            operation.extensions.get_or_insert_default().insert("x-required-role".to_owned(), role.into());
        }
    }
    api
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_document_names_the_role_of_each_route() {
        let document: serde_json::Value = serde_json::from_str(&crate::openapi_json()).unwrap();
        for (method, route, role) in [
            ("get", "/run-async", "viewer"),
            ("post", "/run-async", "submitter"),
            ("delete", "/run-async/{triggerid}", "owner"),
            ("put", "/nodes/{node}/drain", "admin"),
        ] {
            assert_eq!(document["paths"][route][method]["x-required-role"], role, "{method} {route}");
        }
    }
}
