//! Implements `metactl icp create`: creates a package from local files.

use std::path::PathBuf;

use clap::Args;
use ctl_client::{cli::Globals, client::packages::read_files, exit::CommandResult};
use records::PackageId;

use super::create_options::CreateOptions;

/// The flags of `icp create`.
#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Package to create.
    #[arg(value_name = "NAME:VERSION")]
    package: PackageId,
    /// Files and directories to include. A directory's content is added recursively, at the root of the package.
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    options: CreateOptions,
}

impl Create {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        self.options.run(globals, self.package, read_files(&self.paths).await?).await
    }
}
