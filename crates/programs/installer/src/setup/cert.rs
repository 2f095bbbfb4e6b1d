//! Implements `metactl cluster cert`: lists, issues, renews and revokes certificates.

use clap::Subcommand;
use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, CommandResult, Failure},
    show,
};
use records::names::flink_cluster_id;
use serde_json::json;

use super::DISTRIBUTE;
use super::directory::Directory;
use super::issuer::{Issuer, Validity, unknown_name};
use super::location::Location;
use super::state::{Certificate, State, User, UserRole};

const EXAMPLES: &str = "Examples:
  metactl cluster cert issue alice --role submitter    write users/alice/, to hand to alice
  metactl cluster cert issue prices --role flink       the credential of the Flink cluster prices
  metactl cluster cert renew                           every process and user
  metactl cluster cert revoke alice
  metactl cluster cert revoke replica-2 --superseded   after its renewed certificate is in service";

/// The certificates of the cluster directory.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Cert {
    /// List the certificates that the trusted CAs have issued.
    List {
        #[command(flatten)]
        location: Location,
    },
    /// Issue the certificate of a user, with a context file, or of a Flink cluster, with lines for its config.yaml.
    Issue {
        /// User name, which appears in the audit log and as the owner of runs; or a Flink cluster's id.
        name: String,
        /// Role that the certificate grants.
        #[arg(long, value_enum, ignore_case = true)]
        role: UserRole,
        /// Issue it under the name of a revoked certificate or of a former user, whose objects and rights it then gets.
        #[arg(long)]
        inherit: bool,
        #[command(flatten)]
        validity: Validity,
        #[command(flatten)]
        location: Location,
    },
    /// Issue new keys and certificates. The previous ones stay valid until they expire or are revoked.
    Renew {
        /// Processes and users to renew [default: all that are not revoked]
        names: Vec<String>,
        #[command(flatten)]
        host_names: HostNames,
        #[command(flatten)]
        validity: Validity,
        #[command(flatten)]
        location: Location,
    },
    /// Add the certificates of a process or a user to the certificate revocation list. For tokens and sessions, use
    /// `token revoke`.
    Revoke {
        /// Name of the process or user.
        name: String,
        /// Revoke only the older certificates, and keep the latest valid.
        #[arg(long)]
        superseded: bool,
        #[command(flatten)]
        location: Location,
    },
}

impl Cert {
    /// Returns the name and the directory of a certificate that must not get the objects of a former user.
    pub(crate) fn new_user(&self) -> Option<(&str, &Location)> {
        match self {
            Self::Issue {
                name,
                role: UserRole::Viewer | UserRole::Submitter,
                inherit: false,
                location,
                ..
            } => Some((name, location)),
            _ => None,
        }
    }

    pub(crate) fn run(self, globals: &Globals) -> CommandResult {
        let message = match self {
            Self::List { location } => return list(globals, &Directory::open(&location)?.1),
            Self::Issue { mut name, role, inherit, validity, location } => {
                if role == UserRole::Flink {
                    name = flink_cluster_id(&name).map_err(|error| Failure::usage(error.text))?.to_owned();
                }
                return issue(globals, &User { name, role }, inherit, validity, &location);
            }
            Self::Renew { names, host_names, validity, location } => {
                renew(&names, host_names, validity, &location)?
            }
            Self::Revoke { name, superseded, location } => revoke(&name, superseded, &location)?,
        };
        show::done(globals, message)
    }
}

fn list(globals: &Globals, state: &State) -> CommandResult {
    let now = show::now_ms() / 1000;
    let status = |certificate: &Certificate| match state.latest(&certificate.name) {
        _ if certificate.revoked => "revoked",
        _ if certificate.not_after < now => "expired",
        Some(latest) if latest.serial != certificate.serial => "superseded",
        _ => "current",
    };
    let listed = state.certificates.iter().filter(|certificate| state.trusted.contains(&certificate.ca));
    let object = |it: &Certificate| json!({ "name": it.name, "role": it.role, "status": status(it), "notAfter": it.not_after, "ca": it.ca, "serial": it.serial });
    let objects: Vec<_> = listed.clone().map(object).collect();
    let row = |it: &Certificate| {
        let days = (it.not_after.saturating_sub(now) / 86_400).to_string();
        vec![
            it.name.clone(),
            it.role.clone(),
            status(it).to_owned(),
            days,
            it.ca.to_string(),
            it.serial.clone(),
        ]
    };
    let columns = ["name", "role", "status", "days-left", "ca", "serial"];
    show::rows(globals, &objects, &columns, &listed.map(row).collect::<Vec<_>>())
}

