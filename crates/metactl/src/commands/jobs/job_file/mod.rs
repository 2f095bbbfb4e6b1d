//! Reads the YAML file of a deployment or a schedule: its name, its settings and its run.

mod entry;
mod flink_list;

use std::fmt::Display;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use process_kit::yaml::{Documents, ScanError};
use records::Rejection;
use records::record::ENV_PREFIX;
use rest_model::RunRequest;

pub use self::entry::Entry;
use crate::exit::Failure;

const MAX_BYTES: usize = 64 << 10;

const RUN_KEYS: [&str; 21] = [
    "engine",
    "mode",
    "flink-version",
    "standby",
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

/// The keys of one kind of file, besides `name`, `team` and `run`.
pub trait Settings: Default {
    /// What the file defines.
    const KIND: &str;
    /// The keys of the top level.
    const KEYS: &[&str];
    /// The keys that have no default, besides `name` and `run.jar`.
    const REQUIRED: &[&str] = &[];

    fn check_name(name: &str) -> Result<(), Rejection>;

    /// Takes the value of one of its keys.
    fn set(&mut self, entry: &Entry<'_>) -> Result<(), Failure>;
}

/// The content of a file.
#[derive(Debug, Default)]
pub struct JobFile<S> {
    pub name: String,
    pub team: Option<String>,
    pub settings: S,
    /// The run without its class path, which has to be deployed first.
    pub run: RunRequest,
    /// The local JAR, unless the request names an uploaded one.
    pub jar: Option<PathBuf>,
    /// Each entry of the class path, with its local file unless it names a package.
    pub class_path: Vec<(String, Option<PathBuf>)>,
}

impl<S: Settings> JobFile<S> {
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
            return Err(invalid(&format_args!("a {}'s file has at most {MAX_BYTES} bytes", S::KIND)));
        }
        Self::parse(path, &process_kit::text::decode(&bytes).map_err(|error| invalid(&error))?)
    }

    pub fn parse(path: &Path, text: &str) -> Result<Self, Failure> {
        let syntax = |error: ScanError| {
            let line = error.marker().line();
            // Text that is copied from a web page has them.
            let is_pasted = text.lines().take(line).any(|line| line.contains('\u{a0}'));
            // YAML gives these characters a meaning, and cron expressions, placeholders and passwords have them.
            let needs_quotes = |line: &str| {
                [": *", ": @", " ${", "[${", "=${", " !", "[!"].iter().any(|start| line.contains(start))
            };
            let hint = match text.lines().nth(line.saturating_sub(1)) {
                _ if is_pasted => "; replace the no-break spaces with spaces",
                Some(line) if needs_quotes(line) => "; put the value in quotes",
                _ => "",
            };
            Failure::usage(format!("{}:{line}: {}{hint}", path.display(), error.info()))
        };
        let (mut documents, mut pairs) = (Documents::strict(text), Vec::new());
        while let Some(next) = documents.next_mapping().map_err(syntax)? {
            if let Some(pair) = next.first().filter(|_| !pairs.is_empty()) {
                return Err(Entry { file: path, pair }
                    .error(format_args!("a file has one {}, but a second document starts here", S::KIND)));
            }
            pairs.extend(next);
        }
        let mut parsed = Self::default();
        pairs.iter().try_for_each(|pair| parsed.set(&Entry { file: path, pair }))?;
        let lacks_jar = parsed.jar.is_none() && parsed.run.jar_id.is_none();
        let required = S::REQUIRED.iter().map(|key| (*key, !pairs.iter().any(|pair| pair.key == *key)));
        match [("name", parsed.name.is_empty()), ("run.jar", lacks_jar)]
            .into_iter()
            .chain(required)
            .find(|(_, is_missing)| *is_missing)
        {
            Some((key, _)) => Err(Failure::usage(format!("{}: the key {key} is missing", path.display()))),
            None => Ok(parsed),
        }
    }

    fn set(&mut self, entry: &Entry<'_>) -> Result<(), Failure> {
        match entry.key() {
            "name" => {
                self.name = entry.text()?;
                S::check_name(&self.name).map_err(|error| entry.error(error))
            }
            "team" => {
                let team = self.team.insert(entry.text()?);
                records::teams::check_name(team).map_err(|error| entry.error(error))
            }
            "run" => entry.entries()?.iter().try_for_each(|entry| self.set_of_run(entry)),
            key if S::KEYS.contains(&key) => self.settings.set(entry),
            _ => Err(entry.unknown(S::KEYS, &RUN_KEYS, "indent it below run")),
        }
    }

    fn set_of_run(&mut self, entry: &Entry<'_>) -> Result<(), Failure> {
        let run = &mut self.run;
        match entry.key() {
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
            "config" => configure(run, entry, entry.flink_settings()?)?,
            "env" => configure(
                run,
                entry,
                entry.map()?.into_iter().map(|(name, value)| (format!("{ENV_PREFIX}{name}"), value)),
            )?,
            "mode" => run.options.mode = Some(entry.parsed()?),
            "flink-version" => run.options.flink_version = Some(entry.text()?),
            "standby" => {
                let count = entry.text()?.parse().map_err(|_| entry.error("expected a whole number"))?;
                run.options.standby = Some(count);
            }
            "labels" => run.options.labels = entry.map()?,
            "memory" => run.options.memory = Some(entry.parsed()?),
            "cpus" => run.options.cpus = Some(entry.parsed()?),
            "time-limit" => run.options.time_limit = Some(entry.parsed()?),
            "require" => run.options.require = entry.map()?,
            "priority" => run.options.priority = Some(entry.count()?),
            "secret-env" => run.options.secret_env = entry.map()?,
            "secret-files" => run.options.secret_files = entry.map()?,
            _ => return Err(entry.unknown(&RUN_KEYS, S::KEYS, "it belongs at the top level")),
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
