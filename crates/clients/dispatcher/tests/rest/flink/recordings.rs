//! Loads the requests and responses recorded from real Flink clusters. crates/domain/flink-api/testdata has one file for each
//! exchange.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::Value;

/// The versions that were recorded.
pub(crate) const VERSIONS: [&str; 2] = ["1.20.5", "2.3.0"];

/// One recorded exchange.
pub(crate) struct Case {
    pub file: String,
    pub name: String,
    pub method: String,
    pub path: String,
    pub content_type: Option<String>,
    pub body: Option<String>,
    /// Describes a body that was not recorded, such as a multipart form.
    pub note: Option<String>,
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    pub response: Value,
}

/// Returns the path of a file in the directory of the recordings.
pub(crate) fn testdata(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../domain/flink-api/testdata").join(path)
}

/// Returns all cases of a version in recording order. Checks them against the index, so that a missing file is noticed.
pub(crate) fn cases(version: &str) -> Vec<Case> {
    let directory = testdata(version);
    let index = std::fs::read_to_string(directory.join("INDEX.tsv")).unwrap();
    let named: Vec<&str> = index.lines().filter_map(|line| line.split('\t').next()).collect();
    let mut files: Vec<String> = std::fs::read_dir(&directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.ends_with(".json"))
        .collect();
    files.sort();
    assert_eq!(files, named, "{version}: the index must list exactly the files");
    files.iter().map(|name| read(&directory.join(name))).collect()
}

fn read(file: &std::path::Path) -> Case {
    let recorded: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let (request, response) = (&recorded["request"], &recorded["response"]);
    let headers = response["headers"].as_array().unwrap().iter();
    Case {
        file: file.file_name().unwrap().to_string_lossy().into_owned(),
        name: text(&recorded["case"]).unwrap(),
        method: text(&request["method"]).unwrap(),
        path: text(&request["path"]).unwrap(),
        content_type: text(&request["headers"]["Content-Type"]),
        body: text(&request["body"]),
        note: text(&request["body_note"]),
        status: response["status"].as_u64().unwrap() as u16,
        headers: headers.map(|pair| (text(&pair[0]).unwrap(), text(&pair[1]).unwrap())).collect(),
        response: response["json"].clone(),
    }
}

/// Returns the method and path of each REST handler in either version, in Flink's notation.
pub(crate) fn endpoints() -> Vec<(String, String)> {
    let mut all: Vec<_> = VERSIONS
        .iter()
        .flat_map(|version| {
            let table = std::fs::read_to_string(testdata(&format!("{version}.endpoints.tsv"))).unwrap();
            let rows = table.lines().filter_map(|line| {
                let mut columns = line.split('\t');
                let path = columns.next()?.to_owned();
                Some((columns.next()?.to_owned(), path))
            });
            rows.collect::<Vec<_>>()
        })
        .collect();
    all.sort();
    all.dedup();
    all
}
