//! Checks what generators of clients need from the document. `cargo xtask conformance openapi` runs real ones.

use records::{JobId, TriggerId, names};
use regex_lite::Regex;
use serde_json::Value;

use super::{document, operations, schema};

type Validator = fn(&str) -> bool;

const TRIGGER: Validator = |text| text.parse::<TriggerId>().is_ok();
const JOB: Validator = |text| text.parse::<JobId>().is_ok();
const DIGEST: Validator = |text| blake3::Hash::from_hex(text).is_ok();
const PACKAGE: Validator = |text| names::check_name(text).is_ok();
const VERSION: Validator = |text| names::check_version(text).is_ok();
const NODE: Validator = |text| names::check_node(text).is_ok();
const DEPLOYMENT: Validator = |text| records::deployments::check_name(text).is_ok();
const SCHEDULE: Validator = |text| records::schedules::check_name(text).is_ok();
const SECRET: Validator = |text| records::secrets::check_name(text).is_ok();
const TEAM: Validator = |text| records::tokens::check_team_name(text).is_ok();
const USER: Validator = |text| records::tokens::check_user_name(text).is_ok();

/// Compares a pattern with the server's rule on every length, and on every character at the start and at the end.
fn assert_agrees(at: &str, schema: &Value, is_valid: Validator) {
    let pattern = schema["pattern"].as_str().unwrap_or_else(|| panic!("{at} has no pattern"));
    let pattern = Regex::new(pattern).unwrap();
    // The longest valid name has 128 bytes. With one more character, `rest` is as long as a job id or a digest.
    let mut texts: Vec<_> = (0..=130).map(|length| "a".repeat(length)).collect();
    for rest in ["a".repeat(31), "a".repeat(63)] {
        texts.extend(('\0'..='ÿ').flat_map(|char| [format!("{char}{rest}"), format!("{rest}{char}")]));
    }
    for text in texts {
        assert_eq!(pattern.is_match(&text), is_valid(&text), "{at}: {text:?}");
    }
}

#[test]
fn path_parameter_patterns_match_the_servers_validation() {
    let document = document();
    for (path, method, operation) in operations(&document) {
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        for parameter in parameters.filter(|parameter| parameter["in"] == "path") {
            let name = parameter["name"].as_str().unwrap();
            let is_valid = match (path.split('/').nth(1).unwrap(), name) {
                (_, "triggerid") => TRIGGER,
                (_, "jobid") => JOB,
                (_, "digest") => DIGEST,
                (_, "version") => VERSION,
                (_, "node") => NODE,
                (_, "team") => TEAM,
                ("icp", "name") => PACKAGE,
                ("deployments", "name") => DEPLOYMENT,
                ("schedules", "name") => SCHEDULE,
                ("secrets", "name") => SECRET,
                ("sso", "user") => USER,
                // These are keywords, or one of several kinds of name.
                (_, "action" | "attempt" | "stream" | "member") | ("quotas", "user") => continue,
                _ => panic!("{method} {path}: give {name} a pattern"),
            };
            assert_agrees(&format!("{method} {path}: {name}"), &parameter["schema"], is_valid);
        }
    }
}

#[test]
fn schema_patterns_match_the_servers_validation() {
    let document = document();
    let schemas = &document["components"]["schemas"];
    assert_agrees("TriggerId", &schemas["TriggerId"], TRIGGER);
    assert_agrees("JobId", &schemas["JobId"], JOB);
    for (name, field, is_valid) in [
        ("RunRequest", "triggerId", TRIGGER),
        ("RunRequest", "jobId", JOB),
        ("Triggered", "request-id", TRIGGER),
        ("ListedFile", "blake3", DIGEST),
        ("PackageStatus", "name", PACKAGE),
        ("PackageStatus", "version", VERSION),
        ("NodeRow", "node", NODE),
        ("DeploymentRow", "name", DEPLOYMENT),
        ("ScheduleRow", "name", SCHEDULE),
        ("SecretRow", "name", SECRET),
        ("TeamRow", "name", TEAM),
    ] {
        let (fields, _) = schema::members(&document, &schemas[name]);
        assert_agrees(&format!("{name}.{field}"), fields[field], is_valid);
    }
}

/// Without `format: binary`, generators treat a file as a string or as a list of numbers.
#[test]
fn every_upload_and_download_is_binary() {
    let document = document();
    let mut files = 0;
    for (path, method, operation) in operations(&document) {
        let responses = operation["responses"].as_object().unwrap().values();
        let bodies = responses.chain([&operation["requestBody"]]);
        for (media_type, content) in bodies.filter_map(|body| body["content"].as_object()).flatten() {
            let file = match media_type.as_str() {
                "application/octet-stream" => &content["schema"],
                "multipart/form-data" => {
                    let (fields, _) = schema::members(&document, &content["schema"]);
                    fields.get("jarfile").copied().unwrap_or_else(|| &fields["file"]["items"])
                }
                _ => continue,
            };
            assert!(file["type"] == "string" && file["format"] == "binary", "{method} {path}: {file}");
            files += 1;
        }
    }
    assert!(files >= 10, "only {files} bodies were checked");
}

#[test]
fn the_license_has_an_identifier() {
    assert_eq!(document()["info"]["license"]["identifier"], "Apache-2.0");
}

#[test]
fn references_have_no_keyword_that_breaks_generated_code() {
    let document = document();
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        let (fields, _) = schema::members(&document, schema);
        for (field, schema) in fields {
            // With a `default` beside a `$ref`, OpenAPI Generator's Java and Go code does not compile.
            assert!(schema["$ref"].is_null() || schema["default"].is_null(), "{name}.{field}");
        }
        for alternative in schema["oneOf"].as_array().into_iter().flatten() {
            // With a `description` beside a `$ref` in a `oneOf`, its TypeScript code does not compile.
            assert!(alternative["$ref"].is_null() || alternative["description"].is_null(), "{name}");
        }
    }
}
