//! Finds the Flink installations on which a node runs applications.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use flink_api::jar::{Archive, class_file};
use records::applications::{fixed_port, jvm_port};
use server_runtime::ConfigError;

use super::conf;
use super::submission::configuration;
use crate::config::NodeConfig;

const STATE_KEY: &str = "engine.flink.state-dir";
const PLUGIN: &str = "metastore-flink-ha-";
/// A class of the plugin, and a method that it has had since 0.7.0. A plugin that `install.sh` compiles has no version, so this
/// method stands for it. No application starts without it, so the previous release must have it too.
const NEWEST_METHOD: (&str, &str) = ("metastore.flink.PythonScript", "createStartFile");
const MAX_CLASS_BYTES: u64 = 1 << 20;

/// The validated settings of a node that runs Flink applications.
#[derive(Debug)]
pub(crate) struct Installations {
    /// The line of `engine.flink.home`, such as `1.20`.
    pub default: String,
    /// The directory of each line.
    pub homes: BTreeMap<String, PathBuf>,
    /// A URL without a trailing slash.
    pub state_dir: String,
}

impl Installations {
    /// Returns `None` if the node runs no applications.
    pub(crate) fn of(config: &NodeConfig) -> Result<Option<Self>, ConfigError> {
        let state_dir = config.flink_state_dir.trim();
        if state_dir.is_empty() {
            return Ok(None);
        }
        if config.flink_home.as_os_str().is_empty() {
            return Err(ConfigError::invalid(STATE_KEY, "applications also need engine.flink.home"));
        }
        let default = line_of(&config.flink_home)
            .map_err(|reason| ConfigError::invalid("engine.flink.home", reason))?;
        let mut homes = BTreeMap::from([(default.clone(), config.flink_home.clone())]);
        for home in &config.flink_other_homes {
            let invalid = |reason| ConfigError::invalid("engine.flink.other-homes", reason);
            let line = line_of(Path::new(home)).map_err(invalid)?;
            if let Some(other) = homes.insert(line.clone(), home.into()) {
                return Err(invalid(format!(
                    "{home} and {} are both Flink {line}; keep one",
                    other.display()
                )));
            }
        }
        let state_dir = state_url(state_dir).map_err(|reason| ConfigError::invalid(STATE_KEY, reason))?;
        Ok(Some(Self { default, homes, state_dir }))
    }

    /// True if every installation has the current plugin, and lets two generations or two JobManagers share a node.
    pub(crate) fn can_hold_jobs(&self) -> bool {
        self.homes.values().all(|home| {
            let settings = conf::read(&configuration(&home.join("bin/flink"))).unwrap_or_default();
            has_current_plugin(home) && fixed_port(&settings).is_none()
        })
    }

    /// True if every installation has the current plugin, and a JobManager that starts beside another.
    pub(crate) fn can_check_jobs(&self) -> bool {
        self.homes.values().all(|home| {
            let settings = conf::read(&configuration(&home.join("bin/flink"))).unwrap_or_default();
            has_current_plugin(home) && jvm_port(&settings).is_none()
        })
    }

    /// Returns the state directory if it is on a file system.
    pub(crate) fn local_state_dir(&self) -> Option<&Path> {
        self.state_dir.strip_prefix("file://").map(Path::new)
    }

    /// Reads the configuration of `engine.flink.home`.
    pub(crate) fn settings(&self) -> Result<BTreeMap<String, String>, String> {
        conf::read(&configuration(&self.homes[&self.default].join("bin/flink")))
    }
}

/// Returns the line of an installation that has the plugin.
pub(crate) fn line_of(home: &Path) -> Result<String, String> {
    let (lib, shown) = (home.join("lib").read_dir(), home.display());
    let lib = lib.map_err(|error| format!("{shown} is not a Flink installation: lib: {error}"))?;
    let names: Vec<String> = lib.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    let line = names.iter().find_map(|name| name.strip_prefix(PLUGIN)?.strip_suffix(".jar"));
    let line = line.filter(|line| {
        names.iter().any(|name| name.starts_with("flink-dist") && name.contains(&format!("-{line}")))
    });
    line.map(Into::into).ok_or_else(|| {
        format!("{shown} lacks the plugin for its version: run integrations/flink-ha/install.sh {shown}")
    })
}

