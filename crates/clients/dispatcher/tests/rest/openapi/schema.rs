//! A minimal JSON Schema validator, for the features that the OpenAPI document uses.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

const TYPES: [&str; 7] = ["string", "integer", "number", "boolean", "object", "array", "null"];

/// Follows a `$ref`. Returns any other schema unchanged.
fn resolve<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    let Some(reference) = schema["$ref"].as_str() else { return schema };
    let pointer =
        reference.strip_prefix('#').unwrap_or_else(|| panic!("{reference} is not a local reference"));
    document.pointer(pointer).unwrap_or_else(|| panic!("{reference} does not resolve"))
}

fn types(schema: &Value) -> Vec<&str> {
    match &schema["type"] {
        Value::String(one) => vec![one.as_str()],
        Value::Array(several) => several.iter().map(|one| one.as_str().unwrap()).collect(),
        Value::Null => vec![],
        other => panic!("type {other}"),
    }
}

/// Returns the subschemas under `keyword`, which is `oneOf`, `anyOf` or `allOf`.
fn combined<'a>(schema: &'a Value, keyword: &str) -> Option<&'a Vec<Value>> {
    schema[keyword].as_array()
}

/// Asserts that a schema uses known types, that its references resolve, and that it requires only properties that it
/// defines.
pub(crate) fn check(document: &Value, at: &str, schema: &Value) {
    if schema["$ref"].is_string() {
        // The target is checked with the other components.
        resolve(document, schema);
        return;
    }
    assert!(types(schema).iter().all(|name| TYPES.contains(name)), "{at}: {schema}");
    assert!(schema["nullable"].is_null(), "{at}: nullable exists only in OpenAPI 3.0");
    for keyword in ["oneOf", "anyOf", "allOf"] {
        combined(schema, keyword).into_iter().flatten().for_each(|part| check(document, at, part));
    }
    let properties = schema["properties"].as_object();
    properties
        .into_iter()
        .flatten()
        .for_each(|(name, property)| check(document, &format!("{at}.{name}"), property));
    for name in schema["required"].as_array().into_iter().flatten() {
        let known = properties.is_some_and(|properties| properties.contains_key(name.as_str().unwrap()));
        assert!(known, "{at}: {name} is required but not defined");
    }
    if types(schema).contains(&"array") {
        check(document, &format!("{at}[]"), &schema["items"]);
    }
}

/// Returns an object schema's properties and the names of the required ones, including those from `allOf`.
pub(crate) fn members<'a>(
    document: &'a Value,
    schema: &'a Value,
) -> (BTreeMap<&'a str, &'a Value>, BTreeSet<&'a str>) {
    let schema = resolve(document, schema);
    let (mut known, mut required) = (BTreeMap::new(), BTreeSet::new());
    for part in combined(schema, "allOf").into_iter().flatten() {
        let (more, demanded) = members(document, part);
        known.extend(more);
        required.extend(demanded);
    }
    known.extend(
        schema["properties"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, property)| (name.as_str(), property)),
    );
    required.extend(schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str));
    (known, required)
}

fn has_type(value: &Value, type_name: &str) -> bool {
    match type_name {
        "string" => value.is_string(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "boolean" => value.is_boolean(),
        "object" => value.is_object(),
        "array" => value.is_array(),
        _ => value.is_null(),
    }
}

/// Checks that a value conforms to a schema. Unlike in JSON Schema, an undeclared property is an error.
pub(crate) fn conforms(document: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    let schema = resolve(document, schema);
    for keyword in ["oneOf", "anyOf"] {
        if let Some(parts) = combined(schema, keyword) {
            let tried: Vec<_> = parts.iter().map(|part| conforms(document, part, value)).collect();
            return if tried.iter().any(Result::is_ok) { Ok(()) } else { Err(format!("none of {tried:?}")) };
        }
    }
    let types = types(schema);
    if !types.is_empty() && !types.iter().any(|name| has_type(value, name)) {
        return Err(format!("{value} is not of type {types:?}"));
    }
    if let Some(words) = schema["enum"].as_array()
        && !words.contains(value)
    {
        return Err(format!("{value} is none of {words:?}"));
    }
    if let Some(items) = value.as_array() {
        let each =
            |(at, item)| conforms(document, &schema["items"], item).map_err(|why| format!("[{at}] {why}"));
        items.iter().enumerate().try_for_each(each)?;
    }
    let (known, required) = members(document, schema);
    let Some(object) = value.as_object() else { return Ok(()) };
    // A schema without properties describes a map with arbitrary keys.
    if known.is_empty() {
        return Ok(());
    }
    if let Some(name) = required.iter().find(|name| !object.contains_key(**name)) {
        return Err(format!("{name} is missing"));
    }
    object.iter().try_for_each(|(name, value)| {
        let property = known.get(name.as_str()).ok_or_else(|| format!("{name} is not described"))?;
        conforms(document, property, value).map_err(|why| format!(".{name} {why}"))
    })
}
