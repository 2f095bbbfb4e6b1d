//! Reads a deployment's YAML file. Every error names the file, the line and the key.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use flink_rest::run_request::nearest;
use process_kit::yaml::{Documents, Node, Pair, ScanError};
use records::deployments::check_name;
use records::record::{ENV_PREFIX, UpgradeMode};
use rest_model::{DeploymentRequest, RunRequest};

use crate::exit::Failure;

const MAX_BYTES: usize = 64 << 10;
/// The most entries of a mapping after its aliases are expanded.
const MAX_ENTRIES: usize = 1000;

const KEYS: [&str; 8] = [
    "name",
    "upgrade-mode",
    "health-timeout",
    "healthy-after",
    "savepoint-interval",
    "savepoint-keep",
    "savepoint-dir",
    "run",
];
const RUN_KEYS: [&str; 20] = [
    "engine",
    "mode",
    "flink-version",
    "jar",
    "class",
    "args",
    "parallelism",
    "classpath",
    "savepoint",
    "allow-non-restored-state",
    "config",
    "env",
    "labels",
    "memory",
    "cpus",
    "time-limit",
    "require",
    "priority",
    "secret-env",
    "secret-files",
];

/// The content of a file.
#[derive(Debug, Default)]
pub struct DeploymentFile {
    pub name: String,
    /// The request without its class path, which has to be deployed first.
    pub request: DeploymentRequest,
    /// The local JAR, unless the request names an uploaded one.
    pub jar: Option<PathBuf>,
    /// Each entry of the class path, with its local file unless it names a package.
    pub class_path: Vec<(String, Option<PathBuf>)>,
}

/// A key and its value.
struct Entry<'a> {
    file: &'a Path,
    pair: &'a Pair,
}

