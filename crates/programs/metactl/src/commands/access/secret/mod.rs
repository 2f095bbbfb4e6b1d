//! Implements `metactl secret`: puts, lists and deletes secrets, and rotates their key.

mod key;

use std::io::{self, IsTerminal as _, Read as _};

use clap::Subcommand;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, FAILED, Failure, OK},
    show,
};
use records::secrets::{MAX_VALUE_BYTES, check_name};
use rest_types::{Reencrypted, SecretRow};

const EXAMPLES: &str = "Examples:
  metactl secret put db-password                  prompts for the value
  metactl secret put keystore --allow etl < keystore.p12
  metactl run submit --secret-env DB_PASSWORD=db-password --secret-file keystore.p12=keystore job.jar
  metactl run submit -D 's3.secret-key=${secret:s3-key}' flink-job.jar

No command shows a value.";

/// Manage the secrets that runs refer to by name.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Secret {
    /// Create a secret or replace its value, which is read from stdin. Running attempts keep their values.
    Put {
        /// Name by which runs refer to the secret.
        name: String,
        /// Comma-separated users and team:NAME who may use it besides its owner; '' for none. Replaces the list. An admin's deployments and schedules need an entry too [default: unchanged]
        #[arg(long, value_name = "USER", value_delimiter = ',')]
        allow: Option<Vec<String>>,
        /// Catches a value on the command line, which clap's own error would print.
        #[arg(hide = true, num_args = 0..)]
        misplaced: Vec<String>,
    },
    /// List the secrets, without their values.
    List,
    /// Delete a secret. A job that refers to it waits before its next attempt.
    Delete {
        /// Name of the secret.
        name: String,
    },
    /// Encrypt every secret under the newest key. Every dispatcher must have that key.
    Reencrypt,
    #[command(subcommand)]
    Key(key::Key),
}

impl Secret {
    /// False for the commands that change a local key file.
    pub(crate) fn needs_cluster(&self) -> bool {
        !matches!(self, Self::Key(_))
    }

    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let client = globals.client();
        let with_check = |failure: Failure| failure.with_check_command("secret list");
        match self {
            Self::Put { name, allow, misplaced } => {
                if !misplaced.is_empty() || name.contains('=') {
                    return Err(Failure::usage(
                        "pass the value on stdin: other users can read a command line",
                    ));
                }
                check_name(&name)?;
                client.put_secret(&name, &read_value(&name)?, allow.as_deref()).await.map_err(with_check)?;
                show::done(globals, format!("stored secret {name}"))
            }
            Self::List => {
                let mut secrets = client.secrets().await?.secrets;
                secrets.retain(|secret| globals.lists(secret.team.as_deref()));
                let rows: Vec<_> = secrets.iter().map(cells).collect();
                show::rows(globals, &secrets, &["name", "owner", "allowed", "updated", "key"], &rows)
            }
            Self::Delete { name } => {
                check_name(&name)?;
                client.delete_secret(&name).await.map_err(with_check)?;
                show::done(globals, format!("deleted secret {name}"))
            }
            Self::Reencrypt => {
                let result = client.reencrypt_secrets().await.map_err(with_check)?;
                let Reencrypted { key_id, changed, failed, .. } = &result;
                show::result(globals, &result, format!("encrypted {changed} secret(s) under key {key_id}"))?;
                for name in failed {
                    eprintln!(
                        "failed to decrypt secret {}: restore its key, or put it again",
                        show::plain(name)
                    );
                }
                Ok(if failed.is_empty() { OK } else { FAILED })
            }
            Self::Key(key) => key.run(globals),
        }
    }
}

/// Reads the value from stdin, or prompts for it without echo if that is a terminal.
fn read_value(name: &str) -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    if io::stdin().is_terminal() {
        value = rpassword::prompt_password(format!("Value of {name}: "))?.into_bytes();
    } else {
        io::stdin().take(MAX_VALUE_BYTES as u64 + 1).read_to_end(&mut value)?;
    }
    match &value[..] {
        // `echo "$UNSET" |` gives a line break.
        b"" | b"\n" | b"\r\n" => Err(Failure::usage("the value is empty: pass it on stdin")),
        _ if value.len() > MAX_VALUE_BYTES => {
            Err(Failure::usage(format!("the value exceeds the limit of {MAX_VALUE_BYTES} bytes")))
        }
        _ => Ok(value),
    }
}

fn cells(secret: &SecretRow) -> Vec<String> {
    vec![
        secret.name.clone(),
        secret.owner().unwrap_or_default(),
        secret.allowed.join(","),
        show::time(secret.updated_at),
        secret.key_id.clone(),
    ]
}
