//! Reads etcd's YAML config file. Its keys are flag names, and keys in nested mappings are translated to flags.

use std::path::{Path, PathBuf};
use std::str::Chars;

use process_kit::ConfigError;
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::{ScanError, TScalarStyle};

use super::flags::{ValueKind, find, nearest};
use super::settings::{Settings, Source};

/// Maximum nesting of mappings. etcd uses three levels.
const MAX_DEPTH: usize = 8;

/// One value of the file.
struct Entry {
    /// The keys that lead to it.
    path: Vec<String>,
    /// Lists are joined by commas, as on the command line.
    value: String,
    line: usize,
}

/// The flag and the variable that select the config file.
pub const NAMED_BY: [&str; 2] = ["--config-file", "ETCD_CONFIG_FILE"];

/// The config file, if flags or variables name one.
pub fn named(given: &Settings, variables: &[(String, String)]) -> Option<PathBuf> {
    let [flag, variable] = NAMED_BY;
    let by_variable = || variables.iter().find(|(name, _)| name == variable).map(|(_, value)| value.as_str());
    let file = given
        .get(flag)
        .map(|given| given.value.as_str())
        .filter(|file| !file.is_empty())
        .or_else(by_variable);
    file.map(PathBuf::from)
}

/// Adds the file's values to `settings`, and a note for each unknown key.
pub fn read(path: &Path, settings: &mut Settings) -> Result<(), ConfigError> {
    let text = process_kit::text::read(path)
        .map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
    for Entry { path: keys, value, line } in entries(&text).map_err(|error| yaml_error(path, &error))? {
        let source = Source::File(path.to_owned(), line);
        match find(&flag_of(&keys)) {
            Some(flag) => settings.set(flag, as_flag(flag.kind, value), source)?,
            None => settings.notes.push(unknown(&keys.join("."), &source)),
        }
    }
    Ok(())
}

fn unknown(key: &str, source: &Source) -> String {
    match nearest(key, |flag| flag.name.trim_start_matches('-').to_owned()) {
        Some(nearest) => format!("{source}: ignoring unknown key {key}; did you mean {nearest}?"),
        None => format!("{source}: ignoring unknown key {key}"),
    }
}

fn yaml_error(path: &Path, error: &ScanError) -> ConfigError {
    ConfigError::BadValue {
        place: format!("{}:{}", path.display(), error.marker().line()),
        key: "--config-file".to_owned(),
        value: format!("{:?}", path.display().to_string()),
        wants: format!("a valid YAML config: {}", error.info()),
    }
}

/// Returns the name of the flag that corresponds to a possibly nested key.
fn flag_of(keys: &[String]) -> String {
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    match keys[..] {
        ["client-transport-security", key @ ("allowed-cn" | "allowed-hostname")] => {
            format!("client-cert-{key}")
        }
        ["client-transport-security", "crl-file"] => "client-crl-file".to_owned(),
        ["client-transport-security", key] => key.to_owned(),
        ["peer-transport-security", key @ ("allowed-cn" | "allowed-hostname")] => format!("peer-cert-{key}"),
        ["peer-transport-security", key] => format!("peer-{key}"),
        ["socket-options", key] => format!("socket-{key}"),
        ["discovery-config", .., key] => format!("discovery-{key}"),
        _ => keys.join("."),
    }
}

/// Converts a value to its command-line form. The file has durations in nanoseconds, and YAML's spellings of booleans.
fn as_flag(kind: ValueKind, value: String) -> String {
    match kind {
        ValueKind::Time if value.parse::<u64>().is_ok() => format!("{value}ns"),
        ValueKind::Switch => match value.to_ascii_lowercase().as_str() {
            "yes" | "on" => "true".to_owned(),
            "no" | "off" => "false".to_owned(),
            _ => value,
        },
        ValueKind::Number
        | ValueKind::Signed
        | ValueKind::Time
        | ValueKind::Text
        | ValueKind::OneOf(_)
        | ValueKind::Ignored => value,
    }
}

fn entries(text: &str) -> Result<Vec<Entry>, ScanError> {
    let mut parser = Parser::new_from_str(text);
    let mut entries = Vec::new();
    loop {
        match parser.next_token()?.0 {
            Event::StreamEnd => return Ok(entries),
            Event::MappingStart(..) => table(&mut parser, &mut Vec::new(), &mut entries)?,
            Event::Scalar(..) | Event::SequenceStart(..) | Event::Alias(_) => {
                return Err(ScanError::new(
                    parser.peek()?.1,
                    "the top level must be a mapping of key: value",
                ));
            }
            _ => {}
        }
    }
}

