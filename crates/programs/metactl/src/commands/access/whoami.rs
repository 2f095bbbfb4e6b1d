//! Implements `metactl whoami`: shows the user and the role that the cluster sees in this client's credentials.

use std::time::UNIX_EPOCH;

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, OK},
    show,
};
use serde_json::json;

const EXAMPLES: &str = "Example:
  metactl --context alice.toml whoami

A dispatcher verifies the credential, and the command exits 1 if it is invalid. If a cluster has no dispatcher, the
store verifies it.";

/// Show the user, the role, the teams and the expiry of your credential.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct WhoAmI {}

impl WhoAmI {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let (server, mut caller) = globals.client().whoami().await?;
        if caller.credential.as_deref() == Some("certificate") {
            let since_epoch =
                globals.tls.identity().and_then(|own| own.not_after.duration_since(UNIX_EPOCH).ok());
            caller.expires_at = since_epoch.map(|it| it.as_millis() as u64);
        }
        let expires = caller.expires_at.map(show::time);
        let store_user = globals.user.as_ref().map(|login| login.user.clone());
        if globals.json() {
            show::json_line(&json!({
                "user": caller.user, "role": caller.role, "credential": caller.credential, "expiresAt": expires,
                "teams": caller.teams, "storeUser": store_user, "server": server,
            }))?;
            return Ok(OK);
        }
        let anonymous = || "anonymous (the server requires no credential)".to_owned();
        let teams: Vec<_> = caller.teams.iter().map(|(team, role)| format!("{team} ({role})")).collect();
        for (name, value) in [
            ("user", Some(caller.user.unwrap_or_else(anonymous))),
            ("role", caller.role),
            ("teams", Some(teams.join(", ")).filter(|teams| !teams.is_empty())),
            ("expires", caller.credential.as_ref().map(|_| expires.unwrap_or_else(|| "never".to_owned()))),
            ("credential", caller.credential),
            ("store user", store_user),
            ("server", Some(server)),
        ] {
            value.map_or(Ok(()), |value| show::line(format_args!("{name}: {}", show::one_line(&value))))?;
        }
        Ok(OK)
    }
}