impl DeploymentFile {
    /// Reads the file, or stdin for `-`.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let mut bytes = Vec::new();
        let limit = MAX_BYTES as u64 + 1;
        let read = match path.to_str() {
            Some("-") => std::io::stdin().take(limit).read_to_end(&mut bytes),
            _ => std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
        };
        let invalid = |reason: &dyn Display| Failure::usage(format!("{}: {reason}", path.display()));
        if read.map_err(|error| invalid(&error))? > MAX_BYTES {
            return Err(invalid(&format_args!("a deployment's file has at most {MAX_BYTES} bytes")));
        }
        Self::parse(path, &process_kit::text::decode(&bytes).map_err(|error| invalid(&error))?)
    }

    fn parse(path: &Path, text: &str) -> Result<Self, Failure> {
        let syntax = |error: ScanError| {
            let line = error.marker().line();
            // Text that is copied from a web page has them.
            let is_pasted = text.lines().take(line).any(|line| line.contains('\u{a0}'));
            let hint = if is_pasted { "; replace the no-break spaces with spaces" } else { "" };
            Failure::usage(format!("{}:{line}: {}{hint}", path.display(), error.info()))
        };
        let (mut documents, mut pairs) = (Documents::strict(text), Vec::new());
        while let Some(next) = documents.next_mapping().map_err(syntax)? {
            if let Some(pair) = next.first().filter(|_| !pairs.is_empty()) {
                return Err(Entry { file: path, pair }
                    .error("a file has one deployment, but a second document starts here"));
            }
            pairs.extend(next);
        }
        let mut parsed = Self::default();
        pairs.iter().try_for_each(|pair| parsed.set(&Entry { file: path, pair }))?;
        let lacks_jar = parsed.jar.is_none() && parsed.request.run.jar_id.is_none();
        match [("name", parsed.name.is_empty()), ("run.jar", lacks_jar)]
            .into_iter()
            .find(|(_, is_missing)| *is_missing)
        {
            Some((key, _)) => Err(Failure::usage(format!("{}: the key {key} is missing", path.display()))),
            None => Ok(parsed),
        }
    }

    fn set(&mut self, entry: &Entry<'_>) -> Result<(), Failure> {
        let policy = &mut self.request.policy;
        match entry.pair.key.as_str() {
            "name" => {
                self.name = entry.text()?;
                check_name(&self.name).map_err(|error| entry.error(error))?;
            }
            "upgrade-mode" => {
                let modes = [UpgradeMode::Savepoint, UpgradeMode::LastState, UpgradeMode::Stateless];
                policy.upgrade_mode = modes[entry.one_of(&["savepoint", "last-state", "stateless"])?];
            }
            "health-timeout" => policy.health_timeout = entry.parsed()?,
            "healthy-after" => policy.healthy_after = entry.parsed()?,
            "savepoint-interval" => policy.savepoint_interval = Some(entry.parsed()?),
            "savepoint-keep" => policy.savepoint_keep = Some(entry.count()?),
            "savepoint-dir" => policy.savepoint_dir = Some(entry.text()?),
            "run" => entry.entries()?.iter().try_for_each(|entry| self.set_of_run(entry))?,
            _ => return Err(entry.unknown(&KEYS, &RUN_KEYS, "indent it below run")),
        }
        self.request.policy.check().map_err(|error| entry.at_line(error))
    }

    fn set_of_run(&mut self, entry: &Entry<'_>) -> Result<(), Failure> {
        let run = &mut self.request.run;
        match entry.pair.key.as_str() {
            "engine" => {
                let engines = ["flink", "process"];
                configure(run, entry, [("engine".to_owned(), engines[entry.one_of(&engines)?].to_owned())])?;
            }
            "jar" => {
                let text = entry.text()?;
                self.jar = entry.local_file(&text, is_jar_id(&text))?;
                run.jar_id = self.jar.is_none().then_some(text);
            }
            "class" => run.entry_class = Some(entry.text()?),
            "args" => run.program_args_list = Some(entry.list()?).filter(|args| !args.is_empty()),
            "parallelism" => run.parallelism = Some(entry.count()?),
            "classpath" => {
                for text in entry.list()? {
                    let is_package = !text.contains('/') && (text.contains(':') || !text.ends_with(".jar"));
                    self.class_path.push((text.clone(), entry.local_file(&text, is_package)?));
                }
            }
            "savepoint" => run.savepoint_path = Some(entry.text()?),
            "allow-non-restored-state" => {
                run.allow_non_restored_state = (entry.one_of(&["false", "true"])? == 1).then_some(true)
            }
            "config" => configure(run, entry, entry.map()?)?,
            "env" => configure(
                run,
                entry,
                entry.map()?.into_iter().map(|(name, value)| (format!("{ENV_PREFIX}{name}"), value)),
            )?,
            "mode" => run.options.mode = Some(entry.parsed()?),
            "flink-version" => run.options.flink_version = Some(entry.text()?),
            "labels" => run.options.labels = entry.map()?,
            "memory" => run.options.memory = Some(entry.parsed()?),
            "cpus" => run.options.cpus = Some(entry.parsed()?),
            "time-limit" => run.options.time_limit = Some(entry.parsed()?),
            "require" => run.options.require = entry.map()?,
            "priority" => run.options.priority = Some(entry.count()?),
            "secret-env" => run.options.secret_env = entry.map()?,
            "secret-files" => run.options.secret_files = entry.map()?,
            _ => return Err(entry.unknown(&RUN_KEYS, &KEYS, "it belongs at the top level")),
        }
        run.options = run.options.clone().validated().map_err(|error| entry.at_line(error))?;
        Ok(())
    }
}

/// True for `<uuid>_<file name>`, also in the form of an upload's `filename`.
fn is_jar_id(text: &str) -> bool {
    let id = flink_rest::upload::jar_id(text);
    id.split_once('_').is_some_and(|(uuid, _)| {
        uuid.len() == 36 && uuid.bytes().all(|it| it.is_ascii_hexdigit() || it == b'-')
    })
}

