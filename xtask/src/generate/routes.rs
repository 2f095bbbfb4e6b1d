//! Generates the manual's Markdown table of the dispatcher's REST routes from the OpenAPI document.

use serde_json::Value;

use super::table;

const INTRO: &str = "# REST routes

These are the dispatcher's own routes, and Flink's for uploading a JAR and cancelling a job.
The [OpenAPI document](../openapi.json), which every dispatcher serves at
`/openapi.json`, has their parameters, bodies and responses. [REST API](rest.md) has examples, and
[Flink compatibility](flink-compat.md) lists all of Flink's routes. Every path is also served under `/v1`.

A secured cluster requires at least the listed [role](rest.md#roles). `owner` means an admin, the submitter who
created the object, or a submitter of the [team](../operate/teams.md) that owns it. For the members of a team, it means an admin of that team.

";

pub(crate) fn page(document: &Value) -> String {
    let rows = entries(&document["paths"]).flat_map(|(path, methods)| {
        entries(methods).map(move |(method, operation)| {
            let text = |field: &str| operation[field].as_str().unwrap_or_default().to_owned();
            [format!("`{} {path}`", method.to_uppercase()), text("x-required-role"), text("summary")]
        })
    });
    format!("{INTRO}{}\n", table(["route", "role", "summary"], rows).trim_end())
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    // Sorted here, because the map's own order depends on serde_json's features.
    let mut entries: Vec<_> = object.as_object().into_iter().flatten().collect();
    entries.sort_by_key(|(name, _)| *name);
    entries.into_iter()
}
