//! Implements `metactl token`: creates, lists and revokes the bearer tokens of the REST API.

use std::time::Duration;

use clap::{Args, Subcommand};
use records::record::UserRole;
use records::tokens::{self, NewToken, Secret};
use records::{View, carry_out};
use serde_json::{Value, json};

use crate::cli::{Globals, duration};
use crate::exit::{CommandResult, Failure, OK};
use crate::{changes, show, view};

const EXAMPLES: &str = "Examples:
  metactl token create alice --role submitter --ttl 90d > alice.token
  metactl token list
  metactl token revoke alice

To rotate a token without an outage:
  metactl token create ci --role submitter --add
  metactl token revoke ci --id OLD_ID

NAME is the user. Runs, jobs and packages belong to the name, so a later token or certificate of that name owns them.";

/// Manage the bearer tokens of the REST API. Requires admin access to the store.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Token {
    /// Create a token and print it. Only its hash is stored, so it cannot be shown again.
    Create(Create),
    /// List the tokens, without their secrets.
    List,
    /// Revoke a user's tokens. Every dispatcher rejects them within a second.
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
pub struct Create {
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
}

impl Token {
    pub async fn run(self, globals: &Globals) -> CommandResult {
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
        // The default generator of `rand` is a CSPRNG that the operating system seeds.
        let secret = Secret::from_random(rand::random());
        let now_ms = show::now_ms();
        let mut request = NewToken::new(secret.clone(), &self.name, self.role, now_ms);
        request.expires_at_ms = self.ttl.map(|ttl| now_ms + ttl.as_millis() as u64);
        (request.created_by, request.is_additional) = (creator(globals), self.add);
        let kv = changes::kv(globals)?;
        let created = carry_out(&kv, &tokens::scope(), |view| tokens::create(view, &request)).await;
        created.map_err(|failure| Failure::of_plan(failure, "token list"))?;
        if globals.json() {
            show::json_line(&json!({
                "token": secret.expose(), "id": secret.key().id, "name": self.name, "role": self.role,
                "expiresAt": request.expires_at_ms.map(show::time),
            }))?;
        } else {
            show::line(secret.expose())?;
        }
        Ok(OK)
    }
}

/// Returns the name under which this process calls the store, or else the local user's.
fn creator(globals: &Globals) -> String {
    let login = globals.user.as_ref().map(|login| login.user.clone());
    let certified = || globals.tls.identity().map(|identity| identity.common_name);
    login.or_else(certified).or_else(|| std::env::var("USER").ok()).unwrap_or_default()
}

async fn list(globals: &Globals) -> CommandResult {
    let view = view::load(globals, tokens::scope()).await?;
    view::warn_unreadable(&view);
    let objects = describe(&view)?;
    if globals.json() {
        show::json_line(&Value::Array(objects))?;
        return Ok(OK);
    }
    let fields = ["name", "id", "role", "status", "expiresAt", "createdAt", "createdBy"];
    let row =
        |object: &Value| fields.map(|field| object[field].as_str().unwrap_or_default().to_owned()).to_vec();
    let rows: Vec<_> = objects.iter().map(row).collect();
    show::table(&["name", "id", "role", "status", "expires", "created", "created-by"], &rows)?;
    Ok(OK)
}

fn describe(view: &View) -> Result<Vec<Value>, Failure> {
    let now_ms = show::now_ms();
    let objects = tokens::list(view)?.into_iter().map(|(key, token)| {
        json!({
            "name": token.name, "id": key.id, "role": token.role,
            "status": if token.is_expired(now_ms) { "EXPIRED" } else { "VALID" },
            "expiresAt": token.expires_at_ms.map(show::time), "createdAt": show::time(token.created_at_ms),
            "createdBy": token.created_by,
        })
    });
    Ok(objects.collect())
}

async fn revoke(globals: &Globals, name: &str, id: Option<&str>) -> CommandResult {
    tokens::check_user_name(name)?;
    let kv = changes::kv(globals)?;
    let planner = |view: &View| tokens::revoke(view, name, id);
    // Decided before the write: after a lost response, the planner finds the tokens already deleted.
    let before = view::load(globals, tokens::scope()).await?;
    let ids = planner(&before)?.answer(before.revision());
    if ids.is_empty() {
        let which = if id.is_some() { " with this id" } else { "" };
        return Err(Failure::not_found(format!("user {name} has no token{which}; see metactl token list")));
    }
    let revoked = carry_out(&kv, &tokens::scope(), planner).await;
    revoked.map_err(|failure| Failure::of_plan(failure, "token list"))?;
    if globals.json() {
        show::json_line(&json!({ "name": name, "revoked": ids }))?;
    } else {
        show::line(format_args!("revoked the tokens of user {name}: {}", ids.join(", ")))?;
    }
    Ok(OK)
}
