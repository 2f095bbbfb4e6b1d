//! Reads an installation's configuration, and writes a private copy with a run's settings. Secrets always reach
//! Flink that way.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use serde_json::Value;
use syntax::text;
use syntax::yaml::{Documents, Node, Pair};

use crate::engine::process::find_program;

/// The file that Flink 1.18 reads, and that 1.19 and 1.20 read if it exists. A `#` in it starts a comment.
const LEGACY_FILE: &str = "flink-conf.yaml";
/// The YAML file that newer versions read.
const YAML_FILE: &str = "config.yaml";

/// The one key that Flink's scripts read from the file themselves. They need it to start the JVM that parses the others.
const JAVA_HOME: &str = "env.java.home";
/// The keys whose value the scripts take from that JVM's output, and pass on with any quotes that it has there.
const UNQUOTED_KEYS: [&str; 3] =
    ["env.log.max", "env.stdout-err.redirect-to-file", "taskmanager.compute.numa"];

/// Longer values go into the file too: Linux limits one argument to 128 KiB.
const MAX_ARGUMENT_BYTES: usize = 64 * 1024;

/// A configuration key and its value.
pub(crate) type Setting = (String, String);

/// Who can read the command line of Flink's client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandLine {
    /// Only the job, because it is moved to an argument file.
    Private,
    /// Every account of the host.
    Public,
}

/// Returns the settings for a copy of the configuration in `conf`, and those for the command line.
///
/// The client configures its file systems from the file alone, so that gets every setting that it can hold. A private command
/// line has them too, because there they override the node's own.
pub(crate) fn split(
    settings: Vec<Setting>,
    conf: &Path,
    command_line: CommandLine,
) -> (Vec<Setting>, Vec<Setting>) {
    let has_file = [LEGACY_FILE, YAML_FILE].iter().any(|name| conf.join(name).exists());
    let (mut in_file, mut arguments) = (Vec::new(), Vec::new());
    for setting in settings {
        let is_long = setting.1.len() > MAX_ARGUMENT_BYTES;
        // Flink's scripts would act on these keys of the file.
        let is_for_scripts = setting.0.starts_with("env.") && !is_long;
        if !has_file || is_for_scripts || !fits(&setting, conf) {
            arguments.push(setting);
            continue;
        }
        if command_line == CommandLine::Private && !is_long {
            arguments.push(setting.clone());
        }
        in_file.push(setting);
    }
    (in_file, arguments)
}

/// True if a copy of the configuration in `conf` can hold the setting.
pub(crate) fn fits((key, value): &Setting, conf: &Path) -> bool {
    !(key.contains(['#', '\n']) || value.contains(['#', '\n'])) || !conf.join(LEGACY_FILE).exists()
}

/// Copies the configuration in `conf` to `private`, with these settings in it.
pub(crate) fn copy_with(settings: &[Setting], conf: &Path, private: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(private)?;
    for entry in fs::read_dir(conf)? {
        let from = entry?.path();
        if let Some(name) = from.file_name().filter(|_| from.is_file()) {
            // Not `fs::copy`, which would keep a read-only mode.
            match fs::read(&from) {
                // The job could not read it either. An unreadable `config.yaml` fails below.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied && name != LEGACY_FILE => {}
                content => fs::write(private.join(name), content?)?,
            }
        }
    }
    if conf.join(LEGACY_FILE).exists() {
        // The last line of a key wins.
        let lines: String = settings.iter().map(|(key, value)| format!("\n{key}: {value}")).collect();
        append(&private.join(LEGACY_FILE), &(lines + "\n"))?;
        // Flink 2 ignores that file.
        if !conf.join(YAML_FILE).exists() {
            return Ok(());
        }
    }
    let mut all = read_yaml(conf).map_err(io::Error::other)?;
    all.extend(settings.iter().map(|(key, value)| (key.clone(), value.as_str().into())));
    let java_home = java_home_in(&conf.join(YAML_FILE)).map(|home| format!("{JAVA_HOME}: {home}\n"));
    all.retain(|key, _| key != JAVA_HOME || java_home.is_none());
    let lines = all.iter().map(|(key, value)| yaml_line(key, value));
    fs::write(private.join(YAML_FILE), lines.chain(java_home).collect::<String>())
}

