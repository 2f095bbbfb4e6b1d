//! Implements `metactl token`: creates, lists and revokes the bearer tokens of the REST API.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use ctl_client::{
    address::{dispatcher_url, is_loopback},
    cli::{Globals, duration, path},
    client::TokenSummary,
    context::portable::PortableContext,
    exit::{CommandResult, Failure, OK},
    show,
};
use records::record::UserRole;
use records::tokens::{self, NewToken, Secret};
use serde_json::json;

const EXAMPLES: &str = "Examples:
  metactl token create alice --role submitter --ttl 90d > alice.token
  metactl token create bob --role submitter --write-context bob.toml
  metactl token list
  metactl token revoke alice

To rotate a token without an outage:
  metactl token create ci --role submitter --add
  metactl token revoke ci --id OLD_ID

NAME is the user. Secrets, runs, packages and roles in teams belong to the name, and stay when its tokens end. A new token
gets them only with --inherit.
A person who signs in shares a name with a token only after metactl sso link.";

/// Manage the bearer tokens of the REST API. Requires admin access to the store.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Token {
    /// Create a token and print it. Only its hash is stored, so it cannot be shown again.
    Create(Create),
    /// List the tokens, without their secrets.
    List,
    /// Revoke a user's tokens and sessions. Every dispatcher rejects them within a second. For a certificate, use
    /// `cluster cert revoke`.
    Revoke {
        /// User whose tokens to revoke.
        name: String,
        /// Revoke only the token with this id, which `token list` shows.
        #[arg(long)]
        id: Option<String>,
    },
}

/// The flags of `token create`.
#[derive(Debug, Args)]
pub(crate) struct Create {
    /// User that the token authenticates.
    name: String,
    /// Role that the token grants: viewer (read), submitter (also submit, and change the user's own objects) or admin.
    #[arg(long)]
    role: UserRole,
    /// Lifetime of the token, such as 12h or 90d [default: no expiry]
    #[arg(long, value_parser = duration)]
    ttl: Option<Duration>,
    /// Create an additional token for a user who already has one.
    #[arg(long)]
    add: bool,
    /// Give the token the objects and the rights of a name that has no valid token, as for a user who returns.
    #[arg(long)]
    inherit: bool,
    /// Write a new context file with the token, the dispatchers and the CA, instead of printing the token.
    #[arg(long, value_name = "FILE", value_parser = path)]
    write_context: Option<PathBuf>,
    /// Comma-separated dispatcher URLs for that file, such as a load balancer's [default: those that you use]
    #[arg(long, value_name = "URL", value_delimiter = ',', requires = "write_context")]
    context_dispatcher: Vec<String>,
}

impl Token {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Create(create) => create.run(globals).await,
            Self::List => list(globals).await,
            Self::Revoke { name, id } => revoke(globals, &name, id.as_deref()).await,
        }
    }
}

impl Create {
    async fn run(self, globals: &Globals) -> CommandResult {
        tokens::check_user_name(&self.name)?;
        if self.ttl.is_some_and(|ttl| ttl.is_zero()) {
            return Err(Failure::usage("--ttl must be above 0; omit it for a token that does not expire"));
        }
        let context = self.prepare_context(globals).await?;
        // The default generator of `rand` is a CSPRNG that the operating system seeds.
        let secret = Secret::from_random(rand::random());
        let now_ms = globals.client().sync_clock().await.date_ms;
        if !self.inherit {
            globals.client().check_inheritance(&self.name, now_ms).await?;
        }
        let request = NewToken {
            expires_at_ms: self.ttl.map(|ttl| now_ms + ttl.as_millis() as u64),
            created_by: creator(globals),
            is_additional: self.add,
            ..NewToken::new(secret.clone(), &self.name, self.role, now_ms)
        };
        globals.client().create_token(&request).await?;
        let mut created = json!({
            "token": secret.expose(), "id": secret.key().id, "name": self.name, "role": self.role,
            "expiresAt": request.expires_at_ms.map(show::time),
        });
        let Some((context, path)) = context.zip(self.write_context) else {
            return show::result(globals, &created, secret.expose());
        };
        let (name, id) = (&self.name, secret.key().id);
        context.finish(Some(("token", secret.expose()))).map_err(|failure| {
            failure.with_note(&format!("the token was created: run metactl token revoke {name} --id {id}"))
        })?;
        (created["token"], created["context"]) = (json!(null), json!(path.to_string_lossy()));
        let text = format!(
            "wrote the context of {name} to {0}; to try it, run: metactl --context {0} whoami",
            path.display()
        );
        show::result(globals, &created, text)
    }

    async fn prepare_context(&self, globals: &Globals) -> Result<Option<PortableContext>, Failure> {
        let Some(path) = &self.write_context else { return Ok(None) };
        let invalid = |reason| Failure::usage(format!("--context-dispatcher: {reason}"));
        let given =
            self.context_dispatcher.iter().map(|item| dispatcher_url(item.trim(), true).map_err(invalid));
        let mut urls: Vec<_> = given.collect::<Result<_, _>>()?;
        if urls.is_empty() {
            urls = globals.client().dispatchers().await?.urls().to_vec();
        }
        let context = PortableContext::prepare(path, &urls, &globals.tls)?;
        if urls.iter().all(|url| is_loopback(url)) {
            eprintln!(
                "warning: the dispatchers have loopback addresses, so the context works only on their host; pass \
                 --context-dispatcher URL for another"
            );
        }
        Ok(Some(context))
    }
}

/// Returns the name under which this process calls the store, or else the local user's.
fn creator(globals: &Globals) -> String {
    let login = globals.user.as_ref().map(|login| login.user.clone());
    let certified = || globals.tls.identity().map(|identity| identity.common_name);
    login.or_else(certified).or_else(|| std::env::var("USER").ok()).unwrap_or_default()
}

async fn list(globals: &Globals) -> CommandResult {
    let tokens = globals.client().tokens().await?;
    if globals.json() {
        show::json_line(&tokens)?;
        return Ok(OK);
    }
    let row = |TokenSummary { name, id, role, status, expires_at, created_at, created_by }| {
        let expires = expires_at.map(|at| show::time(at.0)).unwrap_or_default();
        vec![name, id, show::word(&role), status.to_owned(), expires, show::time(created_at.0), created_by]
    };
    let rows: Vec<_> = tokens.into_iter().map(row).collect();
    show::table(&["name", "id", "role", "status", "expires", "created", "created-by"], &rows)?;
    Ok(OK)
}

async fn revoke(globals: &Globals, name: &str, id: Option<&str>) -> CommandResult {
    let ids = globals.client().revoke_tokens(name, id).await?;
    let mut text = format!("revoked the tokens of user {name}: {}", ids.join(", "));
    if id.is_none() {
        text += &format!("\nif the user also has a certificate, run: metactl cluster cert revoke {name}");
    }
    show::result(globals, &json!({ "name": name, "revoked": ids }), text)
}
