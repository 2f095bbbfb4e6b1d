//! Installs the TLS files of a process in `secrets/NAME`, and derives its security settings from them.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use ctl_client::exit::Failure;
use serde_json::json;
use tls_kit::secrets::KeyRing;

use super::{Machine, say};
use crate::{
    installation::{
        config,
        inventory::{self, KEY_FILE, PROCESS_FILES},
        lists::is_name,
        variable,
    },
    setup::Kind,
};

impl Machine {
    /// Unpacks the files of a process from standard input. A running process reloads them.
    pub(crate) fn install(&self, name: &str) -> Result<(), Failure> {
        if !is_name(name) {
            return Err(Failure::usage(format!("\"{name}\" is not a process name")));
        }
        let _lock = self.lock(name)?;
        let secrets = self.home.join("secrets");
        let staged = secrets.join(name).join(".staged");
        let _ = fs::remove_dir_all(&staged);
        let installed = receive(&staged).and_then(|()| publish(&staged, &secrets.join(name), &secrets));
        let _ = fs::remove_dir_all(&staged);
        installed
            .map_err(|error| Failure::failed(format!("failed to receive the files of {name}: {error}")))?;
        if variable("METASTORE_REMOTE").is_some() && self.home.join("secure/ca").exists() {
            say(format!(
                "warning: the host of {name} has the CA's key in {}; keep that directory off the servers",
                self.home.join("secure").display()
            ));
        }
        Ok(())
    }

    /// The `KEY=VALUE` overrides that `secrets/NAME` adds to `conf/ROLE.toml`.
    pub(crate) fn security_settings(&self, kind: Kind, name: &str) -> Result<Vec<String>, Failure> {
        let secrets = self.home.join("secrets");
        let (directory, file) = (secrets.join(name), secrets.join(name).join("config.toml"));
        if !file.exists() {
            return match secrets.join(inventory::FILE).exists() {
                false => Ok(Vec::new()),
                true => Err(Failure::failed(format!(
                    "{name} has no files in {}: run start-cluster.sh on the machine that has the cluster directory",
                    directory.display()
                ))),
            };
        }
        let printed = config::print(&self.home, kind, &file)?;
        let keys = config::set_in(&printed, &file).filter(|(key, _)| config::is_security_key(key));
        let mut settings: Vec<_> = keys.map(|(key, value)| format!("{key}={value}")).collect();
        for (key, file) in [("cert", "tls.crt"), ("key", "tls.key"), ("ca", "ca.crt"), ("crl", "crl.pem")] {
            settings.push(format!("tls.{key}-file={}", directory.join(file).display()));
        }
        if kind == Kind::Replica {
            return Ok(settings);
        }
        let printed = config::print(&self.home, kind, &self.config(kind))?;
        if directory.join(KEY_FILE).exists() && config::value(&printed, "secrets.key-file").is_empty() {
            settings.push(format!("secrets.key-file={}", directory.join(KEY_FILE).display()));
        }
        let configured = config::value(&printed, "job.sandbox.hidden-paths");
        let configured =
            configured.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(configured);
        let cluster_directory = variable("METASTORE_SECURE_DIR").map_or(self.home.join("secure"), Into::into);
        let own = [secrets, cluster_directory, self.data.clone(), self.home.join("log")];
        // JSON's strings are valid TOML.
        let own = own.map(|path| json!(path.to_string_lossy()).to_string()).join(", ");
        let separator = if configured.is_empty() { "" } else { ", " };
        settings.push(format!("job.sandbox.hidden-paths=[{configured}{separator}{own}]"));
        Ok(settings)
    }
}

fn receive(staged: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(staged)?;
    super::unpack_input(staged)?;
    // Nothing is replaced unless everything has arrived.
    let keys = staged.join(KEY_FILE).exists().then_some(KEY_FILE);
    let mut files = PROCESS_FILES.into_iter().chain([inventory::FILE]).chain(keys);
    files.try_for_each(|file| File::open(staged.join(file))?.sync_all())
}

/// Keeps a copy of the keys in `old` if the `new` file lacks the id of one, as `site/files.sh` does. That may be the last copy.
fn keep_unknown_keys(old: &Path, new: &Path) -> io::Result<()> {
    if !old.exists() || !new.exists() {
        return Ok(());
    }
    let (old_bytes, new_text) = (fs::read(old)?, fs::read_to_string(new)?);
    let keys = KeyRing::parse(&String::from_utf8_lossy(&old_bytes));
    if keys.is_ok_and(|keys| keys.ids().iter().all(|id| new_text.contains(id))) {
        return Ok(());
    }
    let kept = old.with_file_name(format!("{KEY_FILE}.kept-{:08x}", rand::random::<u32>()));
    fs::copy(old, &kept)?;
    File::open(&kept)?.sync_all()?;
    say(format!(
        "warning: a host has a key for secrets that the cluster directory lacks, and keeps it in {}",
        kept.display()
    ));
    Ok(())
}

/// Moves the changed files into place. The directory itself stays, because running jobs have a mount over it.
fn publish(staged: &Path, directory: &Path, secrets: &Path) -> io::Result<()> {
    keep_unknown_keys(&directory.join(KEY_FILE), &staged.join(KEY_FILE))?;
    for file in PROCESS_FILES.into_iter().chain([KEY_FILE]) {
        let (from, to) = (staged.join(file), directory.join(file));
        if from.exists() && fs::read(&to).ok() != Some(fs::read(&from)?) {
            fs::rename(from, to)?;
        }
    }
    fs::rename(staged.join(inventory::FILE), secrets.join(inventory::FILE))
}
