//! Implements `metactl auth`: enables and disables store authentication.

use clap::Subcommand;
use ctl_client::{cli::Globals, exit::CommandResult, show, store::Store};
use etcd_api::pb::etcdserverpb as pb;
use serde_json::json;

const EXAMPLES: &str = "Examples:
  metactl user add root
  metactl user grant-role root root
  metactl auth enable
  metactl --user root:PASSWORD auth status

Configure store.user and store.password-file on dispatchers and nodes before you enable authentication.";

/// Enable or disable store authentication.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Auth {
    /// Require every client to authenticate. The user root must exist and have the role root.
    Enable,
    /// Allow every client full access without authentication.
    Disable,
    /// Show whether authentication is enabled.
    Status,
}

impl Auth {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let store = Store::connect(globals).await?;
        let enabled = match self {
            Self::Enable => {
                store.call("auth status", store.auth().auth_enable(pb::AuthEnableRequest {})).await?;
                true
            }
            Self::Disable => {
                store.call("auth status", store.auth().auth_disable(pb::AuthDisableRequest {})).await?;
                false
            }
            Self::Status => {
                store.call("auth status", store.auth().auth_status(pb::AuthStatusRequest {})).await?.enabled
            }
        };
        let text = format!("authentication is {}", if enabled { "on" } else { "off" });
        show::result(globals, &json!({ "enabled": enabled }), text)
    }
}
