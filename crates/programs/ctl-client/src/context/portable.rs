//! Writes a context file that refers to no other file, for a user on another machine.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
};

use serde_json::json;
use tempfile::NamedTempFile;

use crate::address::protects_token;
use crate::{
    exit::{CONFLICT, Failure},
    tls::Credentials,
};

/// A context file that lacks only its last key, and does not have its name yet.
pub struct PortableContext {
    path: PathBuf,
    file: NamedTempFile,
}

impl PortableContext {
    /// Writes the addresses and the CAs beside `path`. Call it before the token is created, so that a bad path wastes none.
    pub fn prepare(path: &Path, dispatchers: &[String], tls: &Credentials) -> Result<Self, Failure> {
        if path.symlink_metadata().is_ok() {
            return Err(Failure::new(CONFLICT, format!("{} already exists", path.display())));
        }
        if let Some(url) = dispatchers.iter().find(|url| !protects_token(url)) {
            return Err(Failure::usage(format!(
                "metactl sends no token over plain HTTP to {url}: enable TLS, or pass an https URL with --context-dispatcher"
            )));
        }
        // JSON's strings and arrays are valid TOML.
        let mut text = format!("dispatchers = {}\n", json!(dispatchers));
        if let Some(pem) = tls.ca_pem()? {
            text += &format!("ca = '''\n{pem}'''\n");
        }
        let failed = |error| Failure::of_file(path, error);
        // A temporary file has the mode 0600.
        let mut file = NamedTempFile::new_in(path.parent().unwrap_or(path)).map_err(failed)?;
        file.write_all(text.as_bytes()).map_err(failed)?;
        Ok(Self { path: path.to_owned(), file })
    }

    /// Adds a key with its value, such as the token, and gives the file its name.
    pub fn finish(self, last: Option<(&str, &str)>) -> Result<(), Failure> {
        let Self { path, mut file } = self;
        let failed = |error| Failure::of_file(&path, error);
        last.map_or(Ok(()), |(key, value)| writeln!(file, "{key} = {}", json!(value)))
            .and_then(|()| file.as_file().sync_all())
            .map_err(failed)?;
        file.persist_noclobber(&path).map(drop).map_err(|error| failed(error.error))
    }
}
