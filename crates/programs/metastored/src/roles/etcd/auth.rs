//! Maps etcd's authentication flags to a replica's keys.

use std::collections::BTreeSet;
use std::time::Duration;

use replica::AuthOptions;
use server_runtime::ConfigError;

use super::flags::value;
use super::settings::Settings;

const FLAG: &str = "--auth-token";
const SYNTAX: &str = "simple, or jwt,sign-method=METHOD,priv-key=FILE[,pub-key=FILE][,ttl=DURATION]";

/// Reads `--auth-token` and `--auth-token-ttl`.
pub(crate) fn options(settings: &Settings) -> Result<AuthOptions, ConfigError> {
    let mut options = AuthOptions::default();
    let mut parts = settings.text(FLAG).split(',');
    match parts.next() {
        // As in etcd, 0 selects the default, and the flag does not apply to JWTs.
        Some("simple") => match settings.number("--auth-token-ttl") {
            0 => {}
            seconds => options.token_ttl = Duration::from_secs(seconds),
        },
        Some("jwt") => read_jwt(parts, &mut options).ok_or_else(|| settings.invalid(FLAG, SYNTAX))?,
        _ => return Err(settings.invalid(FLAG, SYNTAX)),
    }
    Ok(options)
}

/// Returns `None` for a malformed, unknown or repeated option, or without a method.
fn read_jwt<'a>(parts: impl Iterator<Item = &'a str>, options: &mut AuthOptions) -> Option<()> {
    let mut seen = BTreeSet::new();
    for part in parts {
        let (name, value) = part.split_once('=').filter(|(name, _)| seen.insert(*name))?;
        match name {
            "sign-method" => options.jwt_method = value.to_owned(),
            "priv-key" => options.jwt_private_key = value.into(),
            "pub-key" => options.jwt_public_key = value.into(),
            "ttl" => options.token_ttl = value::time(value)?,
            _ => return None,
        }
    }
    (!options.jwt_method.is_empty()).then_some(())
}
