//! Implements `metactl auth`: enables and disables store authentication.

use clap::Subcommand;
use meta_api::pb::etcdserverpb as pb;
use serde_json::json;

use crate::{
    cli::Globals,
    exit::{CommandResult, OK},
    show,
    store::Store,
};

const EXAMPLES: &str = "Examples:
  metactl user add root
  metactl user grant-role root root
  metactl auth enable
  metactl --user root:PASSWORD auth status

Configure store.user and store.password-file on dispatchers and nodes before you enable authentication.";

/// Enable or disable store authentication.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Auth {
    /// Require every client to authenticate. The user root must exist and have the role root.
    Enable,
    /// Allow every client full access without authentication.
    Disable,
    /// Show whether authentication is enabled.
    Status,
}

impl Auth {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let store = Store::connect(globals).await?;
        let failure = |status: tonic::Status| store.failure(&status, "auth status");
        let enabled = match self {
            Self::Enable => {
                store.auth().auth_enable(pb::AuthEnableRequest {}).await.map_err(failure)?;
                true
            }
            Self::Disable => {
                store.auth().auth_disable(pb::AuthDisableRequest {}).await.map_err(failure)?;
                false
            }
            Self::Status => {
                let status = store.auth().auth_status(pb::AuthStatusRequest {}).await;
                status.map_err(failure)?.into_inner().enabled
            }
        };
        if globals.json() {
            show::json_line(&json!({ "enabled": enabled }))?;
        } else {
            show::line(format_args!("authentication is {}", if enabled { "on" } else { "off" }))?;
        }
        Ok(OK)
    }
}
