//! Implements `metactl secret key`: changes a key file, or the keys of a cluster directory. It contacts no cluster.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, CommandResult, Failure},
    show,
};
use installer::setup::{Issuer, Location, REMOVED_KEY_FILE, read_keys};
use serde_json::json;
use server_runtime::config::expand_path;
use tls_kit::secrets::KeyRing;

const EXAMPLES: &str = "To rotate the key:
  metactl secret key add && metactl cluster push
  metactl secret reencrypt
  metactl secret key remove OLD_ID && metactl cluster push

A backup can be decrypted only with the keys of its time, so a removed key moves to the file FILE.removed.";

/// Change the keys that encrypt secrets.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Key {
    /// Add a random key, which encrypts new values. Creates the key file if it is missing.
    Add(KeyFile),
    /// Remove a key. A secret that `secret list` still shows with its id can no longer be decrypted.
    Remove {
        /// Id of the key, which the key file shows in a comment.
        id: String,
        #[command(flatten)]
        file: KeyFile,
    },
}

/// Selects the key file.
#[derive(Debug, Args)]
pub(crate) struct KeyFile {
    /// A dispatcher's secrets.key-file [default: the keys of the cluster directory]
    #[arg(value_parser = expand_path)]
    file: Option<PathBuf>,
    #[command(flatten)]
    location: Location,
}

impl Key {
    pub(crate) fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Add(file) => file.change(globals, |keys| {
                Ok(format!("Added key {}.", keys.add().map_err(|error| Failure::failed(error.to_string()))?))
            }),
            Self::Remove { id, file } => file.change(globals, |keys| {
                let ids = keys.ids();
                if !ids.contains(&id) {
                    let known = if ids.is_empty() { "none".to_owned() } else { ids.join(", ") };
                    return Err(Failure::not_found(format!(
                        "there is no key with this id; the keys are: {known}"
                    )));
                }
                if ids.last() == Some(&id) {
                    let text = format!(
                        "key {id} encrypts new values: first run secret key add and secret reencrypt"
                    );
                    return Err(Failure::new(CONFLICT, text));
                }
                keys.remove(&id);
                Ok(format!("Removed key {id}."))
            }),
        }
    }
}

impl KeyFile {
    /// Applies `change`, which returns the first sentence of the result.
    fn change(
        &self,
        globals: &Globals,
        change: impl Fn(&mut KeyRing) -> Result<String, Failure>,
    ) -> CommandResult {
        // Returns the result's first sentences, and whether `removed` has changed.
        let change = |keys: &mut KeyRing, removed: &mut KeyRing, removed_path: &Path| {
            let (before, message) = (keys.clone(), change(keys)?);
            if removed.copy_from(&before, |id| !keys.ids().contains(id)).is_empty() {
                return Ok::<_, Failure>((message, false));
            }
            Ok((format!("{message} Older backups need it, so {} keeps it.", removed_path.display()), true))
        };
        let (mut message, ids) = if let Some(path) = &self.file {
            let removed_path = PathBuf::from(format!("{}.removed", path.display()));
            let (mut keys, mut removed) = (read_keys(path)?, read_keys(&removed_path)?);
            let (message, has_removed) = change(&mut keys, &mut removed, &removed_path)?;
            if has_removed {
                removed.save(&removed_path).map_err(|error| Failure::of_file(&removed_path, error))?;
            }
            keys.save(path).map_err(|error| Failure::of_file(path, error))?;
            (format!("{message} Copy the file to every dispatcher."), keys.ids())
        } else {
            let (directory, mut issuer) = Issuer::open(&self.location)?;
            let removed_path = directory.path().join(REMOVED_KEY_FILE);
            let (message, _) = change(&mut issuer.secret_keys, &mut issuer.removed_keys, &removed_path)?;
            let ids = issuer.secret_keys.ids();
            issuer.save(&directory)?;
            (format!("{message} Copy the changed files to the hosts with metactl cluster push."), ids)
        };
        if ids.len() == 1 {
            message += " Restart each dispatcher that had no secrets.key-file.";
        }
        show::result(globals, &json!({ "keyIds": ids }), message)
    }
}
