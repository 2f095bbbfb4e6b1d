//! Reads tokens and passwords. No message quotes one.

use std::{
    io::IsTerminal as _,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use reqwest::header::HeaderValue;
use syntax::text;

use crate::exit::Failure;

/// A missing file with a name of this length, without a dot or a slash, is probably a secret given in the wrong place.
const LOOKS_RANDOM: usize = 20;

/// Where a secret comes from.
pub enum Secret {
    /// A variable, an argument or a key of the context.
    Given(String),
    /// A file.
    File(PathBuf),
}

impl Secret {
    /// Returns the secret. `what` names it in errors.
    pub fn read(self, what: &str) -> Result<String, Failure> {
        let path = match self {
            Self::Given(secret) => return Ok(secret),
            Self::File(path) => path,
        };
        let content = text::read(&path).map_err(|error| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            Failure::usage(match name.len() >= LOOKS_RANDOM && !name.contains('.') && !path.exists() {
                true => {
                    format!("cannot read the {what} file: {error}; give a file's name, not the {what} itself")
                }
                false => format!("cannot read the {what} file {}: {error}", path.display()),
            })
        })?;
        warn_if_shared(&path, what);
        match content.trim_end_matches(['\r', '\n']) {
            "" => Err(Failure::usage(format!("the {what} file {} is empty", path.display()))),
            secret => Ok(secret.to_owned()),
        }
    }
}

/// Warns if the group or other users may read a file that holds a secret.
pub(crate) fn warn_if_shared(path: &Path, what: &str) {
    let Ok(metadata) = path.metadata() else { return };
    let mode = metadata.permissions().mode() & 0o777;
    if metadata.is_file() && is_shared(mode, metadata.uid(), metadata.gid()) {
        let path = path.display();
        eprintln!(
            "warning: other users can read the {what} in {path} (mode {mode:04o}): run chmod 600 {path}"
        );
    }
}

/// Root may give a secret to a group, as Kubernetes does for a pod's `fsGroup`. The reader cannot change that mode.
fn is_shared(mode: u32, owner: u32, group: u32) -> bool {
    let is_granted_by_root = owner == 0 && group != 0;
    mode & if is_granted_by_root { 0o004 } else { 0o044 } != 0
}

/// Returns the `Authorization` header for a token, which may have been copied with quotes or with `Bearer`.
pub fn bearer(token: &str) -> Result<HeaderValue, Failure> {
    let token = text::unquote(token);
    let token = token.strip_prefix("Bearer ").map_or(token, str::trim_start);
    let is_word = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let header = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_word);
    let mut header = header.ok_or_else(|| {
        Failure::usage("the token must be one word of ASCII characters, as metactl token create prints it")
    })?;
    header.set_sensitive(true);
    Ok(header)
}

/// Prompts for a password if there is a terminal; fails with `otherwise` if not.
pub(crate) fn prompt(user: &str, otherwise: &str) -> Result<String, Failure> {
    if !(std::io::stdin().is_terminal() && std::io::stderr().is_terminal()) {
        return Err(Failure::usage(format!("the store user has no password: {otherwise}")));
    }
    Ok(rpassword::prompt_password(format!("Password of {user}: "))?)
}
