//! Implements `metactl sso`: sets the identity provider and the rules for CI systems, and manages people and their sessions.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use ctl_client::{
    cli::{Globals, duration, path},
    exit::{CommandResult, Failure, OK},
    show,
    tls::{Ca, Credentials},
};
use installer::setup::reserve_certificate_names;
use records::record::{ProviderSettings, RuleSettings, UserRole};
use rest_types::{PersonRow, SessionRow, SsoSettings};

const EXAMPLES: &str = "Examples:
  metactl sso connect https://login.example.com/realms/main --client-id metastore --role platform=admin
  metactl sso trust deployer --issuer https://token.actions.githubusercontent.com \\
      --claim repository=example/prices --claim ref=refs/heads/main --audience metastore
  metactl sso link alice@example.com
  metactl sso sessions
  metactl sso revoke alice@example.com";

/// Manage single sign-on for people and for CI systems. Requires the role admin.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Sso {
    /// Set the OpenID Connect provider that people sign in with. It replaces all earlier settings, also for existing sessions.
    Connect(Connect),
    /// Remove the provider, and end the sessions of all people.
    Disconnect,
    /// Let a CI system exchange its signed tokens for sessions of a user. It replaces the user's earlier rule.
    Trust(Trust),
    /// Delete the rule of a user, and end the user's sessions.
    Untrust {
        /// User that the pipeline logs in as.
        name: String,
    },
    /// Show the provider and the rules.
    Show,
    /// List the people who have signed in, with the account that each name is tied to.
    People,
    /// Let a person share a name, and so its objects and teams, with tokens, certificates and a pipeline.
    Link {
        /// Name under which the person signs in.
        name: String,
        /// Give the name to the account with this id at the provider [default: the account that has it, or else the next]
        #[arg(long, value_name = "ID", allow_hyphen_values = true)]
        subject: Option<String>,
    },
    /// Untie a name from its account, and end its link and its sessions. The next account that signs in under the name
    /// gets its objects and teams.
    #[group(required = true, multiple = false)]
    Forget {
        /// Name of the person.
        name: Option<String>,
        /// Forget all accounts of this provider, after a move to another one.
        #[arg(long, value_name = "URL")]
        issuer: Option<String>,
    },
    /// List the sessions.
    Sessions,
    /// End a user's sessions. Every dispatcher rejects them within a second. `token revoke` also revokes the user's
    /// tokens, and `cluster cert revoke` a certificate.
    Revoke {
        /// User whose sessions to end.
        name: String,
    },
}

/// The flags of `sso connect`.
#[derive(Debug, Args)]
pub(crate) struct Connect {
    /// Issuer URL of the provider, exactly as its tokens have it.
    issuer: String,
    /// Id of Metastore's client at the provider.
    #[arg(long, value_name = "ID")]
    client_id: String,
    /// Name of the secret that has the client's secret; see secret put [default: a public client]
    #[arg(long, value_name = "NAME")]
    client_secret_name: Option<String>,
    /// Role in the cluster of a group's members; the group * has everyone. Others can log in only as members of a team.
    #[arg(long = "role", value_name = "GROUP=ROLE", value_parser = group_role)]
    roles: Vec<(String, UserRole)>,
    /// Comma-separated scopes to request besides openid [default: email,profile]
    #[arg(long, value_name = "SCOPE", value_delimiter = ',')]
    scopes: Option<Vec<String>>,
    /// Claim with the user's name. Users must not be able to choose its value [default: email]
    #[arg(long, value_name = "CLAIM")]
    user_claim: Option<String>,
    /// Claim that lists the user's groups. Dots select a nested claim [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// Lifetime of a session, at most 30d [default: 12h]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    session_ttl: Option<Duration>,
    /// CAs of the provider's certificate [default: those of each dispatcher's host]
    #[arg(long, value_name = "FILE", value_parser = path)]
    issuer_ca: Option<PathBuf>,
}

/// The flags of `sso trust`.
#[derive(Debug, Args)]
pub(crate) struct Trust {
    /// User that the pipeline logs in as. Add it to a team with team add.
    name: String,
    /// Issuer URL of the CI system, exactly as its tokens have it.
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// Audience that a token must have.
    #[arg(long)]
    audience: String,
    /// Value that a claim must have. A value that ends with * is a prefix. Repeat the flag to require several claims.
    #[arg(long = "claim", value_name = "CLAIM=VALUE", value_parser = claim, required = true)]
    claims: Vec<(String, String)>,
    /// Role of the session in the cluster, besides the user's roles in teams.
    #[arg(long, default_value = "viewer")]
    role: UserRole,
    /// Lifetime of a session [default: 15m]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    session_ttl: Option<Duration>,
    /// CAs of the issuer's certificate [default: those of each dispatcher's host]
    #[arg(long, value_name = "FILE", value_parser = path)]
    issuer_ca: Option<PathBuf>,
    /// JSON Web Key Set of an issuer that the dispatchers cannot read, as from kubectl get --raw /openid/v1/jwks.
    #[arg(long, value_name = "FILE", value_parser = path, conflicts_with = "issuer_ca")]
    issuer_keys: Option<PathBuf>,
    /// Give the pipeline the objects and the rights that a former user of this name has left.
    #[arg(long)]
    inherit: bool,
}

