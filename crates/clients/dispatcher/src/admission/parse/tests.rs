//! Tests of the run request: one meaning for query and body, leniency on Flink's route, rejections on ours.

use std::collections::BTreeMap;

use flink_api::RestError;
use flink_api::query::pairs;
use flink_api::spelling::nearest;
use records::record::{RestoreMode, RunOptions, StatedRequest};
use records::testing::option_example;
use serde_json::{Value, json};
use utoipa::PartialSchema as _;

use super::fields::{ALIASES, BODY_FIELDS, Fields, Route, known_names};
use super::{body, query};

fn body(route: Route, text: &str) -> Result<Fields, RestError> {
    body::read(route, text.as_bytes())
}

fn query(route: Route, text: &str) -> Result<Fields, RestError> {
    query::read(route, pairs(Some(text)).unwrap())
}

fn stating(stated: StatedRequest) -> Fields {
    Fields { stated, ..Fields::default() }
}

#[test]
fn query_and_body_forms_of_one_request_are_one() {
    let from_query = query(
        Route::RunAsync,
        "entry-class=a.Main&programArg=x,y%20z&parallelism=2&savepointPath=s3%3A%2F%2Fb%2F1&restoreMode=CLAIM\
         &allowNonRestoredState=true&triggerId=T1&jarId=J&jobId=1B84C0C49187CE28DDA32398092F14B3",
    )
    .unwrap();
    let from_body = body(
        Route::RunAsync,
        r#"{"entryClass":"a.Main","programArgsList":["x","y z"],"parallelism":"2","savepointPath":"s3://b/1",
            "claimMode":"CLAIM","allowNonRestoredState":true,"triggerId":"T1","jarId":"J",
            "jobId":"1b84c0c49187ce28dda32398092f14b3"}"#,
    )
    .unwrap();
    assert_eq!(from_query, from_body);
    let line = body(Route::RunAsync, r#"{"programArgs":"x \"y z\""}"#).unwrap();
    assert_eq!(line.stated.program_args, from_body.stated.program_args);
}

