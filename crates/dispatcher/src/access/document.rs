//! Adds the role that each route requires to the OpenAPI document.

use http::Method;
use utoipa::openapi::OpenApi;

use super::policy::{self, Access};

/// Sets `x-required-role` on every operation: `none`, a role, or `owner` for an admin or the object's creator.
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
                Access::Open | Access::Ticket => "none".to_owned(),
                Access::AnyRole | Access::ViewerOrDispatcher => "viewer".to_owned(),
                Access::Member => "admin".to_owned(),
                Access::Role(role) => role.to_string(),
                Access::Owner(_) => "owner".to_owned(),
            };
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
