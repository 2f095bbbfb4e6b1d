//! Implements `metactl cluster local`: prepares a Flink with the plugin, and becomes `metastored standalone`.

use std::ffi::OsString;
use std::fs;
use std::io::Seek as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use ctl_client::{
    exit::{CommandResult, Failure},
    local::metastored::metastored,
};

use crate::{installation::absolute_path, site::Flink};

const DOWNLOADED_VERSION: &str = "2.3.0";
/// More than a laptop has cores, so that an upgrade finds slots beside the running job.
const SLOTS: &str = "16";
/// Where the package, the archive and a checkout have these scripts.
const GET_FLINK: [&str; 3] = ["share/metastore/get-flink.sh", "bin/get-flink.sh", "../deploy/get-flink.sh"];
const INSTALL_PLUGIN: [&str; 3] = [
    "share/metastore/integrations/flink-ha/install.sh",
    "integrations/flink-ha/install.sh",
    "../integrations/flink-ha/install.sh",
];

const EXAMPLES: &str = "Examples:
  metactl cluster local
  metactl cluster local --flink flink-1.20.5-bin-scala_2.12.tgz
  metactl cluster local --dir second -- --ports free

The cluster is not secured, and listens only on loopback. The next start in the same directory continues its deployments.";

/// The flags of `cluster local`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Local {
    /// Flink's binary archive or an unpacked one, which is copied. By default, the first start downloads Flink with pip.
    #[arg(long, value_name = "PATH")]
    flink: Option<PathBuf>,
    /// The directory for Flink, the store, the jobs' state and the log.
    #[arg(long, value_name = "DIR", default_value = "metastore-local")]
    dir: PathBuf,
    /// Further flags of `metastored standalone`.
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<OsString>,
}

impl Local {
    pub(crate) fn run(self) -> CommandResult {
        let (dir, install_plugin) = (absolute_path(&self.dir), shipped(INSTALL_PLUGIN)?);
        if dir.to_string_lossy().contains(|letter: char| letter.is_whitespace() || letter == ':') {
            return Err(Failure::usage(format!(
                "Flink does not run in {}: pass --dir with a path that has no space or colon",
                dir.display()
            )));
        }
        let given = self.flink.as_deref().map(Flink::open).transpose()?;
        let (home, state, log) = (dir.join("flink"), dir.join("state"), dir.join("metastored.log"));
        fs::create_dir_all(&state).map_err(|error| Failure::of_file(&state, error))?;
        match given {
            given if !home.exists() => obtain(given, &dir, &home)?,
            Some(given) if given.home_on_hosts != Flink::open(&home)?.home_on_hosts => {
                return Err(Failure::usage(format!(
                    "{} is another version of Flink: delete it, or pass another --dir",
                    home.display()
                )));
            }
            Some(_) | None => {}
        }
        run_script(
            Command::new("bash").arg(install_plugin).arg(&home),
            "failed to install the plugin for Flink",
        )?;
        eprintln!("Flink is in {}, and the log in {}", home.display(), log.display());
        eprintln!(
            "If you also use another cluster, select this one with: unset METACTL_ENDPOINTS METACTL_DISPATCHER; export METACTL_CONTEXT="
        );
        // As variables, so that `--set` overrides them.
        let error = Command::new(metastored())
            .arg("standalone")
            .args(&self.flags)
            .env("METASTORED_DATA_DIR", dir.join("data"))
            .env("METASTORED_LOG_OUTPUT", log)
            .env("METASTORED_ENGINE_FLINK_HOME", home)
            .env("METASTORED_ENGINE_FLINK_STATE_DIR", state)
            .env("METASTORED_DISPATCHER_SLOTS", SLOTS)
            .exec();
        Err(Failure::of_file(&metastored(), error))
    }
}

/// Copies or downloads Flink. `home` appears only once it is complete.
fn obtain(given: Option<Flink>, dir: &Path, home: &Path) -> Result<(), Failure> {
    let failed = |error| Failure::of_file(home, error);
    let scratch = tempfile::tempdir_in(dir).map_err(failed)?;
    let staged = scratch.path().join(format!("flink-{DOWNLOADED_VERSION}"));
    if let Some(flink) = given {
        let mut archive = tempfile::tempfile_in(dir).map_err(failed)?;
        flink.pack(&mut archive).and_then(|()| archive.rewind()).map_err(failed)?;
        tar::Archive::new(archive).unpack(&staged).map_err(failed)?;
    } else {
        eprintln!("downloading Flink {DOWNLOADED_VERSION} with pip");
        let problem = "failed to download Flink (--flink takes Flink's binary archive instead)";
        run_script(
            Command::new("bash").arg(shipped(GET_FLINK)?).arg(scratch.path()).arg(DOWNLOADED_VERSION),
            problem,
        )?;
    }
    fs::rename(staged, home).map_err(failed)
}

/// Returns the first of `paths` that exists. They are relative to the parent of this program's directory.
fn shipped(paths: [&str; 3]) -> Result<PathBuf, Failure> {
    let prefix = std::env::current_exe()?.with_file_name("..");
    let found = paths.iter().map(|path| prefix.join(path)).find(|path| path.is_file());
    found.ok_or_else(|| {
        Failure::failed(format!(
            "{} is missing: use the metactl of the package or the archive",
            prefix.join(paths[0]).display()
        ))
    })
}

fn run_script(command: &mut Command, problem: &str) -> Result<(), Failure> {
    let output = command.output().map_err(|error| Failure::failed(format!("{problem}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Failure::failed(format!("{problem}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}