fn configure(
    run: &mut RunRequest,
    entry: &Entry<'_>,
    settings: impl IntoIterator<Item = (String, String)>,
) -> Result<(), Failure> {
    for (key, value) in settings {
        if run.flink_configuration.get_or_insert_default().insert(key.clone(), value).is_some() {
            return Err(entry.error(format_args!("{key} is set twice")));
        }
    }
    Ok(())
}

impl<'a> Entry<'a> {
    fn at_line(&self, text: impl Display) -> Failure {
        Failure::usage(format!("{}:{}: {text}", self.file.display(), self.pair.line))
    }

    fn error(&self, text: impl Display) -> Failure {
        self.at_line(format_args!("{}: {text}", self.pair.key))
    }

    /// `advice` applies to a key of the other level.
    fn unknown(&self, known: &[&str], elsewhere: &[&str], advice: &str) -> Failure {
        let key = self.pair.key.as_str();
        let hint = if elsewhere.contains(&key) {
            advice.to_owned()
        } else {
            format!("did you mean {}?", nearest(key, known))
        };
        self.at_line(format_args!("unknown key {key:?}; {hint}"))
    }

    /// No error quotes the value, which may be a credential.
    fn mismatch(&self, expected: &str, found: &Node) -> Failure {
        let found = match found {
            Node::Null => "no value",
            Node::Scalar(_) => "a single value",
            Node::List(_) => "a list",
            Node::Map(_) => "a mapping",
        };
        self.error(format_args!("expected {expected}, found {found}"))
    }

    fn text(&self) -> Result<String, Failure> {
        match &*self.pair.value {
            Node::Scalar(text) if !process_kit::text::trim(text).is_empty() => {
                Ok(process_kit::text::trim(text).to_owned())
            }
            Node::Scalar(_) => Err(self.mismatch("a value", &Node::Null)),
            other => Err(self.mismatch("a single value", other)),
        }
    }

    fn parsed<T: FromStr<Err: Display>>(&self) -> Result<T, Failure> {
        self.text()?.parse().map_err(|error| self.error(error))
    }

    fn count(&self) -> Result<u32, Failure> {
        let text = self.text()?;
        let count = text.parse().ok().filter(|count| *count > 0);
        count.ok_or_else(|| self.error(format_args!("expected a whole number above 0, found {text:?}")))
    }

    /// Returns the index of the value among `names`.
    fn one_of(&self, names: &[&str]) -> Result<usize, Failure> {
        let text = self.text()?;
        let index = names.iter().position(|name| name.eq_ignore_ascii_case(&text));
        index.ok_or_else(|| self.error(format_args!("expected {}, found {text:?}", names.join(" or "))))
    }

    fn list(&self) -> Result<Vec<String>, Failure> {
        let text = |item: &Node| match item {
            Node::Scalar(text) => Ok(text.clone()),
            other => {
                Err(self.mismatch("text in each item; quote one that is empty, null or has a colon", other))
            }
        };
        match &*self.pair.value {
            Node::Null => Ok(Vec::new()),
            Node::List(items) if items.len() > MAX_ENTRIES => {
                Err(self.error(format_args!("at most {MAX_ENTRIES} items are allowed")))
            }
            Node::List(items) => items.iter().map(|item| text(item)).collect(),
            other => Err(self.mismatch("a list such as [a, b]", other)),
        }
    }

