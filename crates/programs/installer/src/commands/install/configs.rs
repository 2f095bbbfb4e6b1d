//! Gives a host the config that the cluster directory has for a process, and adds the keys of Flink to one that exists.

use ctl_client::exit::{CONFLICT, Failure};
use serde_json::json;

use super::Installer;
use crate::{
    installation::{ConfigFile, config},
    setup::Process,
    site::{Script, warn},
};

const HOME: &str = "engine.flink.home";
const OTHER_HOMES: &str = "engine.flink.other-homes";
const STATE_DIR: &str = "engine.flink.state-dir";

/// The values of the flags for [`HOME`] and [`STATE_DIR`].
type FlinkValues<'a> = Option<[&'a str; 2]>;

fn settings(flink: FlinkValues<'_>) -> impl Iterator<Item = (&str, &str)> {
    [HOME, STATE_DIR].into_iter().zip(flink.into_iter().flatten())
}

/// JSON's strings are valid TOML.
fn line((key, value): (&str, &str)) -> String {
    format!("{key} = {}\n", json!(value))
}

impl Installer<'_> {
    pub(super) fn configure(&self, process: &Process, flink: FlinkValues<'_>) -> Result<(), Failure> {
        let site = self.site;
        if let Some(printed) =
            self.survey.host(&process.host).and_then(|host| host.configs.get(&process.kind))
        {
            return self.add_flink(process, printed, flink);
        }
        let source = format!("the config is from {}", site.saved_config_path(process)?.display());
        let text = self.first_config(process, flink).map_err(|failure| failure.with_note(&source))?;
        site.configure_unit(process, &text)?;
        let Err(failure) = site.check_config(process, false) else { return Ok(()) };
        // The next attempt then takes the corrected config from the cluster directory.
        site.run(&process.host, Script::Files, &["rm", &site.config(process.kind)])?;
        Err(failure.with_note(&source))
    }

    /// Returns the text for a host without a config, and gives that host the installations of Flink that it names.
    fn first_config(&self, process: &Process, flink: FlinkValues<'_>) -> Result<String, Failure> {
        let text = self.site.saved_config(process)?;
        // The check on the host explains a syntax error.
        let saved = ConfigFile::parse(&text).unwrap_or_default();
        let mut wanted = saved.clone();
        if self.discards_saved_flink {
            [HOME, OTHER_HOMES, STATE_DIR].into_iter().for_each(|key| wanted.remove(key));
        } else if process.runs_jobs() {
            for home in saved.text(HOME).into_iter().chain(saved.list(OTHER_HOMES)) {
                if self.provide_flink(process, home)? {
                    continue;
                }
                match flink {
                    Some([given, _]) if Some(home) == saved.text(HOME) => {
                        warn(format!("{} had the Flink in {home}, and now uses {given}", process.name));
                        wanted.set(HOME, given);
                    }
                    _ => {
                        let text = format!(
                            "no host has the Flink in {home}: install it there, or remove it from the config"
                        );
                        return Err(Failure::new(CONFLICT, text));
                    }
                }
            }
        }
        let missing: String =
            settings(flink).filter(|(key, _)| wanted.text(key).is_none()).map(line).collect();
        Ok(with_lines(&if wanted == saved { text } else { wanted.to_string() }, &missing))
    }

    /// Copies a Flink from another host, unless the node's host has it. Returns false if no host has it.
    fn provide_flink(&self, node: &Process, home: &str) -> Result<bool, Failure> {
        let home = home.trim_end_matches('/');
        for source in [node].into_iter().chain(self.nodes()) {
            if self.site.has_directory(&source.host, &format!("{home}/lib"))? {
                return self.site.copy_flink(node, home, &source.host).map(|()| true);
            }
        }
        Ok(false)
    }

    /// Adds the keys of Flink that a host's config lacks.
    fn add_flink(&self, process: &Process, printed: &str, flink: FlinkValues<'_>) -> Result<(), Failure> {
        let Self { site, survey, .. } = self;
        let (missing, set): (Vec<_>, Vec<_>) =
            settings(flink).partition(|(key, _)| config::value(printed, key).is_empty());
        for (key, _) in set.into_iter().filter(|(key, value)| config::value(printed, key) != *value) {
            warn(format!("{} keeps its own {key}, {}", process.name, config::value(printed, key)));
        }
        if missing.is_empty() {
            return site.check_config(process, false);
        }
        let before = site.read_config(process)?;
        site.write_config(process, &with_lines(&before, &missing.into_iter().map(line).collect::<String>()))?;
        if let Err(failure) = site.check_config(process, false) {
            site.write_config(process, &before)?;
            return Err(failure);
        }
        if survey.running(process).is_some() {
            warn(format!("{0} uses Flink after a restart: run metactl cluster restart {0}", process.name));
        }
        Ok(())
    }
}

/// Adds lines to a config, before its first table.
fn with_lines(text: &str, lines: &str) -> String {
    let is_table = |line: &&str| line.starts_with('[');
    let top: String = text.split_inclusive('\n').take_while(|line| !is_table(line)).collect();
    let separator = if top.is_empty() || top.ends_with('\n') { "" } else { "\n" };
    format!("{top}{separator}{lines}{}", &text[top.len()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_keys_belong_to_no_table() {
        assert_eq!(with_lines("a = 1", "b = 2\n"), "a = 1\nb = 2\n");
        assert_eq!(
            with_lines("a = 1\n[log]\nlevel = 'x'\n", "b = 2\n"),
            "a = 1\nb = 2\n[log]\nlevel = 'x'\n"
        );
    }
}