/// The name of a group from LDAP has equals signs.
fn group_role(text: &str) -> Result<(String, UserRole), String> {
    let (group, role) = text.rsplit_once('=').ok_or("expected GROUP=ROLE, such as platform=admin")?;
    Ok((group.trim().to_owned(), role.parse().map_err(|rejection| format!("{rejection} after the last ="))?))
}

fn claim(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected CLAIM=VALUE, such as ref=refs/heads/main")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

/// Returns only the certificates of the file, which may also have a key.
fn read_ca(file: &Path) -> Result<Option<String>, Failure> {
    Credentials::load(Some(Ca::File(file.to_owned())), None, None, "issuer-")?.ca_pem()
}

fn read_keys(file: &Path) -> Result<String, Failure> {
    const MAX_BYTES: u64 = 64 << 10;
    let mut bytes = Vec::new();
    let read = std::fs::File::open(file).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|error| Failure::of_file(file, error))? as u64 > MAX_BYTES {
        return Err(Failure::of_file(file, format_args!("a key set has at most {MAX_BYTES} bytes")));
    }
    let text = syntax::text::decode(&bytes).map_err(|error| Failure::of_file(file, error))?;
    let keys: serde_json::Value = serde_json::from_str(&text)
        .map_err(|error| Failure::of_file(file, format_args!("expected a JSON Web Key Set: {error}")))?;
    Ok(keys.to_string())
}

impl Connect {
    fn settings(self) -> Result<ProviderSettings, Failure> {
        let mut settings = ProviderSettings {
            issuer: self.issuer.trim().to_owned(),
            ca: self.issuer_ca.as_deref().map(read_ca).transpose()?.flatten(),
            client_id: self.client_id.trim().to_owned(),
            client_secret_name: self.client_secret_name,
            ..ProviderSettings::default()
        };
        for (group, role) in self.roles {
            if settings.roles.insert(group.clone(), role).is_some_and(|other| other != role) {
                return Err(Failure::usage(format!(
                    "--role gives the group {group} two roles: name only the higher one"
                )));
            }
        }
        if let Some(scopes) = self.scopes {
            settings.scopes =
                scopes.iter().flat_map(|scope| scope.split_whitespace()).map(Into::into).collect();
        }
        settings.user_claim = self.user_claim.unwrap_or(settings.user_claim);
        settings.groups_claim = self.groups_claim.unwrap_or(settings.groups_claim);
        settings.session_ttl = self.session_ttl.map_or(settings.session_ttl, Into::into);
        Ok(settings)
    }
}

impl Trust {
    fn settings(&self) -> Result<RuleSettings, Failure> {
        let settings = RuleSettings {
            issuer: self.issuer.trim().to_owned(),
            ca: self.issuer_ca.as_deref().map(read_ca).transpose()?.flatten(),
            keys: self.issuer_keys.as_deref().map(read_keys).transpose()?,
            audience: self.audience.trim().to_owned(),
            claims: self.claims.iter().cloned().collect(),
            role: self.role,
            session_ttl: self.session_ttl.map_or(RuleSettings::default().session_ttl, Into::into),
        };
        if settings.claims.len() < self.claims.len() {
            return Err(Failure::usage("--claim names a claim twice: a rule has one value for each"));
        }
        Ok(settings)
    }
}

