//! Implements `metactl put`: writes one key.

use std::io::Read as _;

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show,
    store::Store,
};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::status::{ErrorClass, classify};
use serde_json::json;

use crate::txn_text::lease_id;

const EXAMPLES: &str = "Examples:
  metactl put /app/color blue
  metactl put /app/color < file          the value is read from stdin
  metactl put /app/alive yes --lease 694d5765fc71500b";

/// Write a key.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Put {
    /// Key to write.
    key: String,
    /// Value to write [default: read from stdin]
    #[arg(allow_hyphen_values = true)]
    value: Option<String>,
    /// Id of the lease to attach the key to, in hexadecimal; 0 means no lease.
    #[arg(long, default_value = "0", value_parser = lease_id)]
    lease: i64,
    /// Print the previous key and value.
    #[arg(long)]
    prev_kv: bool,
    /// Keep the key's current value and change only its lease.
    #[arg(long)]
    ignore_value: bool,
    /// Keep the key's current lease.
    #[arg(long)]
    ignore_lease: bool,
}

impl Put {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let value = match self.value {
            Some(value) => value.into_bytes(),
            None if self.ignore_value => Vec::new(),
            None => read_stdin()?,
        };
        let request = pb::PutRequest {
            key: self.key.clone().into(),
            value: value.into(),
            lease: self.lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        };
        let check_command = format!("get {}", self.key);
        let mut retries = globals.endpoints.len().saturating_sub(1);
        let reply = loop {
            let store = Store::connect(globals).await?;
            match store.kv().put(request.clone()).await {
                // The replica stopped after the connection was made, and another one can take the write.
                Err(status) if retries > 0 && matches!(classify(&status), ErrorClass::NotSent(_)) => {
                    retries -= 1
                }
                result => {
                    break result.map_err(|status| store.failure(&status, &check_command))?.into_inner();
                }
            }
        };
        if globals.json() {
            let mut out = json!({ "header": show::header(reply.header.as_ref()) });
            if let Some(prev) = &reply.prev_kv {
                out["prev_kv"] = show::key_value(prev);
            }
            show::json_line(&out)?;
        } else {
            show::line("OK")?;
            if let Some(prev) = &reply.prev_kv {
                show::bytes_line(&prev.key)?;
                show::bytes_line(&prev.value)?;
            }
        }
        Ok(OK)
    }
}

fn read_stdin() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    std::io::stdin().lock().read_to_end(&mut value)?;
    Ok(value)
}
