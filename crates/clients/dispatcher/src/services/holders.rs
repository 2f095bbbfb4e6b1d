//! Decides how many nodes must hold what a submission brings, and warns if fewer than two hold a package.

use axum::response::Response;
use records::packages::needed_copies;

use crate::error::ApiError;
use crate::services::warning::add_warning;
use crate::state::{AppState, with_deadline};

/// The number of copies below which a response has a warning.
const COPIES: usize = 2;

/// Returns the number of copies with which a JAR or a local file survives as many failed hosts as the store does.
pub(crate) async fn copies_for_submission(app: &AppState) -> Result<u32, ApiError> {
    let voters = match app.kv.inspect() {
        Some(store) => with_deadline(store.voters()).await?,
        None => 1,
    };
    Ok(needed_copies(voters))
}

/// Adds a `Warning` header (RFC 7234) if fewer than two nodes hold `what`.
pub(crate) fn warn_if_under_replicated(mut response: Response, what: &str, holders: &[String]) -> Response {
    if let Some(text) = replication_warning(what, holders) {
        add_warning(&mut response, &text);
    }
    response
}

fn replication_warning(what: &str, holders: &[String]) -> Option<String> {
    match holders {
        [] => Some(format!("no live node holds {what}")),
        [only] if COPIES > 1 => Some(format!(
            "only node {only} holds {what}: the package is lost if that node fails before another has a copy"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_holders_are_enough() {
        let two = ["a".to_owned(), "b".to_owned()];
        assert_eq!(replication_warning("x", &two), None);
        assert!(replication_warning("x", &two[..1]).unwrap().starts_with("only node a holds x"));
        assert!(replication_warning("x", &[]).unwrap().starts_with("no live node"));
    }
}
