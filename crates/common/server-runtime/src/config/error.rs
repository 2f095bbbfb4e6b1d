//! Defines the config errors. Each is one line that names the location and the remedy.

use std::{io, path::PathBuf};

use thiserror::Error;

use crate::redact;

/// Why a config was rejected.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read config file {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is not valid TOML.
    #[error("{}:{line}: invalid TOML: {message}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// The first line of the parser's error.
        message: String,
    },
    /// The key does not exist.
    #[error("{place}: unknown key {}{}", redact::passwords(.key), did_you_mean(.nearest))]
    UnknownKey {
        /// Where the key was set: `FILE:LINE` or `--set`.
        place: String,
        /// The key.
        key: String,
        /// The key that was probably meant.
        nearest: Option<String>,
    },
    /// The value is invalid for its key.
    #[error("{place}: {key} = {}: expected {wants}", redact::passwords(.value))]
    BadValue {
        /// Where the value was set: `FILE:LINE`, a variable or `--set`.
        place: String,
        /// The key.
        key: String,
        /// The rejected value.
        value: String,
        /// The expected form, as a noun phrase.
        wants: String,
    },
    /// A `--set` without `=`.
    #[error("--set {}: expected KEY=VALUE", redact::passwords(.0))]
    BadSet(String),
    /// Values conflict, or a required value is missing.
    #[error("{key}: {message}")]
    Invalid {
        /// The key to change.
        key: &'static str,
        /// The problem and its remedy.
        message: String,
    },
}

impl ConfigError {
    /// Builds an [`Invalid`](Self::Invalid) error for `key`.
    pub fn invalid(key: &'static str, message: impl Into<String>) -> Self {
        Self::Invalid { key, message: message.into() }
    }
}

fn did_you_mean(name: &Option<String>) -> String {
    name.as_ref().map_or_else(String::new, |name| format!("; did you mean {name}?"))
}