#[test]
fn the_body_wins_and_trigger_ids_must_agree() {
    let merged = query(Route::RunAsync, "parallelism=2&entryClass=A&triggerId=T")
        .unwrap()
        .overridden_by(body(Route::RunAsync, r#"{"parallelism":3,"triggerId":null}"#).unwrap())
        .unwrap();
    assert_eq!(merged.parallelism, Some(3));
    assert_eq!(merged.stated.entry_class.as_deref(), Some("A"));
    assert_eq!(merged.trigger_id.as_deref(), Some("T"));
    let one = query(Route::RunAsync, "triggerId=T").unwrap();
    let other = body(Route::RunAsync, r#"{"triggerId":"U"}"#).unwrap();
    assert_eq!(one.overridden_by(other).unwrap_err().status(), 400);
}

#[test]
fn flinks_route_ignores_what_it_does_not_know() {
    let request = body(Route::JarsRun, r#"{"triggerId":"x","nonsense":1,"parallelism":2.5}"#).unwrap();
    assert_eq!(request, Fields { parallelism: Some(2), ..Fields::default() });
    let request = query(Route::JarsRun, "jobId=nothex&allowNonRestoredState=abc&nonsense=1").unwrap();
    assert_eq!(request.stated.job_id, None);
    assert_eq!(request.stated.allow_non_restored_state, Some(false));
    for empty in ["", " \n", "{}"] {
        assert_eq!(body(Route::JarsRun, empty).unwrap(), Fields::default());
    }
}

#[test]
fn our_route_names_the_unknown_field_and_the_nearest_known_one() {
    let rejection = body(Route::RunAsync, r#"{"paralelism":2}"#).unwrap_err();
    assert_eq!(rejection.status(), 400);
    assert_eq!(rejection.errors(), [r#"unknown field "paralelism"; did you mean "parallelism"?"#]);
    let rejection = query(Route::RunAsync, "triggerid=T").unwrap_err();
    assert_eq!(rejection.errors(), [r#"unknown query parameter "triggerid"; did you mean "triggerId"?"#]);
    for (given, wanted) in
        [("jar-id", "jarId"), ("entry_class", "entryClass"), ("restoremode", "restoreMode")]
    {
        assert_eq!(nearest(given, &known_names()), wanted);
    }
}

#[test]
fn rejections_have_flinks_words_on_flinks_route_and_clear_ones_on_ours() {
    for bad in
        ["{\"parallelism\": ", "[]", "\"x\"", r#"{"programArgsList":"12"}"#, r#"{"restoreMode":"FOO"}"#]
    {
        let rejection = body(Route::JarsRun, bad).unwrap_err();
        assert_eq!(rejection.status(), 400);
        assert!(rejection.errors()[0].ends_with("expected format JarRunRequestBody."), "{bad}: {rejection}");
        assert!(!body(Route::RunAsync, bad).unwrap_err().errors()[0].contains("JarRunRequestBody"), "{bad}");
    }
    let rejection = body(Route::RunAsync, r#"{"parallelism":"abc"}"#).unwrap_err();
    assert_eq!(rejection.errors(), [r#"parallelism: expected a whole number, found "abc""#]);
    let both = body(Route::JarsRun, r#"{"programArgs":"a","programArgsList":["a"]}"#).unwrap_err();
    assert!(both.errors()[0].contains("Confusing request"));
}

#[test]
fn parallelism_is_positive_or_the_default() {
    for route in [Route::JarsRun, Route::RunAsync] {
        let default = Fields { parallelism: Some(-1), ..Fields::default() };
        assert_eq!(default.checked(route).unwrap().stated.parallelism, None);
        let stated = Fields { parallelism: Some(2), ..Fields::default() };
        assert_eq!(stated.checked(route).unwrap().stated.parallelism, Some(2));
        for bad in [0, -2] {
            let request = Fields { parallelism: Some(bad), ..Fields::default() };
            assert_eq!(request.checked(route).unwrap_err().status(), 400);
        }
    }
}

/// Each field, in the body and in the query, under each of its names.
#[test]
fn every_field_may_stand_in_the_query_and_in_the_body_under_each_of_its_names() {
    let text = |text: &str| Some(text.to_owned());
    let list = || Some(vec!["x".to_owned(), "y".to_owned()]);
    let default = StatedRequest::default;
    let cases = [
        ("entryClass", "A", r#""A""#, stating(StatedRequest { entry_class: text("A"), ..default() })),
        ("entry-class", "A", r#""A""#, stating(StatedRequest { entry_class: text("A"), ..default() })),
        ("programArgs", "x y", r#""x y""#, stating(StatedRequest { program_args: list(), ..default() })),
        ("program-args", "x y", r#""x y""#, stating(StatedRequest { program_args: list(), ..default() })),
        ("programArg", "x,y", r#""x,y""#, stating(StatedRequest { program_args: list(), ..default() })),
        (
            "programArgsList",
            "x,y",
            r#"["x","y"]"#,
            stating(StatedRequest { program_args: list(), ..default() }),
        ),
        (
            "programArgsList",
            r#"["x","y"]"#,
            r#"["x","y"]"#,
            stating(StatedRequest { program_args: list(), ..default() }),
        ),
        ("parallelism", "2", "2", Fields { parallelism: Some(2), ..Fields::default() }),
        (
            "jobId",
            &"a".repeat(32),
            r#""aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa""#,
            stating(StatedRequest { job_id: "a".repeat(32).parse().ok(), ..default() }),
        ),
        (
            "allowNonRestoredState",
            "true",
            "true",
            stating(StatedRequest { allow_non_restored_state: Some(true), ..default() }),
        ),
        ("savepointPath", "s", r#""s""#, stating(StatedRequest { savepoint_path: text("s"), ..default() })),
        (
            "restoreMode",
            "CLAIM",
            r#""CLAIM""#,
            stating(StatedRequest { restore_mode: Some(RestoreMode::Claim), ..default() }),
        ),
        (
            "claimMode",
            "CLAIM",
            r#""CLAIM""#,
            stating(StatedRequest { restore_mode: Some(RestoreMode::Claim), ..default() }),
        ),
        (
            "flinkConfiguration",
            r#"{"k":"v"}"#,
            r#"{"k":"v"}"#,
            stating(StatedRequest {
                flink_configuration: Some(BTreeMap::from([("k".to_owned(), "v".to_owned())])),
                ..default()
            }),
        ),
        ("triggerId", "T", r#""T""#, Fields { trigger_id: text("T"), ..Fields::default() }),
        ("jarId", "J", r#""J""#, stating(StatedRequest { jar_id: text("J"), ..default() })),
        ("packages", "x,y", r#"["x","y"]"#, stating(StatedRequest { packages: list(), ..default() })),
        (
            "classPaths",
            r#"["x","y"]"#,
            r#"["x","y"]"#,
            stating(StatedRequest { packages: list(), ..default() }),
        ),
    ];
    for (name, in_query, in_body, wanted) in &cases {
        let pairs = [((*name).to_owned(), (*in_query).to_owned())];
        let read = query::read(Route::RunAsync, pairs.into());
        assert_eq!(read.as_ref(), Ok(wanted), "{name} in the query");
        let read = body(Route::RunAsync, &format!("{{\"{name}\":{in_body}}}"));
        assert_eq!(read.as_ref(), Ok(wanted), "{name} in the body");
    }
    for name in BODY_FIELDS.iter().chain(ALIASES) {
        assert!(cases.iter().any(|(of, ..)| of == name), "{name} is not tried");
    }
}

#[test]
fn two_names_of_one_field_must_agree() {
    for (one, other) in [
        ("entryClass=A", "entry-class=B"),
        ("programArgs=a b", "programArg=a,c"),
        ("programArgsList=a", "program-args=b"),
        ("packages=a", "classPaths=b"),
        ("claimMode=CLAIM", "restoreMode=LEGACY"),
    ] {
        let pairs: Vec<_> = [one, other].iter().map(|pair| pair.split_once('=').unwrap()).collect();
        let rejection = query(Route::RunAsync, &format!("{one}&{other}")).unwrap_err();
        let names = pairs.iter().all(|(name, _)| rejection.errors()[0].contains(name));
        assert!(names && rejection.errors()[0].contains("differ"), "{rejection}");
        // Flink's route takes one of them, as it always did.
        query(Route::JarsRun, &format!("{one}&{other}")).unwrap();
    }
    let same = query(Route::RunAsync, "programArgs=a b&programArg=a,b").unwrap();
    assert_eq!(same.stated.program_args, Some(vec!["a".into(), "b".into()]));
    let rejection = body(Route::RunAsync, r#"{"programArgs":"a","program-args":"b"}"#).unwrap_err();
    assert!(rejection.errors()[0].contains("differ"), "{rejection}");
    for bad in ["flinkConfiguration=x", "flinkConfiguration=[]", "programArgsList=[1", "packages=[{}]"] {
        let rejection = query(Route::RunAsync, bad).unwrap_err();
        assert!(rejection.errors()[0].starts_with(bad.split('=').next().unwrap()), "{rejection}");
    }
}

/// What states nothing is no difference between two requests.
#[test]
fn an_empty_value_is_an_absent_one() {
    let rejected = ["savepointPath", "triggerId"];
    for name in BODY_FIELDS.iter().chain(ALIASES).filter(|name| !rejected.contains(name)) {
        let empty = match *name {
            "programArgsList" | "packages" | "classPaths" => "[]",
            "flinkConfiguration" => "{}",
            _ => "\"\"",
        };
        for value in [empty, "null"] {
            let read = body(Route::RunAsync, &format!("{{\"{name}\":{value}}}"));
            assert_eq!(read, Ok(Fields::default()), "{name}: {value}");
        }
        for value in ["", empty.trim_matches('"')] {
            let pairs = [((*name).to_owned(), value.to_owned())];
            let read = query::read(Route::RunAsync, pairs.into());
            assert_eq!(read, Ok(Fields::default()), "{name}={value}");
        }
    }
    for name in ["programArgs", "program-args"] {
        let blank = body(Route::RunAsync, &format!("{{\"{name}\":\"  \"}}"));
        assert_eq!(blank, Ok(Fields::default()), "{name}");
        assert_eq!(query(Route::RunAsync, &format!("{name}=+")), Ok(Fields::default()), "{name}");
    }
    let both = body(Route::JarsRun, r#"{"programArgs":"a","programArgsList":[]}"#).unwrap();
    assert_eq!(both.stated.program_args, Some(vec!["a".to_owned()]), "as in Flink");
}

#[test]
fn a_wrong_parameter_is_rejected_in_the_words_of_its_route() {
    for (given, says) in [
        ("parallelism=abc", r#"parallelism: expected a whole number, found "abc""#),
        ("allowNonRestoredState=x", r#"allowNonRestoredState: expected true or false, found "x""#),
    ] {
        assert_eq!(query(Route::RunAsync, given).unwrap_err().errors(), [says]);
    }
    let flinks = query(Route::JarsRun, "parallelism=abc").unwrap_err();
    assert!(flinks.errors()[0].starts_with(flink_api::error::REST_HANDLER_EXCEPTION), "{flinks}");
}

/// One module parses a run request and another crate describes it, so the two could diverge.
#[test]
fn the_parser_accepts_the_fields_of_the_schema() {
    let schema = json!(rest_types::RunRequest::schema());
    let own = schema["allOf"].as_array().unwrap().iter().find_map(|part| part["properties"].as_object());
    assert_eq!(Vec::from_iter(own.unwrap().keys()), Vec::from_iter(BODY_FIELDS.iter().copied()));
    let options = json!(RunOptions::schema());
    let defined = Vec::from_iter(RunOptions::definitions().iter().map(|option| &option.name));
    assert_eq!(Vec::from_iter(options["properties"].as_object().unwrap().keys()), defined);
    let request = json!({
        "triggerId": "T1", "jarId": "x.jar", "entryClass": "Main", "programArgsList": ["a"], "parallelism": 1,
        "jobId": "a".repeat(32), "packages": ["lib:1.0.0"], "savepointPath": "file:///s", "claimMode": "CLAIM",
        "allowNonRestoredState": true, "flinkConfiguration": { "k": "v" },
    });
    let read = body(Route::RunAsync, &request.to_string()).unwrap().stated;
    assert!(read.packages.is_some() && read.flink_configuration.is_some());
}

/// The test lists no option, so it also covers a new one.
#[test]
fn every_option_is_read_from_the_query_and_the_body_and_merged() {
    for option in RunOptions::definitions() {
        let (name, (value, wanted)) = (&option.name, option_example(option));
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        for route in [Route::RunAsync, Route::JarsRun] {
            let in_query = query::read(route, vec![(name.clone(), text.clone())]).unwrap();
            let in_body = body(route, &json!({ name: value }).to_string()).unwrap();
            assert_eq!(
                in_query.overridden_by(Fields::default()).unwrap().options,
                wanted,
                "{name} in the query"
            );
            assert_eq!(
                Fields::default().overridden_by(in_body).unwrap().options,
                wanted,
                "{name} in the body"
            );
            assert_eq!(body(route, &json!({ name: null }).to_string()), Ok(Fields::default()), "{name}");
            assert_eq!(query(route, &format!("{name}=")), Ok(Fields::default()), "{name}");
        }
    }
}

#[test]
fn an_option_in_the_body_replaces_a_value_or_a_list_and_extends_a_map() {
    let in_query =
        query(Route::RunAsync, r#"priority=101&cpus=2&files=a,b&label=k=1&label=l=1&require={"m":"1"}"#);
    let in_body =
        body(Route::RunAsync, r#"{"priority":7,"files":["c"],"labels":{"l":2.10},"mode":"Session"}"#);
    let merged = in_query.unwrap().overridden_by(in_body.unwrap()).unwrap();
    let wanted = json!({
        "priority": 7, "cpus": 2.0, "files": ["c"], "labels": { "k": "1", "l": "2.10" }, "require": { "m": "1" },
        "mode": "session",
    });
    assert_eq!(Value::Object(merged.options.stated()), wanted);
}

#[test]
fn the_error_of_an_option_names_it() {
    for (given, says) in [
        (r#"{"memory":"x"}"#, r#"memory: expected a size such as 512MiB or 2GiB, found "x""#),
        (r#"{"cpus":[]}"#, "cpus: expected a string, found []"),
        (r#"{"timeLimit":"x"}"#, "timeLimit: expected a number and a unit"),
        (r#"{"priority":1.5}"#, "priority: expected a whole number from 1 to 100"),
        (r#"{"priority":0}"#, "priority: expected 1 to 100, found 0"),
        (r#"{"standby":-1}"#, "standby: expected a whole number"),
        (r#"{"mode":"x"}"#, "mode: expected session or application"),
        (r#"{"flinkVersion":1.20}"#, r#"flinkVersion: expected text such as "1.20", found a number"#),
        (r#"{"files":{}}"#, "files: expected a list of strings, found {}"),
        (r#"{"secretEnv":"x"}"#, r#"secretEnv: expected an object of strings, found "x""#),
        (r#"{"timelimit":"1h"}"#, r#"unknown field "timelimit"; did you mean "timeLimit"?"#),
    ] {
        let rejection = body(Route::RunAsync, given).unwrap_err();
        assert!(rejection.errors()[0].starts_with(says), "{rejection}");
    }
}