    fn entries(&self) -> Result<Vec<Entry<'a>>, Failure> {
        match &*self.pair.value {
            Node::Null => Ok(Vec::new()),
            Node::Map(pairs) => Ok(pairs.iter().map(|pair| Entry { file: self.file, pair }).collect()),
            other => Err(self.mismatch("a mapping of key: value", other)),
        }
    }

    /// Nested keys are joined with dots, as in Flink's `config.yaml`.
    fn map(&self) -> Result<BTreeMap<String, String>, Failure> {
        let mut open: Vec<_> =
            self.entries()?.into_iter().map(|entry| (entry.pair.key.clone(), entry)).collect();
        let mut map = BTreeMap::new();
        for _ in 0..=MAX_ENTRIES {
            let Some((key, entry)) = open.pop() else { return Ok(map) };
            match &*entry.pair.value {
                Node::Map(_) => {
                    open.extend(entry.entries()?.into_iter().map(|it| (format!("{key}.{}", it.pair.key), it)))
                }
                Node::Scalar(_) if map.contains_key(&key) => {
                    return Err(entry.error(format_args!("{key} is set twice")));
                }
                Node::Scalar(text) => drop(map.insert(key, text.clone())),
                other => return Err(entry.mismatch("a single value", other)),
            }
        }
        Err(self.error(format_args!("at most {MAX_ENTRIES} entries are allowed")))
    }

    /// Returns the file that `text` names, relative to the YAML file. Without one, `text` must be an id.
    fn local_file(&self, text: &str, is_id: bool) -> Result<Option<PathBuf>, Failure> {
        let path = self.file.parent().unwrap_or(Path::new("")).join(text);
        match (path.is_file(), is_id) {
            (true, _) => Ok(Some(path)),
            (false, true) => Ok(None),
            (false, false) => Err(self.error(format_args!("there is no file {}", path.display()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Result<DeploymentFile, String> {
        let text = text.replace("JAR", "00000000-0000-4000-8000-000000000000_a.jar");
        DeploymentFile::parse(Path::new("d.yaml"), &text).map_err(|failure| failure.to_string())
    }

    #[test]
    fn values_stay_as_they_are_written() {
        let text = "---\nname: a\nupgrade-mode: Last-State\nrun:\n  jar: JAR\n  engine: flink\n  args: [--n, 010, 1.10, no, '']\n  \
                    config: {state: {backend.type: rocksdb}}\n  env: {TZ: UTC}\n  classpath: [lib:1, lib]\n  priority: 7\n---\n";
        let file = parse(text).unwrap();
        let request = json!(file.request);
        assert_eq!(
            (&request["upgrade-mode"], &request["run"]["priority"]),
            (&json!("last-state"), &json!(7))
        );
        assert_eq!(request["run"]["programArgsList"], json!(["--n", "010", "1.10", "no", ""]));
        let config =
            json!({ "engine": "flink", "state.backend.type": "rocksdb", format!("{ENV_PREFIX}TZ"): "UTC" });
        assert_eq!((&request["run"]["flinkConfiguration"], file.class_path.len()), (&config, 2));
    }

    #[test]
    fn an_error_names_its_line() {
        for (line, error) in [
            ("  paralelism: 2", "d.yaml:4: unknown key \"paralelism\"; did you mean parallelism?"),
            ("parallelism: 2", "d.yaml:4: unknown key \"parallelism\"; indent it below run"),
            ("  parallelism: two", "d.yaml:4: parallelism: expected a whole number"),
            ("  args: --a b", "d.yaml:4: args: expected a list"),
            ("  args: [a: b]", "d.yaml:4: args: expected text in each item"),
            ("  savepoint:", "d.yaml:4: savepoint: expected a single value, found no value"),
            ("  jar: JAR", "d.yaml:4: the key jar is repeated"),
            ("  classpath: [lib.jar]", "d.yaml:4: classpath: there is no file lib.jar"),
            ("  priority: 101", "d.yaml:4: priority: expected 1 to 100"),
            ("savepoint-keep: 41", "d.yaml:4: savepoint-keep: expected 1 to 40"),
            ("upgrade-mode: last", "d.yaml:4: upgrade-mode: expected savepoint or last-state or stateless"),
            ("---\nname: b", "d.yaml:5: name: a file has one deployment"),
        ] {
            let found = parse(&format!("name: a\nrun:\n  jar: JAR\n{line}\n")).unwrap_err();
            assert!(found.starts_with(error), "{found}");
        }
        assert!(parse("name:\u{a0}a\nrun: {}").unwrap_err().contains("no-break spaces"));
        assert_eq!(parse("name: a").unwrap_err(), "d.yaml: the key run.jar is missing");
    }
}