fn yaml_line(key: &str, value: &Value) -> String {
    let is_word = |text: &&str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let plain = value.as_str().filter(is_word).filter(|_| UNQUOTED_KEYS.contains(&key));
    format!("{}: {}\n", to_yaml(&key.into()), plain.map_or_else(|| to_yaml(value), Into::into))
}

/// Returns `env.java.home` as the scripts find it: the rest of the last line that starts with the whole key. They know no
/// nested key and no quotes.
fn java_home_in(file: &Path) -> Option<String> {
    let bytes = fs::read(file).ok()?;
    let value_of = |line: &str| {
        let rest = line.trim_start_matches(' ').strip_prefix(JAVA_HOME)?.trim_start_matches(' ');
        Some(rest.strip_prefix(": ")?.split('#').next()?.trim().to_owned())
    };
    String::from_utf8_lossy(&bytes).lines().rev().find_map(value_of).filter(|home| !home.is_empty())
}

/// Returns the `java` that the scripts run with the configuration in `conf`.
pub(crate) fn java(conf: &Path) -> Option<PathBuf> {
    let home = [LEGACY_FILE, YAML_FILE].iter().find_map(|name| java_home_in(&conf.join(name)));
    let configured = home.map(|home| Path::new(&home).join("bin/java")).filter(|java| java.exists());
    configured.or_else(|| find_program("java").ok())
}

fn append(path: &Path, text: &str) -> io::Result<()> {
    fs::OpenOptions::new().append(true).open(path)?.write_all(text.as_bytes())
}

/// Returns the settings in `conf` that have a single value, from the file that Flink reads.
pub(crate) fn read(conf: &Path) -> Result<BTreeMap<String, String>, String> {
    if let Ok(bytes) = fs::read(conf.join(LEGACY_FILE)) {
        let text = String::from_utf8_lossy(&bytes);
        let pairs = text.lines().filter_map(|line| line.split('#').next()?.split_once(": "));
        return Ok(pairs.map(|(key, value)| (key.trim().into(), value.trim().into())).collect());
    }
    Ok(read_yaml(conf)?
        .into_iter()
        .filter_map(|(key, value)| Some((key, value.as_str()?.to_owned())))
        .collect())
}

/// Returns each value under its whole key, as Flink sees it: the keys of nested mappings are joined with dots.
fn read_yaml(conf: &Path) -> Result<BTreeMap<String, Value>, String> {
    let path = conf.join(YAML_FILE);
    let failed = |error: &dyn std::fmt::Display| format!("failed to read {}: {error}", path.display());
    let text = text::read(&path).map_err(|error| failed(&error))?;
    let pairs = Documents::new(&text).next_mapping().map_err(|error| failed(&error))?;
    Ok(flatten("", &pairs.unwrap_or_default()).into_iter().collect())
}

fn flatten(prefix: &str, pairs: &[Pair]) -> Vec<(String, Value)> {
    let settings = pairs.iter().flat_map(|Pair { key, value, .. }| match &**value {
        Node::Map(nested) => flatten(&format!("{prefix}{key}."), nested),
        Node::Null => Vec::new(),
        Node::Scalar(_) | Node::List(_) => vec![(format!("{prefix}{key}"), to_json(value))],
    });
    settings.collect()
}

fn to_json(node: &Node) -> Value {
    match node {
        Node::Null => Value::Null,
        Node::Scalar(text) => text.as_str().into(),
        Node::List(items) => items.iter().map(|item| to_json(item)).collect(),
        Node::Map(pairs) => {
            Value::Object(pairs.iter().map(|pair| (pair.key.clone(), to_json(&pair.value))).collect())
        }
    }
}

/// JSON is YAML, except that YAML rejects or folds some of the characters beyond ASCII.
fn to_yaml(value: &Value) -> String {
    let escape = |character: char| match character {
        ' '..='~' => character.to_string(),
        _ => format!("\\U{:08x}", u32::from(character)),
    };
    value.to_string().chars().map(escape).collect()
}

