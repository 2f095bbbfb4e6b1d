//! Serves a window of a job's output to `output.js`. Unlike the REST route, it reports errors as the console's polls do.

use axum::extract::Path;
use records::JobId;

use super::PageResult;
use crate::console::context::Context;
use crate::services;

/// The most bytes in one response, which is also the most that the page holds.
const WINDOW_BYTES: u64 = 64 << 10;

pub(in crate::console) async fn read(context: Context, Path(job): Path<String>) -> PageResult {
    let (job, parameter) = (job.parse::<JobId>()?, |name| context.params.text(name).unwrap_or_default());
    let (attempt, stream, offset) = (parameter("attempt"), parameter("stream"), parameter("offset").parse());
    services::output::read(&context.app, &job, &attempt, &stream, offset.unwrap_or(0), Some(WINDOW_BYTES))
        .await
}
