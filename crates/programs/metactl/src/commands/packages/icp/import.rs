//! Implements `metactl icp import`: creates or restores a package from an archive that `export` wrote.

use std::path::PathBuf;

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure},
};
use records::PackageId;

use super::{archive, create_options::CreateOptions};

const EXAMPLES: &str = "Examples:
  metactl icp import lib-1.0.tar                    under its original name and version
  metactl icp import lib-1.0.tar --as lib:1.0-eu --nodes majority

Exits 2 and changes nothing if the archive is damaged, truncated or not from metactl icp export.";

/// The flags of `icp import`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Import {
    /// Archive that `icp export` wrote.
    file: PathBuf,
    /// Import under this name and version [default: those in the archive]
    #[arg(long = "as", value_name = "NAME:VERSION")]
    package: Option<PackageId>,
    #[command(flatten)]
    options: CreateOptions,
}

impl Import {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let spool = ctl_client::local::private::temp_dir()?;
        let list = archive::unpack(&self.file, spool.path())?;
        let package = match self.package {
            Some(package) => package,
            None => PackageId::new(&list.name, &list.version).map_err(|rejection| {
                Failure::usage(format!(
                    "{}: {}; choose a name with --as",
                    self.file.display(),
                    rejection.text
                ))
            })?,
        };
        self.options.run(globals, package, list.content).await
    }
}
