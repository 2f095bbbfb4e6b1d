//! Implements `metactl compact`: discards the key history below a revision.

use clap::Args;
use meta_api::{convert::range_request_to_wire, pb::etcdserverpb as pb};
use meta_types::RangeRequest;
use serde_json::json;

use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show,
    store::Store,
};

/// Discard the key history below a revision. Current values are kept, and disk space is reclaimed automatically.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  metactl compact          discard all history
  metactl compact 120000")]
pub struct Compact {
    /// Oldest revision that stays readable [default: the current revision]
    revision: Option<i64>,
}

impl Compact {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let store = Store::connect(globals).await?;
        let revision = match self.revision {
            Some(revision) => revision,
            None => newest(&store).await?,
        };
        let request = pb::CompactionRequest { revision, physical: false };
        let reply = store.kv().compact(request).await;
        let reply = reply.map_err(|status| store.failure(&status, "endpoint hashkv"))?.into_inner();
        if globals.json() {
            show::json_line(&json!({ "header": show::header(reply.header.as_ref()) }))?;
        } else {
            show::line(format_args!("compacted revision {revision}"))?;
        }
        Ok(OK)
    }
}

async fn newest(store: &Store) -> Result<i64, Failure> {
    let any = range_request_to_wire(RangeRequest { limit: 1, ..RangeRequest::get("any") });
    let reply = store.kv().range(any).await.map_err(|status| store.failure(&status, ""))?;
    Ok(reply.into_inner().header.unwrap_or_default().revision)
}