impl Sso {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let (client, with_check) =
            (globals.client(), |failure: Failure| failure.with_check_command("sso show"));
        match self {
            Self::Connect(connect) => {
                let settings = connect.settings()?;
                reserve_certificate_names(globals).await;
                client.set_provider(Some(&settings)).await.map_err(with_check)?;
                let roles: Vec<_> =
                    settings.roles.iter().map(|(group, role)| format!("{group}={role}")).collect();
                let roles = if roles.is_empty() { "none".to_owned() } else { roles.join(", ") };
                show::done(
                    globals,
                    format!("people now sign in with {}; roles of groups: {roles}", settings.issuer),
                )
            }
            Self::Disconnect => {
                client.set_provider(None).await.map_err(with_check)?;
                show::done(globals, "removed the provider, and ended the sessions of all people".to_owned())
            }
            Self::Trust(trust) => {
                client.set_rule(&trust.name, &trust.settings()?, trust.inherit).await.map_err(with_check)?;
                show::done(
                    globals,
                    format!("a pipeline can now log in with metactl login --pipeline {}", trust.name),
                )
            }
            Self::Untrust { name } => {
                client.delete_rule(&name).await.map_err(with_check)?;
                show::done(globals, format!("deleted the rule and the sessions of user {name}"))
            }
            Self::Show => print_settings(globals, &client.sso_settings().await?),
            Self::People => {
                let people = client.people().await?.people;
                let rows: Vec<_> = people.iter().cloned().map(person_cells).collect();
                show::rows(globals, &people, &["user", "linked", "issuer", "subject"], &rows)
            }
            Self::Link { name, subject } => {
                let linked = client.link_person(&name, subject.as_deref()).await;
                linked.map_err(|failure| failure.with_check_command("sso people"))?;
                let text = match subject {
                    Some(subject) => format!(
                        "only the account {subject} now signs in as {name}, and has that name's objects and teams"
                    ),
                    None => format!(
                        "the person {name} now shares the name with its tokens, certificates and pipeline"
                    ),
                };
                show::done(globals, text)
            }
            Self::Forget { name, issuer } => forget(globals, name, issuer).await,
            Self::Sessions => {
                let sessions = client.sessions().await?.sessions;
                let rows: Vec<_> = sessions.iter().map(cells).collect();
                show::rows(globals, &sessions, &["user", "role", "created", "expires", "issuer"], &rows)
            }
            Self::Revoke { name } => {
                let revoked = client.revoke_sessions(&name).await;
                revoked.map_err(|failure| failure.with_check_command("sso sessions"))?;
                show::done(globals, format!("ended the sessions of user {name}"))
            }
        }
    }
}

async fn forget(globals: &Globals, name: Option<String>, issuer: Option<String>) -> CommandResult {
    let (client, mut names) = (globals.client(), Vec::from_iter(name));
    if issuer.is_some() {
        let people = client.people().await?.people.into_iter();
        names.extend(people.filter(|person| person.issuer == issuer).map(|person| person.user));
        // Forgetting the caller ends the session that this command uses.
        let caller = client.whoami().await?.1.user;
        names.sort_by_key(|name| Some(name) == caller.as_ref());
    }
    if names.is_empty() {
        return Err(Failure::not_found("no person has signed in at this issuer; see metactl sso people"));
    }
    for name in &names {
        client.forget_person(name).await.map_err(|failure| failure.with_check_command("sso people"))?;
    }
    show::done(
        globals,
        format!("forgot {} account(s); the next account that signs in under a name gets it", names.len()),
    )
}

fn person_cells(PersonRow { user, issuer, subject, linked, .. }: PersonRow) -> Vec<String> {
    vec![
        user,
        if linked { "yes" } else { "no" }.to_owned(),
        issuer.unwrap_or_default(),
        subject.unwrap_or_default(),
    ]
}

fn cells(SessionRow { user, role, issuer, created_at, expires_at, .. }: &SessionRow) -> Vec<String> {
    vec![user.clone(), role.to_string(), show::time(*created_at), show::time(*expires_at), issuer.clone()]
}

fn print_settings(globals: &Globals, settings: &SsoSettings) -> CommandResult {
    if globals.json() {
        return show::result(globals, settings, "");
    }
    let print = |name: &str, value: &str| show::line(format_args!("{name}: {}", show::one_line(value)));
    print("provider", settings.provider.as_ref().map_or("none", |provider| &provider.issuer))?;
    if let Some(provider) = &settings.provider {
        print("client id", &provider.client_id)?;
        print("client secret", provider.client_secret_name.as_deref().unwrap_or("none"))?;
        print("scopes", &provider.scopes.join(","))?;
        print("user claim", &provider.user_claim)?;
        print("groups claim", &provider.groups_claim)?;
        print("session ttl", &provider.session_ttl.to_string())?;
        provider.roles.iter().try_for_each(|(group, role)| print("role", &format!("{group}={role}")))?;
    }
    let row = |(user, rule): (&String, &RuleSettings)| {
        let claims: Vec<_> = rule.claims.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let RuleSettings { role, session_ttl, issuer, audience, .. } = rule;
        vec![
            user.clone(),
            role.to_string(),
            session_ttl.to_string(),
            if rule.keys.is_some() { format!("{issuer} (stated keys)") } else { issuer.clone() },
            audience.clone(),
            claims.join(","),
        ]
    };
    let rows: Vec<_> = settings.rules.iter().map(row).collect();
    if !rows.is_empty() {
        show::line("")?;
        show::table(&["pipeline", "role", "ttl", "issuer", "audience", "claims"], &rows)?;
    }
    Ok(OK)
}
