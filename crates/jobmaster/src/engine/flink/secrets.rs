//! Passes a run's passwords and keys to `bin/flink` in a private copy of its configuration, because every user of the
//! host can read a command line.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use flink_rest::sensitive::is_secret;
use process_kit::yaml::{Documents, Node, Pair};
use serde_json::Value;

/// The file that Flink 1.18 reads, and that 1.19 and 1.20 read if it exists. A `#` in it starts a comment.
const LEGACY_FILE: &str = "flink-conf.yaml";
/// The YAML file that newer versions read.
const YAML_FILE: &str = "config.yaml";

/// Longer values go into the file too: Linux limits one argument to 128 KiB.
const MAX_ARGUMENT_BYTES: usize = 64 * 1024;

/// A configuration key and its value.
pub type Setting = (String, String);

/// Splits settings: those that go into a copy of the configuration in `conf`, and those for the command line.
pub fn split(settings: Vec<Setting>, conf: &Path) -> (Vec<Setting>, Vec<Setting>) {
    settings.into_iter().partition(|setting| {
        (is_secret(&setting.0) || setting.1.len() > MAX_ARGUMENT_BYTES) && fits(setting, conf)
    })
}

/// True if a copy of the configuration in `conf` can hold the setting.
pub fn fits((key, value): &Setting, conf: &Path) -> bool {
    !(key.contains(['#', '\n']) || value.contains(['#', '\n'])) || !conf.join(LEGACY_FILE).exists()
}

/// Copies the configuration in `conf` to `private`, with these settings in it.
pub fn copy_with(settings: &[Setting], conf: &Path, private: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(private)?;
    for entry in fs::read_dir(conf)? {
        let from = entry?.path();
        let Some(name) = from.file_name().filter(|_| from.is_file()) else { continue };
        let to = private.join(name);
        if name == LEGACY_FILE {
            let lines = settings.iter().map(|(key, value)| format!("{key}: {value}"));
            fs::write(to, with(&fs::read_to_string(&from)?, settings, lines))?;
        } else if name == YAML_FILE {
            // A JSON string is a valid YAML string.
            let quoted = |text: &str| Value::from(text).to_string();
            let lines = settings.iter().map(|(key, value)| format!("{}: {}", quoted(key), quoted(value)));
            fs::write(to, with(&fs::read_to_string(&from)?, settings, lines))?;
        } else {
            fs::copy(&from, to)?;
        }
    }
    Ok(())
}

/// Returns the settings in `conf` that have a single value, from the file that Flink reads.
pub fn read(conf: &Path) -> Result<BTreeMap<String, String>, String> {
    if let Ok(text) = fs::read_to_string(conf.join(LEGACY_FILE)) {
        let pairs = text.lines().filter_map(|line| line.split('#').next()?.split_once(": "));
        return Ok(pairs.map(|(key, value)| (key.trim().into(), value.trim().into())).collect());
    }
    let path = conf.join(YAML_FILE);
    let failed = |error: &dyn std::fmt::Display| format!("failed to read {}: {error}", path.display());
    let text = fs::read_to_string(&path).map_err(|error| failed(&error))?;
    let pairs = Documents::new(&text).next_mapping().map_err(|error| failed(&error))?;
    Ok(flatten("", &pairs.unwrap_or_default()).into_iter().collect())
}

fn flatten(prefix: &str, pairs: &[Pair]) -> Vec<Setting> {
    let settings = pairs.iter().flat_map(|Pair { key, value, .. }| match &**value {
        Node::Scalar(text) => vec![(format!("{prefix}{key}"), text.clone())],
        Node::Map(nested) => flatten(&format!("{prefix}{key}."), nested),
        Node::Null | Node::List(_) => Vec::new(),
    });
    settings.collect()
}

/// Writes a file that only its owner can read.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(content)
}

/// Appends `lines` to `file`, and removes the file's own values for those keys, because Flink rejects duplicate keys.
fn with(file: &str, settings: &[Setting], lines: impl Iterator<Item = String>) -> String {
    let is_overridden = |line: &&str| {
        let key = line.split(':').next().unwrap_or_default().trim_matches(['"', '\'']);
        settings.iter().any(|(name, _)| name == key)
    };
    let kept = file.lines().filter(|line| !is_overridden(line)).map(str::to_owned);
    kept.chain(lines).map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn setting(key: &str, value: &str) -> Setting {
        (key.to_owned(), value.to_owned())
    }

    #[test]
    fn secrets_are_in_a_copy_that_nobody_else_can_read() {
        let tmp = tempfile::tempdir().unwrap();
        let (conf, private) = (tmp.path().join("conf"), tmp.path().join("private"));
        fs::create_dir(&conf).unwrap();
        fs::write(conf.join("log4j-cli.properties"), "x").unwrap();
        fs::write(conf.join(YAML_FILE), "rest:\n  port: 1\ns3.secret-key: theirs\n").unwrap();
        let (secret, open) = split(vec![setting("s3.secret-key", "a\"#b"), setting("rest.port", "2")], &conf);
        assert_eq!((secret.len(), open), (1, vec![setting("rest.port", "2")]));
        copy_with(&secret, &conf, &private).unwrap();
        let made = fs::read_to_string(private.join(YAML_FILE)).unwrap();
        assert_eq!(made, "rest:\n  port: 1\n\"s3.secret-key\": \"a\\\"#b\"\n");
        assert!(private.join("log4j-cli.properties").exists());
        assert_eq!(private.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn nested_and_legacy_settings_are_read() {
        let conf = tempfile::tempdir().unwrap();
        fs::write(conf.path().join(YAML_FILE), "io:\n  tmp.dirs: /a # fast\nlist: [x]\n").unwrap();
        assert_eq!(read(conf.path()).unwrap(), [setting("io.tmp.dirs", "/a")].into());
        fs::write(conf.path().join(LEGACY_FILE), "# a: b\nio.tmp.dirs: /b:/c # fast\n").unwrap();
        assert_eq!(read(conf.path()).unwrap(), [setting("io.tmp.dirs", "/b:/c")].into());
    }

    #[test]
    fn an_old_configuration_gets_what_it_can_hold() {
        let tmp = tempfile::tempdir().unwrap();
        fs::write(tmp.path().join(LEGACY_FILE), "a: 1\n").unwrap();
        let (secret, open) = split(vec![setting("password", "b c"), setting("token", "a#b")], tmp.path());
        assert_eq!((secret.len(), open.len()), (1, 1), "a comment would cut the second one");
        copy_with(&secret, tmp.path(), &tmp.path().join("private")).unwrap();
        assert_eq!(
            fs::read_to_string(tmp.path().join("private").join(LEGACY_FILE)).unwrap(),
            "a: 1\npassword: b c\n"
        );
    }
}
