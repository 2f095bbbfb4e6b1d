//! The idempotency key of a change to a deployment, a schedule, a job or a package.

use clap::Args;
use serde::Serialize;

/// The flag `--request-id`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RequestId {
    /// Idempotency key: the same command with the same key takes effect only once [default: random]
    #[arg(long, value_name = "ID", value_parser = parse)]
    request_id: Option<String>,
    #[arg(skip = format!("{:032x}", rand::random::<u128>()))]
    random: String,
}

fn parse(id: &str) -> Result<String, &'static str> {
    let is_valid =
        id.len() <= 48 && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_valid { Ok(id.to_owned()) } else { Err("use at most 48 letters, digits, '.', '_' and '-'") }
}

impl RequestId {
    /// Returns the id of a request. A dispatcher compares only ids, so this one ends in a digest of the `change`. A script
    /// can therefore give all its commands the same key.
    pub(crate) fn of(&self, change: &impl Serialize) -> String {
        let digest = blake3::hash(ctl_client::show::json(change).to_string().as_bytes()).to_hex();
        format!("{}.{}", self.request_id.as_ref().unwrap_or(&self.random), &digest[..12])
    }

    /// Adds the id of `action` to its query.
    pub(crate) fn add_to(&self, mut query: Query, action: &impl Serialize) -> Query {
        query.push(("request-id", Some(self.of(&(action, &query)))));
        query
    }
}

type Query = Vec<(&'static str, Option<String>)>;