fn table(
    parser: &mut Parser<Chars<'_>>,
    path: &mut Vec<String>,
    entries: &mut Vec<Entry>,
) -> Result<(), ScanError> {
    loop {
        let (key, mark) = parser.next_token()?;
        let Event::Scalar(key, ..) = key else { return Ok(()) };
        path.push(process_kit::text::trim(&key).to_owned());
        let (value, _) = parser.next_token()?;
        let value = match value {
            Event::Scalar(value, style, ..) => Some(value).filter(|value| !is_null(value, style)),
            Event::SequenceStart(..) => Some(list(parser)?),
            Event::MappingStart(..) if path.len() < MAX_DEPTH => {
                table(parser, path, entries)?;
                None
            }
            _ => {
                return Err(ScanError::new(mark, "a value must be a scalar, a list of scalars or a mapping"));
            }
        };
        entries.extend(value.map(|value| Entry { path: path.clone(), value, line: mark.line() }));
        path.pop();
    }
}

fn list(parser: &mut Parser<Chars<'_>>) -> Result<String, ScanError> {
    let mut items = Vec::new();
    loop {
        match parser.next_token()? {
            (Event::Scalar(item, ..), _) => items.push(item),
            (Event::SequenceEnd, _) => return Ok(items.join(",")),
            (_, mark) => return Err(ScanError::new(mark, "a list may contain only scalars")),
        }
    }
}

/// True for YAML's null, which leaves a key unset.
fn is_null(value: &str, style: TScalarStyle) -> bool {
    style == TScalarStyle::Plain && matches!(value, "" | "~" | "null" | "Null" | "NULL")
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn read(text: &str) -> Result<Settings, String> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let mut settings = Settings::default();
        let path = file.path().to_owned();
        let name = path.display().to_string();
        let told = |text: String| text.replace(&name, "FILE");
        super::read(&path, &mut settings).map_err(|error| told(error.to_string()))?;
        settings.notes = std::mem::take(&mut settings.notes).into_iter().map(told).collect();
        Ok(settings)
    }

    #[test]
    fn values_lists_tables_and_nothing() {
        let settings = read(
            "# mine\nname: 's1'\ndata-dir: /data\nwal-dir:\nsnapshot-count: 5000\nwatch-progress-notify-interval: \
             600000000000\nlog-outputs: [stderr, /var/log/etcd]\nstrict-reconfig-check: no\npeer-transport-security:\n  \
             cert-file: /p.crt\n  allowed-cn: [a, b]\nclient-transport-security:\n  auto-tls: false\n  cert-file: ''\n",
        );
        let settings = settings.unwrap();
        for (name, value) in [
            ("--name", "s1"),
            ("--snapshot-count", "5000"),
            ("--watch-progress-notify-interval", "600000000000ns"),
            ("--log-outputs", "stderr,/var/log/etcd"),
            ("--strict-reconfig-check", "false"),
            ("--peer-cert-file", "/p.crt"),
            ("--peer-cert-allowed-cn", "a,b"),
            ("--auto-tls", "false"),
            ("--cert-file", ""),
        ] {
            assert_eq!(settings.get(name).map(|given| given.value.as_str()), Some(value), "{name}");
        }
        assert!(!settings.has("--wal-dir") && settings.notes.is_empty());
    }

    #[test]
    fn what_is_wrong_names_file_and_line() {
        let settings = read("name: a\ndatadir: /x\n").unwrap();
        assert_eq!(settings.notes, ["FILE:2: ignoring unknown key datadir; did you mean data-dir?"]);
        assert_eq!(
            read("name: a\nquota-backend-bytes: much\n").unwrap_err(),
            "FILE:2: --quota-backend-bytes = \"much\": expected a whole number, which may be negative"
        );
        for text in
            ["name: [a", "name: a\n  b: c", "just words", "- a\n- b", "a: {b: [{c: d}]}", "a: &x 1\nb: *x"]
        {
            let error = read(text).unwrap_err();
            assert!(error.starts_with("FILE:") && error.contains("--config-file"), "{text:?}: {error}");
            assert_eq!(error.lines().count(), 1, "{error}");
        }
    }
}
