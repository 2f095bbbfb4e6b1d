//! Keeps a run's arguments and settings off the command lines of Flink's scripts, and of the JVMs that those start.
//!
//! A script passes its arguments after the main class, where `java` expands no argument file. So the script gets a
//! placeholder for them, and `exec_hook.sh` takes over its last command. That writes the whole command into an
//! [argument file](crate::engine::argument_file), with the run's words in place of the placeholders.

use std::path::Path;
use std::{fs, io};

use job_guard::spec::Spec;

use super::conf;
use super::submission::configuration;
use crate::engine::argument_file::{ArgumentFile, is_java_8};
use crate::engine::process::{LaunchError, Start};
use crate::sandbox::inherited_variables;

const HOOK: &str = include_str!("exec_hook.sh");
const BASH_ENV: &str = "BASH_ENV";
/// The script to which those of a JobManager and a TaskManager leave the start of the JVM.
const CONSOLE_SCRIPT: &str = "flink-console.sh";

/// The words of a script's command line that only those may see who may change the run.
#[derive(Debug, Clone, Copy)]
pub(super) enum Private {
    Settings,
    Arguments,
}

impl Private {
    fn name(self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::Arguments => "arguments",
        }
    }
}

/// True if `script` ends in a command that the hook recognizes, and its Java reads argument files.
pub(super) fn fits(script: &Path) -> bool {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let starts_java = |text: &str| {
        let is_exec = |line: &str| line.trim_start().starts_with("exec ") && line.contains("JAVA_RUN");
        text.lines().next().is_some_and(|first| first.contains("bash")) && text.lines().any(is_exec)
    };
    let text = read(script);
    let console = || read(&script.canonicalize().unwrap_or_default().with_file_name(CONSOLE_SCRIPT));
    (starts_java(&text) || (text.contains(CONSOLE_SCRIPT) && starts_java(&console())))
        && !conf::java(&configuration(script)).is_some_and(|java| is_java_8(&java))
}

impl Start<'_> {
    /// Replaces the `private` ranges of a script's arguments by placeholders, and installs the hook. The ranges are in
    /// ascending order. Call it before the sandbox is prepared.
    pub(super) fn hook_script(
        &self,
        spec: &mut Spec,
        private: &[(Private, std::ops::Range<usize>)],
    ) -> Result<(), LaunchError> {
        if !fits(Path::new(&spec.program)) {
            if private.iter().any(|(_, range)| !range.is_empty()) {
                tracing::warn!(
                    job = %self.id,
                    script = spec.program,
                    "other accounts of this host can see the job's arguments; use Java 9 or later, and a script that \
                     starts it with exec \"$JAVA_RUN\""
                );
            }
            return Ok(());
        }
        let launch_dir = self.dir.launch_dir();
        let mut write = || -> io::Result<()> {
            for (kind, range) in private.iter().rev().filter(|(_, range)| !range.is_empty()) {
                let placeholder = format!("metastore-private:{}", kind.name());
                let words = Vec::from_iter(spec.args.splice(range.clone(), [placeholder]));
                ArgumentFile::create(self.dir, kind.name())?.write(&words)?;
            }
            self.dir.create()?;
            [&launch_dir, &self.dir.tmp_dir()].into_iter().try_for_each(fs::create_dir_all)?;
            conf::write_private(&launch_dir.join("exec-hook.sh"), HOOK.as_bytes())
        };
        write().map_err(|error| self.cannot_write_launch_files(&error))?;
        let inherited =
            || inherited_variables(self.options).find(|(name, _)| name == BASH_ENV)?.1.into_string().ok();
        let replaced = spec.env.remove(BASH_ENV).or_else(inherited);
        let variables = [
            // bash expands this value, and would misread a path with a dollar sign in it.
            (BASH_ENV, "$METASTORE_LAUNCH_DIR/exec-hook.sh".to_owned()),
            ("METASTORE_BASH_ENV", replaced.unwrap_or_default()),
            ("METASTORE_LAUNCH_DIR", launch_dir.display().to_string()),
            ("METASTORE_TMP_DIR", self.tmp_dir().display().to_string()),
        ];
        spec.env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
        Ok(())
    }
}
