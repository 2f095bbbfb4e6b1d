"""Checks requests against docs/openapi.json."""

import json
import re

import jsonschema

from .cluster import ROOT

DOCUMENT = json.loads((ROOT / "docs/openapi.json").read_text(encoding="utf-8"))
SCHEMAS = DOCUMENT["components"]["schemas"]
OPERATIONS = {
    (method.upper(), route): operation for route, item in DOCUMENT["paths"].items() for method, operation in item.items()
}
# The document leaves out most of Flink's API.
FLINK_ROUTES = {("DELETE", "/jars/{jarid}")}


def resolved(schema):
    """Follows references, merges `allOf`, and removes null from the alternatives."""
    if "$ref" in schema:
        return resolved(SCHEMAS[schema["$ref"].rpartition("/")[2]])
    parts = [resolved(part) for part in schema.get("allOf", schema.get("oneOf", ())) if part.get("type") != "null"]
    if len(parts) == 1:
        return parts[0]
    if parts:
        properties = {name: value for part in parts for name, value in part.get("properties", {}).items()}
        required = [name for part in parts for name in part.get("required", ())] if "allOf" in schema else []
        return {"type": "object", "properties": properties, "required": required}
    if isinstance(schema.get("type"), list):
        return schema | {"type": next(kind for kind in schema["type"] if kind != "null")}
    return schema


def check_body(body, schema):
    jsonschema.validate(body, schema | {"components": DOCUMENT["components"]})
    _check_names(body, schema)


def check_request(method, route, query, body):
    """Fails unless the document has the route and each parameter, and the body meets its schema."""
    if (method, route) in FLINK_ROUTES:
        return
    operation = OPERATIONS[method, route]
    parameters = {each["name"]: each for each in operation.get("parameters", ()) if each["in"] == "query"}
    assert {name for name, each in parameters.items() if each.get("required")} <= query.keys()
    for name, values in query.items():
        pattern = {"integer": r"-?\d+", "boolean": "true|false"}.get(resolved(parameters[name]["schema"])["type"], ".*")
        for value in values if isinstance(values, list) else [values]:
            assert re.fullmatch(pattern, str(value).lower(), re.DOTALL), f"{route}: {name}={value}"
    if isinstance(body, dict):
        check_body(json.loads(json.dumps(body)), operation["requestBody"]["content"]["application/json"]["schema"])


def _check_names(value, schema):
    """The schemas allow unknown fields, which the server rejects."""
    schema = resolved(schema)
    if isinstance(value, dict) and "properties" in schema:
        for name, item in value.items():
            assert name in schema["properties"], f"the document has no field {name}"
            _check_names(item, schema["properties"][name])
    elif isinstance(value, list):
        for item in value:
            _check_names(item, schema["items"])
