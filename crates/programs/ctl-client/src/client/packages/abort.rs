//! Rolls back a create that failed or was interrupted, and waits until its name is free.

use std::time::Duration;

use records::{
    PackageId, Scope,
    keys::{ReqKey, encode_value},
};
use reqwest::Method;
use tokio::time::{sleep, timeout};

use super::path_of;
use crate::{
    client::Client,
    client::rest::Dispatchers,
    exit::{CONFLICT, NOT_FOUND},
};

/// How long to wait for a reservation that was in flight when the command was interrupted.
const RESERVATION_WAIT: Duration = Duration::from_secs(1);
/// How long to wait for the nodes to delete their copies.
const ROLLBACK_WAIT: Duration = Duration::from_secs(5);

/// Aborts the operation `op`, and returns a sentence about the result.
pub(crate) async fn abort(
    client: Client<'_>,
    dispatchers: &Dispatchers,
    package: &PackageId,
    op: &str,
) -> String {
    let path = format!("{}?mode=abort&op={}", path_of(package), encode_value(op));
    match dispatchers.simple(Method::DELETE, &path, client.timeout()).await.map(drop) {
        Err(failure) if failure.code == CONFLICT => return format!("{package} had already been created"),
        Err(failure) if failure.code != NOT_FOUND => {
            return format!(
                "failed to roll back {package}: {failure}; check with metactl icp status {package}"
            );
        }
        _ => {}
    }
    // The outer timeout also covers the first read.
    match timeout(ROLLBACK_WAIT, client.await_removal(package, op, ROLLBACK_WAIT)).await {
        Ok(Ok(true)) => format!("{package} was not created, and its upload was rolled back"),
        _ => format!("{package} was not created, and the nodes are still deleting its files"),
    }
}

/// Returns the operation that a request started, if its response has not arrived.
pub(crate) async fn operation_of(client: Client<'_>, request: &str) -> Option<String> {
    let key = ReqKey { request: request.to_owned() };
    let read = async || client.load(Scope::default().and_request(request)).await.ok()?.get(&key).ok()?;
    if let Some(found) = read().await {
        return Some(found.value.op);
    }
    sleep(RESERVATION_WAIT).await;
    Some(read().await?.value.op)
}