fn issue(
    globals: &Globals,
    user: &User,
    inherit: bool,
    validity: Validity,
    location: &Location,
) -> CommandResult {
    // With store authentication, a common name is also the name of a store user.
    if user.name == "root" && matches!(user.role, UserRole::Viewer | UserRole::Submitter | UserRole::Flink) {
        return Err(Failure::usage(
            "root is the name of the store's superuser: choose another name for this role",
        ));
    }
    let (directory, mut issuer) = Issuer::open(location)?;
    // An admin has every right anyway.
    if issuer.state.is_revoked(&user.name) && user.role != UserRole::Admin && !inherit {
        let text = format!(
            "the certificate of {} is revoked, and a new one would get that name's objects and rights: choose another \
             name, or pass --inherit if this is the same user",
            user.name
        );
        return Err(Failure::new(CONFLICT, text));
    }
    let file = directory.path().join(issuer.add_user(user, validity)?);
    issuer.save(&directory)?;
    let kind = if user.role == UserRole::Flink { "config" } else { "context" };
    show::result(globals, &json!({ kind: file.to_string_lossy() }), format!("{kind}={}", file.display()))
}

/// The names that certificates have besides their own host's.
#[derive(Debug, clap::Args)]
pub struct HostNames {
    /// Replace the additional DNS names and IP addresses in the dispatchers' certificates; '' removes them.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    rest_names: Option<Vec<String>>,
    /// Replace the additional DNS names and IP addresses in the replicas' certificates; '' removes them.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = store_name, conflicts_with = "names")]
    store_names: Option<Vec<String>>,
}

/// Parses a name of the store. With a wildcard, each replica's certificate could be valid for the hosts of the others.
pub(super) fn store_name(text: &str) -> Result<String, &'static str> {
    let is_name = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if is_name || text.parse::<std::net::IpAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    Err("expected a DNS name or an IP address, without a wildcard or a port")
}

fn renew(
    names: &[String],
    host_names: HostNames,
    validity: Validity,
    location: &Location,
) -> Result<String, Failure> {
    let (directory, mut issuer) = Issuer::open(location)?;
    let state = &mut issuer.state;
    for (stored, given) in
        [(&mut state.rest_names, host_names.rest_names), (&mut state.store_names, host_names.store_names)]
    {
        if let Some(given) = given {
            *stored = given.into_iter().filter(|name| !name.is_empty()).collect();
        }
    }
    names.iter().try_for_each(|name| issuer.issue(name, validity))?;
    let count = if names.is_empty() { issuer.renew_all(validity)? } else { names.len() };
    issuer.save(&directory)?;
    Ok(format!("Renewed {count} certificate(s). {DISTRIBUTE}"))
}

fn revoke(name: &str, superseded: bool, location: &Location) -> Result<String, Failure> {
    let (directory, mut issuer) = Issuer::open(location)?;
    let tokens = format!("metactl token revoke {name}");
    let unknown = || unknown_name(name).with_note(&format!("for tokens and sessions, run {tokens}"));
    issuer.state.latest(name).ok_or_else(unknown)?;
    let newest_first =
        issuer.state.certificates.iter_mut().rev().filter(|certificate| certificate.name == name);
    let mut count = 0;
    for certificate in newest_first.skip(superseded.into()).filter(|certificate| !certificate.revoked) {
        certificate.revoked = true;
        count += 1;
    }
    let mut message = format!("Revoked {count} certificate(s) of {name}. {DISTRIBUTE}");
    if !superseded && issuer.state.users.iter().any(|user| user.name == name) {
        message += &format!("\nIf the user also has tokens or sessions, run: {tokens}");
    }
    issuer.save(&directory)?;
    Ok(message)
}