/// Returns the cause and the remedy if the plugin in `home` is of an earlier release.
pub(crate) fn old_plugin(home: &Path) -> Option<String> {
    let shown = home.display();
    (!has_current_plugin(home)).then(|| {
        format!(
            "has the plugin of an earlier release in {shown}, on which no application starts: run \
             integrations/flink-ha/install.sh {shown} there, and restart the node"
        )
    })
}

fn has_current_plugin(home: &Path) -> bool {
    let files = home.join("lib").read_dir().into_iter().flatten().flatten();
    let mut plugins = files.filter(|file| file.file_name().to_string_lossy().starts_with(PLUGIN));
    plugins.any(|file| has_newest_method(&file.path()).unwrap_or(false))
}

fn has_newest_method(plugin: &Path) -> io::Result<bool> {
    let (class, method) = NEWEST_METHOD;
    let mut archive = Archive::open(File::open(plugin)?)?;
    let mut bytes = Vec::new();
    archive.read(&class_file(class))?.take(MAX_CLASS_BYTES).read_to_end(&mut bytes)?;
    // A class file has the names of its methods as text.
    Ok(bytes.windows(method.len()).any(|name| name == method.as_bytes()))
}

/// A missing directory is an error, because it may be a mount that has failed.
fn state_url(text: &str) -> Result<String, String> {
    let path = match text.strip_prefix("file:") {
        Some(rest) => rest.strip_prefix("//").unwrap_or(rest),
        None if syntax::address::has_scheme(text) => return Ok(text.trim_end_matches('/').to_owned()),
        None => text,
    };
    if !path.starts_with('/') {
        return Err(format!("expected an absolute path or a URL such as s3://bucket/flink, found {text:?}"));
    }
    if !Path::new(path).is_dir() {
        return Err(format!("there is no directory {path}: create or mount it"));
    }
    Ok(format!("file://{}", path.trim_end_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_directory_is_a_url_or_an_existing_path() {
        for text in ["/tmp", "/tmp/", "file:/tmp", "file:///tmp/"] {
            assert_eq!(state_url(text).unwrap(), "file:///tmp");
        }
        assert_eq!(state_url("s3://bucket/flink/").unwrap(), "s3://bucket/flink");
        for (text, cause) in
            [("state", "absolute"), ("file://host/tmp", "absolute"), ("/dev/null/x", "mount it")]
        {
            assert!(state_url(text).unwrap_err().contains(cause), "{text}");
        }
    }

    #[test]
    fn an_installation_needs_the_plugin_of_its_version() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("lib")).unwrap();
        let add = |name: &str| std::fs::write(home.path().join("lib").join(name), "").unwrap();
        add("metastore-flink-ha-2.3.jar");
        add("flink-dist-1.20.5.jar");
        assert!(line_of(home.path()).unwrap_err().contains("install.sh"));
        add("flink-dist-2.3.0.jar");
        assert_eq!(line_of(home.path()).unwrap(), "2.3");
    }

    #[test]
    fn a_plugin_without_the_newest_method_is_old() {
        let home = tempfile::tempdir().unwrap();
        let plugin = home.path().join("lib/metastore-flink-ha-2.3.jar");
        let class = home.path().join(class_file(NEWEST_METHOD.0));
        std::fs::create_dir(plugin.parent().unwrap()).unwrap();
        std::fs::create_dir_all(class.parent().unwrap()).unwrap();

        // The source stands in for its class, so that this test fails if the method is renamed.
        let sources =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../integrations/flink-ha/core/src/main/java");
        let source =
            std::fs::read_to_string(sources.join(class_file(NEWEST_METHOD.0)).with_extension("java"))
                .unwrap();
        for (content, is_old) in [("createFile", true), (source.as_str(), false)] {
            std::fs::write(&class, content).unwrap();
            flink_api::jar::write_resources(home.path(), std::slice::from_ref(&class), &plugin).unwrap();
            assert_eq!(old_plugin(home.path()).is_some(), is_old);
        }
    }
}