/// Writes a file that only its owner can read.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(content)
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
        copy_with(&[setting("s3.secret-key", "a\"#b")], &conf, &private).unwrap();
        let made = fs::read_to_string(private.join(YAML_FILE)).unwrap();
        assert_eq!(made, "\"rest.port\": \"1\"\n\"s3.secret-key\": \"a\\\"#b\"\n");
        assert!(private.join("log4j-cli.properties").exists());
        assert_eq!(private.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_setting_replaces_its_key_in_every_form_and_leaves_the_others() {
        let tmp = tempfile::tempdir().unwrap();
        let yaml = "\u{feff}---\nrestart:\n  type: a\nlist:\n- a\n- b\nkept: [a, {b: c}]\ntext: |\n  a\n  b: c\nrest:\n  port: 1\n...\n";
        fs::write(tmp.path().join(YAML_FILE), yaml).unwrap();
        let settings = [("restart", "none"), ("list", "c"), ("text", "é\u{85}"), ("rest.port", "2")];
        copy_with(&settings.map(|(key, value)| setting(key, value)), tmp.path(), &tmp.path().join("copy"))
            .unwrap();
        let expected = serde_json::json!({
            "restart": "none", "restart.type": "a", "list": "c", "kept": ["a", { "b": "c" }], "text": "é\u{85}", "rest.port": "2",
        });
        assert_eq!(serde_json::json!(read_yaml(&tmp.path().join("copy")).unwrap()), expected);
    }

    #[test]
    fn the_scripts_find_in_the_copy_what_they_find_in_the_original() {
        let tmp = tempfile::tempdir().unwrap();
        let copy = tmp.path().join("copy");
        for (yaml, home) in [
            ("env.java.home: /opt/java 21 # LTS\r\n", Some("/opt/java 21")),
            ("a: 1\nenv.java.home : /a\n", Some("/a")),
            ("# env.java.home: /a\n", None),
            ("env:\n  java:\n    home: /a\n", None),
        ] {
            fs::write(tmp.path().join(YAML_FILE), format!("env.log.max: 5\n{yaml}")).unwrap();
            copy_with(&[], tmp.path(), &copy).unwrap();
            assert_eq!(java_home_in(&copy.join(YAML_FILE)).as_deref(), home, "{yaml}");
            assert_eq!(read(&copy).unwrap(), read(tmp.path()).unwrap());
            assert!(fs::read_to_string(copy.join(YAML_FILE)).unwrap().contains("\"env.log.max\": 5\n"));
        }
    }

    #[test]
    fn both_files_get_the_settings() {
        let tmp = tempfile::tempdir().unwrap();
        for name in [LEGACY_FILE, YAML_FILE] {
            fs::write(tmp.path().join(name), "a: 1").unwrap();
        }
        let copy = tmp.path().join("copy");
        copy_with(&[setting("a", "2")], tmp.path(), &copy).unwrap();
        assert_eq!((&*read(&copy).unwrap()["a"], &read_yaml(&copy).unwrap()["a"]), ("2", &"2".into()));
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
        let (plain, commented, of_script) =
            (setting("a", "b c"), setting("b", "a#b"), setting("env.log.dir", "/"));
        let long = setting("c", &"x".repeat(MAX_ARGUMENT_BYTES + 1));
        let all = vec![plain.clone(), commented.clone(), of_script.clone(), long.clone()];
        let in_file = vec![plain.clone(), long];
        let public = split(all.clone(), tmp.path(), CommandLine::Public);
        assert!(public == (in_file.clone(), vec![commented.clone(), of_script.clone()]));
        assert!(split(all, tmp.path(), CommandLine::Private) == (in_file, vec![plain, commented, of_script]));
        copy_with(&[setting("password", "b c")], tmp.path(), &tmp.path().join("private")).unwrap();
        assert_eq!(
            fs::read_to_string(tmp.path().join("private").join(LEGACY_FILE)).unwrap(),
            "a: 1\n\npassword: b c\n"
        );
    }
}
