//! Implements what `metactl icp create` and `import` share: their flags and their output.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    client::packages::{Content, Create},
    exit::CommandResult,
    show,
};
use records::PackageId;

use crate::commands::jobs::request_id::RequestId;

/// The flags that `icp create` and `icp import` share.
#[derive(Debug, Args)]
pub(crate) struct CreateOptions {
    /// Nodes that must store the package: all, majority, or a comma-separated list of names.
    #[arg(long, default_value = "all")]
    nodes: String,
    /// Return after the upload, without waiting for the nodes to fetch the package.
    #[arg(long)]
    no_wait: bool,
    /// Timeout for the whole create.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
    /// Store the files without their executable bits, and omit empty directories.
    #[arg(long)]
    ignore_modes: bool,
    #[command(flatten)]
    request_id: RequestId,
}

impl CreateOptions {
    /// Creates a package and prints its status.
    pub(crate) async fn run(self, globals: &Globals, package: PackageId, content: Content) -> CommandResult {
        let content = if self.ignore_modes { content.without_modes() } else { content };
        let files: Vec<_> = content.files.iter().map(|file| (&file.path, &file.blake3)).collect();
        let request_id = Some(self.request_id.of(&(package.to_string(), files)));
        let Self { nodes, timeout, .. } = self;
        let create =
            Create { package, content, nodes, timeout, waits: !self.no_wait, is_private: false, request_id };
        let created = create.run(globals.client()).await?;
        show::result(globals, &created, format!("{} {}", create.package, created.status()))
    }
}
