//! Reads a context file: the addresses of a cluster, its CA and a credential.

use std::path::{Path, PathBuf};

use server_runtime::config::{Config as _, ConfigError, Sources, expand_path, load};

use crate::exit::Failure;

server_runtime::config! {
    /// The keys of a context file.
    pub struct Context {
        /// Client addresses of replicas.
        "endpoints" => endpoints: Vec<String> = Vec::new(),
        /// URLs of dispatchers.
        "dispatchers" => dispatchers: Vec<String> = Vec::new(),
        /// The CAs that servers are verified with.
        "ca-file" => ca_file: Option<String> = None,
        /// The same CAs as PEM text, in place of `ca-file`.
        "ca" => ca: Option<String> = None,
        /// Lists of revoked server certificates. The default is `crl.pem` beside `ca-file`, if it exists.
        "crl-file" => crl_file: Option<String> = None,
        /// The client certificate.
        "cert-file" => cert_file: Option<String> = None,
        /// The private key of the client certificate.
        "key-file" => key_file: Option<String> = None,
        /// A token for dispatchers.
        "token" => token: Option<String> = None,
        /// A file that holds a token for dispatchers.
        "token-file" => token_file: Option<String> = None,
        /// The team that gets what commands create.
        "team" => team: Option<String> = None,
        /// The name of a store user.
        "user" => user: Option<String> = None,
        /// A file that holds the store user's password.
        "password-file" => password_file: Option<String> = None,
    }
}

/// Returns where the default context is stored, whether it exists or not.
pub fn default_location() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let config = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(config.join("metastore/context.toml"))
}

/// Returns the path of the default context, if that file exists.
pub(crate) fn default_path() -> Option<PathBuf> {
    // A dangling link counts, so that it is reported.
    default_location().filter(|path| path.symlink_metadata().is_ok())
}

/// Links the default context to `context`, unless there is one. Returns whether it now is that file.
pub fn adopt_as_default(context: &Path) -> bool {
    let Some(link) = default_location() else { return false };
    let _ = link.parent().map(std::fs::create_dir_all);
    let _ = std::os::unix::fs::symlink(context, &link);
    link.canonicalize().is_ok_and(|target| context.canonicalize().is_ok_and(|own| own == target))
}

/// Reads and validates the file. No error quotes a secret.
pub(crate) fn read(path: &Path) -> Result<Context, Failure> {
    let sources = Sources { file: Some(path.to_owned()), env_prefix: "METACTL_", ..Sources::default() };
    let context = load::<Context>(&sources).map(|loaded| loaded.config).map_err(|error| {
        Failure::usage(match error {
            ConfigError::Unreadable { path, source } => {
                format!("cannot read the context file {}: {source}", path.display())
            }
            ConfigError::BadValue { place, key, wants, .. } => format!("{place}: {key}: expected {wants}"),
            other => other.to_string(),
        })
    })?;
    let problem = if context.settings() == Context::default().settings() && path.is_file() {
        // Otherwise a truncated file would select the store on this host.
        "the context is empty; set endpoints or dispatchers"
    } else if context.token.is_some() && context.token_file.is_some() {
        "token and token-file are both set; remove one"
    } else if context.ca.is_some() && context.ca_file.is_some() {
        "ca and ca-file are both set; remove one"
    } else if context.user.as_ref().is_some_and(|user| user.contains(':')) {
        "user must be a name alone; put the password in a password-file"
    } else {
        return Ok(context);
    };
    Err(Failure::usage(format!("{}: {problem}", path.display())))
}

/// Resolves a path of the context file `context`, relative to that file or to the file that it links to.
pub(crate) fn resolve(context: &Path, key: &str, value: Option<&String>) -> Result<Option<PathBuf>, Failure> {
    let Some(value) = value else { return Ok(None) };
    let path = match value.starts_with(['~', '$']) {
        true => expand_path(value)
            .map_err(|reason| Failure::usage(format!("{}: {key}: {reason}", context.display())))?,
        false => value.into(),
    };
    let beside = |file: &Path| file.parent().unwrap_or(file).join(&path);
    let linked = || context.canonicalize().ok().map(|target| beside(&target)).filter(|path| path.exists());
    let direct = beside(context);
    Ok(Some(if direct.exists() { direct } else { linked().unwrap_or(direct) }))
}
