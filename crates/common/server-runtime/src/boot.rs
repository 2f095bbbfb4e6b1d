//! Defines the flags that every server process has, loads its config and starts logging.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use clap::Args;

use crate::config::{Config, ConfigError, ConfigValue, Loaded, Sources, load, warn_if_literal};
use crate::redact::passwords;

/// Prefix of the environment variables that set config keys: `METASTORED_LOG_LEVEL` sets `log.level`.
pub const ENV_PREFIX: &str = "METASTORED_";

/// The flags every server process has.
#[derive(Debug, Clone, Default, Args)]
pub struct BootArgs {
    /// Path of the TOML config file; conf/ has an annotated example for each role
    #[arg(long, value_name = "FILE", env = "METASTORED_CONFIG")]
    pub config: Option<PathBuf>,
    /// Set a config key, overriding the environment and the file; may be repeated
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub sets: Vec<String>,
    /// Validate the config and exit
    #[arg(long)]
    pub check_config: bool,
    /// Print every config key with its value and source, and exit
    #[arg(long)]
    pub print_config: bool,
}

impl BootArgs {
    /// Loads the config. `check` rejects values that have the right type but would prevent startup. Returns `None`
    /// after handling `--check-config` or `--print-config`; the caller then exits.
    pub fn load<C: Config>(
        &self,
        check: impl FnOnce(&C) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<Loaded<C>>> {
        let sources = Sources {
            file: self.config.as_deref().map(config_path),
            env: environment()?,
            env_prefix: ENV_PREFIX,
            sets: self.sets.clone(),
        };
        let loaded = load::<C>(&sources)?;
        if self.print_config {
            // A closed pipe, as with `| head`, is not an error.
            let _ = std::io::stdout().write_all(loaded.print().as_bytes());
            // Printing skips validation, so that an invalid config can be inspected.
            if !self.check_config {
                return Ok(None);
            }
        }
        check(&loaded.config)?;
        if self.check_config {
            println!("config ok");
            return Ok(None);
        }
        Ok(Some(loaded))
    }
}

/// Reads the name of the config file like a path in the config.
fn config_path(path: &Path) -> PathBuf {
    let typed = path.to_str().filter(|_| !path.exists()).map(syntax::text::unquote);
    typed.and_then(PathBuf::from_text).unwrap_or_else(|| path.to_owned())
}

/// The variables with [`ENV_PREFIX`]. Skipping one that is not UTF-8 would silently select the default.
fn environment() -> Result<Vec<(String, String)>, ConfigError> {
    let named = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    let ours = named.filter(|(name, _)| name.strip_prefix(ENV_PREFIX).is_some_and(|key| key != "CONFIG"));
    ours.map(|(name, value)| match value.into_string() {
        Ok(value) => Ok((name, value)),
        Err(_) => Err(ConfigError::invalid("environment", format!("{name} is not valid UTF-8"))),
    })
    .collect()
}

/// Reads and checks the config ([`BootArgs::load`]), and starts logging with its log section.
pub fn start<C: Config + AsRef<crate::telemetry::LogConfig>>(
    args: &BootArgs,
    check: impl FnOnce(&C) -> anyhow::Result<()>,
) -> anyhow::Result<Option<C>> {
    let check = |config: &C| config.as_ref().check().and_then(|()| check(config));
    let Some(loaded) = args.load(check)? else { return Ok(None) };
    crate::telemetry::init(loaded.config.as_ref()).context("failed to set up logging")?;
    for note in &loaded.notes {
        note.log();
    }
    for (key, _) in
        args.sets.iter().filter_map(|set| set.split_once('=')).filter(|(_, value)| passwords(value) != *value)
    {
        tracing::warn!(
            key,
            "--set exposes a password in the process list; use the config file or the environment"
        );
    }
    for (key, value) in loaded.config.settings() {
        warn_if_literal(key, &value);
    }
    Ok(Some(loaded.config))
}
