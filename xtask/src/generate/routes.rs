//! Generates the reference of REST routes and their JSON types from the OpenAPI document.

use serde_json::Value;

use super::{inline, table};

const HEAD: &str = "# REST routes

These are the dispatcher's own routes, from its [OpenAPI document](../openapi.json). [Runs](rest-runs.md) and
[packages](rest-packages.md) have examples, [Flink compatibility](flink-compat.md) lists Flink's routes, and
[error codes](error-codes.md) explains errors. Every path is also served under `/v1`.

";

/// Returns the page.
pub fn page(document: &Value) -> String {
    let mut page = format!("{HEAD}## Routes\n\n");
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            page += &format!("### {} {path}\n\n{}", method.to_uppercase(), route(operation));
        }
    }
    page += "## Types\n\n";
    for (name, schema) in entries(&document["components"]["schemas"]) {
        page += &format!("### {name}\n\n{}\n\n", inline(text(&schema["description"])));
        if schema["enum"].is_array() {
            page += &format!("One of {}.\n\n", type_of(schema));
        }
        page += &table(["field", "type", "description"], fields(schema));
    }
    page.trim_end().to_owned() + "\n"
}

fn route(operation: &Value) -> String {
    let about = format!("{} {}", text(&operation["summary"]), text(&operation["description"]));
    let mut section = format!("{}\n\n", inline(&about));
    let parameter = |it: &Value| {
        let name = format!("`{}`", text(&it["name"]));
        [name, text(&it["in"]).to_owned(), type_of(&it["schema"]), text(&it["description"]).to_owned()]
    };
    section +=
        &table(["parameter", "in", "type", "description"], items(&operation["parameters"]).map(parameter));
    let body = |(media, it): (&String, &Value)| format!("{} as `{media}`", type_of(&it["schema"]));
    let bodies: Vec<_> = entries(&operation["requestBody"]["content"]).map(body).collect();
    if !bodies.is_empty() {
        section += &format!("Request body: {}.\n\n", bodies.join(", or "));
    }
    let response = |(status, it): (&String, &Value)| {
        let body = entries(&it["content"]).next().map(|(_, content)| type_of(&content["schema"]));
        [status.clone(), body.unwrap_or_default(), text(&it["description"]).to_owned()]
    };
    section + &table(["status", "body", "description"], entries(&operation["responses"]).map(response))
}

/// Returns a row for each property, including those of flattened types.
fn fields(schema: &Value) -> Vec<[String; 3]> {
    if schema["$ref"].is_string() {
        return vec![["all fields of".to_owned(), type_of(schema), String::new()]];
    }
    let field = |(name, it): (&String, &Value)| {
        let description =
            std::iter::once(it).chain(items(&it["oneOf"])).find_map(|it| it["description"].as_str());
        [format!("`{name}`"), type_of(it), description.unwrap_or_default().to_owned()]
    };
    entries(&schema["properties"]).map(field).chain(items(&schema["allOf"]).flat_map(fields)).collect()
}

fn type_of(schema: &Value) -> String {
    let either = |types: Vec<String>| types.join(" or ");
    match &schema["type"] {
        _ if schema["$ref"].is_string() => {
            let name = text(&schema["$ref"]).rsplit('/').next().unwrap_or_default();
            format!("[{name}](#{})", name.to_lowercase())
        }
        _ if schema["enum"].is_array() => {
            either(items(&schema["enum"]).map(|it| format!("`{}`", text(it))).collect())
        }
        _ if schema["oneOf"].is_array() => either(items(&schema["oneOf"]).map(type_of).collect()),
        _ if schema["items"].is_object() => format!("array of {}", type_of(&schema["items"])),
        Value::String(name) => name.clone(),
        Value::Array(names) => either(names.iter().map(|name| text(name).to_owned()).collect()),
        _ => "any".to_owned(),
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    // Sorted here, because the map's own order depends on serde_json's features.
    let mut entries: Vec<_> = object.as_object().into_iter().flatten().collect();
    entries.sort_by_key(|(name, _)| *name);
    entries.into_iter()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}
