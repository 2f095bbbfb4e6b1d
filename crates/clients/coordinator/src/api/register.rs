//! Handles requests to register a package and to read the result of an inspection.

use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path as UrlPath, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use client_runtime::node_api::actor_from_query;
use client_runtime::node_api::error::{ApiError, bad_request, not_found};
use package_files::Finding;
use records::PackageId;
use records::packages::Targets;
use rest_types::{ErrorResponse, FileRow, Registered};
use serde::Deserialize;

use crate::limits::{CREATE_DEADLINE, CREATE_DEADLINE_MAX};
use crate::register::report::{FailureKind, Report, Row};
use crate::register::{Register, RegisterError, register_package};
use crate::state::PackageNode;

/// Maximum length of the `from` path.
const MAX_FROM_BYTES: usize = 4096;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RegisterQuery {
    nodes: Option<String>,
    from: Option<String>,
    expect: Option<String>,
    timeout_ms: Option<u64>,
    user: Option<String>,
    admin: Option<bool>,
    team: Option<String>,
}

impl RegisterQuery {
    fn register(self, package: PackageId) -> Result<Register, ApiError> {
        let targets = match self.nodes.as_deref() {
            None | Some("all") => Targets::Live,
            Some("majority") => {
                let text = "nodes=majority is not supported: every node of a registration must have the same \
                            files; name the nodes that do";
                return Err(bad_request(text));
            }
            Some(names) => Targets::Named(names.split(',').map(|name| name.trim().to_owned()).collect()),
        };
        let expect =
            self.expect.map(|text| text.parse().map_err(|reason| bad_request(format!("expect: {reason}"))));
        if let Some(from) = &self.from {
            check_from(from)?;
        }
        let timeout = self.timeout_ms.map_or(CREATE_DEADLINE, Duration::from_millis).min(CREATE_DEADLINE_MAX);
        Ok(Register { package, from: self.from, targets, expect: expect.transpose()?, timeout })
    }
}

fn check_from(from: &str) -> Result<(), ApiError> {
    let reason = if !Path::new(from).is_absolute() {
        "the path is not absolute"
    } else if Path::new(from).components().any(|part| matches!(part, Component::ParentDir)) {
        "the path contains `..`; name the directory directly"
    } else if from.len() > MAX_FROM_BYTES {
        "the path is longer than 4096 bytes"
    } else if from.chars().any(char::is_control) {
        "the path contains a control character"
    } else {
        return Ok(());
    };
    Err(bad_request(format!("from={from:?}: {reason}")))
}

pub(crate) async fn post(
    State(node): State<Arc<PackageNode>>,
    UrlPath((name, version)): UrlPath<(String, String)>,
    query: Result<Query<RegisterQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let package = PackageId::new(&name, &version)?;
    let Query(query) = query.map_err(|e| bad_request(e.body_text()))?;
    let actor = actor_from_query(query.user.as_deref(), query.admin).for_team(query.team.as_deref());
    let params = query.register(package)?;
    match register_package(node, params, actor).await {
        Ok(done) => Ok(Json(Registered::new(done.status, rows_of(&done.rows))).into_response()),
        Err(RegisterError::Create(error)) => Err(error.into()),
        Err(RegisterError::Files(report)) => Ok(report_response(&report)),
    }
}

fn rows_of(rows: &[Row]) -> Vec<FileRow> {
    rows.iter().map(|row| FileRow::new(&row.node, &row.file, &row.state, None)).collect()
}

fn report_response(report: &Report) -> Response {
    let (status, reason) = match report.blame {
        FailureKind::NothingThere => (StatusCode::NOT_FOUND, "CONTENT_MISSING"),
        FailureKind::NotAllowed => (StatusCode::BAD_REQUEST, "NOT_ALLOWED"),
        FailureKind::Unusable => (StatusCode::CONFLICT, "UNUSABLE"),
        FailureKind::NotEqual => (StatusCode::CONFLICT, "NOT_EQUAL"),
    };
    let body = ErrorResponse {
        rows: Some(rows_of(&report.rows)),
        rows_left_out: Some(report.left_out),
        ..ErrorResponse::new(reason, report.text.clone())
    };
    (status, Json(body)).into_response()
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct InspectionQuery {
    op: String,
}

pub(crate) async fn inspection(
    State(node): State<Arc<PackageNode>>,
    UrlPath((name, version)): UrlPath<(String, String)>,
    query: Result<Query<InspectionQuery>, QueryRejection>,
) -> Result<Json<Finding>, ApiError> {
    PackageId::new(&name, &version)?;
    let Query(query) = query.map_err(|e| bad_request(e.body_text()))?;
    let found = node.inspections.finding(&query.op);
    let missing = || not_found(format!("this node has no inspection result for operation {}", query.op));
    found.map(Json).ok_or_else(missing)
}
