//! Adds the patterns of ids and names to the OpenAPI document.
//!
//! A generated client rejects a value that does not match, so a pattern must accept everything that the server does. It
//! may accept more: reserved names would need a lookahead, which the regular expressions of Go and Rust lack.

use utoipa::openapi::path::Operation;
use utoipa::openapi::{Components, RefOr, Schema};

const TRIGGER_ID: &str = "^[!-~]{1,64}$";
const JOB_ID: &str = "^[0-9a-fA-F]{32}$";
const DIGEST: &str = "^[0-9a-fA-F]{64}$";
const PACKAGE_OR_NODE: &str = "^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$";
const VERSION: &str = "^[A-Za-z0-9][A-Za-z0-9._+-]{0,63}$";
const DEPLOYMENT_OR_SCHEDULE: &str = "^[A-Za-z0-9][A-Za-z0-9._-]{0,39}$";
const SECRET: &str = "^[A-Za-z0-9._-]{1,128}$";
const TEAM: &str = "^[a-z0-9][a-z0-9_-]{0,39}$";
const USER: &str = "^[A-Za-z0-9][A-Za-z0-9._@+#'-]{0,127}$";

/// The schemas that are ids.
const SCHEMAS: [(&str, &str); 2] = [("TriggerId", TRIGGER_ID), ("JobId", JOB_ID)];

/// The fields that are ids or names, each with its schema.
const FIELDS: [(&str, &str, &str); 11] = [
    ("RunRequest", "triggerId", TRIGGER_ID),
    ("RunRequest", "jobId", JOB_ID),
    ("Triggered", "request-id", TRIGGER_ID),
    ("ListedFile", "blake3", DIGEST),
    ("PackageStatus", "name", PACKAGE_OR_NODE),
    ("PackageStatus", "version", VERSION),
    ("NodeRow", "node", PACKAGE_OR_NODE),
    ("DeploymentRow", "name", DEPLOYMENT_OR_SCHEDULE),
    ("ScheduleRow", "name", DEPLOYMENT_OR_SCHEDULE),
    ("SecretRow", "name", SECRET),
    ("TeamRow", "name", TEAM),
];

/// Sets the patterns of the parameters of an operation on `route`.
pub(super) fn add_to_parameters(route: &str, operation: &mut Operation) {
    for parameter in operation.parameters.iter_mut().flatten() {
        if let RefOr::T(parameter) = parameter
            && let Some(pattern) = of_parameter(route, &parameter.name)
            && let Some(schema) = &mut parameter.schema
        {
            set(schema, pattern);
        }
    }
}

/// Sets the patterns of [`SCHEMAS`] and [`FIELDS`].
pub(super) fn add_to_schemas(components: &mut Components) {
    for (name, pattern) in SCHEMAS {
        if let Some(schema) = components.schemas.get_mut(name) {
            set(schema, pattern);
        }
    }
    for (name, field, pattern) in FIELDS {
        if let Some(schema) = components.schemas.get_mut(name).and_then(|schema| property(schema, field)) {
            set(schema, pattern);
        }
    }
}

fn of_parameter(route: &str, parameter: &str) -> Option<&'static str> {
    Some(match (route.split('/').nth(1)?, parameter) {
        (_, "triggerid" | "triggerId") => TRIGGER_ID,
        (_, "jobid") => JOB_ID,
        ("icp", "name") | ("icp" | "nodes", "node") => PACKAGE_OR_NODE,
        ("icp", "version") => VERSION,
        ("icp", "digest") => DIGEST,
        ("deployments" | "schedules", "name") => DEPLOYMENT_OR_SCHEDULE,
        ("secrets", "name") => SECRET,
        ("teams", "team") => TEAM,
        ("sso", "user") => USER,
        _ => return None,
    })
}

fn property<'a>(schema: &'a mut RefOr<Schema>, name: &str) -> Option<&'a mut RefOr<Schema>> {
    match schema {
        RefOr::T(Schema::Object(object)) => object.properties.get_mut(name),
        RefOr::T(Schema::AllOf(parts)) => parts.items.iter_mut().find_map(|part| property(part, name)),
        _ => None,
    }
}

fn set(schema: &mut RefOr<Schema>, pattern: &str) {
    if let RefOr::T(Schema::Object(object)) = schema {
        object.pattern = Some(pattern.to_owned());
    }
}
