//! Keeps a run's arguments and JVM options off the command line of `java`, which every account of the host can read.
//!
//! `java` expands an `@FILE` only before the main class. So the file has the main class too, and a system property
//! repeats for `ps` what is not private:
//!
//! ```text
//! java DEFAULTS -Dmetastore.command=com.example.Main @/var/lib/metastore/work/jobs/JOB/1/launch/arguments
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::blocking::blocking;
use job_guard::logs;
use job_guard::spec::{AttemptDir, Limits, Spec};
use tokio::sync::OnceCell;

use super::flink::conf::write_private;
use super::helper::{Helper, Program};
use super::process::find_program;
use super::self_test::job_variables;
use crate::config::NodeOptions;
use crate::sandbox::{inherited_variables, java_paths};

const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";
const COMMAND_PROPERTY: &str = "-Dmetastore.command=";
/// A file that does not exist, and which a `java` with argument files therefore names in an error.
const MISSING_FILE: &str = "no-such-argument-file";
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// A file of an attempt with arguments of `java`. It is deleted when the attempt ends.
pub(super) struct ArgumentFile(PathBuf);

impl ArgumentFile {
    /// Creates an empty file. Call it before the sandbox is prepared, which lets the job's user read it.
    pub(crate) fn create(dir: &AttemptDir, name: &str) -> io::Result<Self> {
        let path = dir.launch_dir().join(name);
        dir.create().and_then(|()| std::fs::create_dir_all(dir.launch_dir()))?;
        write_private(&path, b"")?;
        Ok(Self(path))
    }

    pub(crate) fn write(&self, arguments: &[String]) -> io::Result<()> {
        write_private(&self.0, content(arguments).as_bytes())
    }

    /// Moves the spec's arguments from index `from` on into the file. `ps` gets `shown` in their place.
    pub(crate) fn take_from(
        &self,
        spec: &mut Spec,
        from: usize,
        shown: &str,
        options: &NodeOptions,
    ) -> io::Result<()> {
        self.write(&spec.args.split_off(from))?;
        put_own_jvm_first(spec, options);
        spec.args.extend([format!("{COMMAND_PROPERTY}{shown}"), format!("@{}", self.0.display())]);
        Ok(())
    }
}

/// If the library path has a JVM, `java` puts its own first and executes itself again, with the file's content on its command
/// line. It does not if its own is first already. `flink/exec_hook.sh` does the same.
fn put_own_jvm_first(spec: &mut Spec, options: &NodeOptions) {
    let inherited =
        || inherited_variables(options).find(|(name, _)| name == LIBRARY_PATH)?.1.into_string().ok();
    let Some(path) = spec.env.get(LIBRARY_PATH).cloned().or_else(inherited) else { return };
    if (path.contains("lib/server") || path.contains("lib/client"))
        && let Ok(java) = Path::new(&spec.program).canonicalize()
        && let Some(lib) = java.ancestors().nth(2).map(|home| home.join("lib"))
        && lib.join("server").is_dir()
    {
        spec.env.insert(LIBRARY_PATH.to_owned(), format!("{lib}/server:{lib}:{path}", lib = lib.display()));
    }
}

/// Returns the content of a file with these arguments.
pub(super) fn content(arguments: &[String]) -> String {
    let line = |argument: &String| {
        let escaped =
            argument.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n").replace('\r', r"\r");
        format!("\"{escaped}\"\n")
    };
    arguments.iter().map(line).collect()
}

/// Java 8 has no argument files. It is the last version with an `rt.jar`.
pub(super) fn is_java_8(java: &Path) -> bool {
    let program = java.canonicalize().ok();
    let runtimes = ["../lib/rt.jar", "../jre/lib/rt.jar"];
    program.is_some_and(|program| runtimes.iter().any(|runtime| program.with_file_name(runtime).exists()))
}

/// Knows whether `engine.process.java` reads argument files.
#[derive(Debug, Default)]
pub(crate) struct ArgumentFileSupport {
    /// The result for a script, behind which there may be any Java, or none.
    of_script: OnceCell<bool>,
}

impl ArgumentFileSupport {
    /// In doubt it is true: a failed start is better than exposed arguments.
    pub(crate) async fn is_present(&self, options: &NodeOptions, work_dir: &Path) -> bool {
        let name = options.config.java.clone();
        let found =
            blocking(move || find_program(&name).map(|java| (java_paths(&java), is_java_8(&java), java)));
        match found.await {
            Ok((tools, is_java_8, _)) if tools.len() > 1 => !is_java_8,
            Ok((tools, _, script)) => {
                let result = self.of_script.get_or_try_init(|| probe(options, work_dir, script, tools)).await;
                result.copied().unwrap_or_else(|reason| {
                    tracing::info!(
                        reason,
                        "failed to test engine.process.java; assuming that it reads argument files"
                    );
                    true
                })
            }
            Err(_) => true,
        }
    }
}

/// Runs a script that stands for `java`, and returns whether it reads argument files.
async fn probe(
    options: &NodeOptions,
    work_dir: &Path,
    path: PathBuf,
    tools: Vec<PathBuf>,
) -> Result<bool, String> {
    let (helper, args) =
        (Helper::new(work_dir, "argument-file-test"), vec!["-version".into(), format!("@{MISSING_FILE}")]);
    let program =
        Program { path, args, variables: job_variables(), limits: Limits::default(), timeout: PROBE_TIMEOUT };
    let exit = helper.run(options, program, move || Ok(tools)).await?;
    let dir = helper.dir.clone();
    let output = blocking(move || {
        ["stdout", "stderr"].map(|stream| logs::last_lines(dir.path(), stream, 20)).concat()
    });
    if output.await.contains(&format!("could not open `{MISSING_FILE}'")) {
        return Ok(true);
    }
    if !exit.is_success() {
        return Err("it fails to print its version".to_owned());
    }
    tracing::warn!(
        "engine.process.java reads no argument files, so other accounts of this host can see the arguments and JVM \
         options of jobs; use Java 9 or later"
    );
    Ok(false)
}
