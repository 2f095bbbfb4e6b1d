"""The types that the client takes and returns. The OpenAPI document describes each field."""
