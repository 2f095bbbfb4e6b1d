//! Implements `metactl icp`: the commands that manage packages.

mod archive;
mod check;
mod create;
mod create_options;
mod export;
mod import;
mod list;
mod node_status;
mod pull;
mod refs;
mod register;
mod remove;
mod status;
mod wait;

use clap::Subcommand;
use ctl_client::{cli::Globals, exit::CommandResult};

use self::{
    check::Check, create::Create, export::Export, import::Import, list::List, pull::Pull, refs::Refs,
    register::Register, remove::Remove, status::Status, wait::Wait,
};

const EXAMPLES: &str = "Examples:
  metactl icp create lib:1.0 target/lib.jar deps/      directories are added recursively
  metactl icp create lib:1.1 lib.jar --nodes majority --timeout 2m
  metactl icp register lib:1.0                         use the files in WORK-DIR/icp/lib/1.0 on every node
  metactl icp register lib:1.0 --from /opt/lib         copy from /opt/lib; icp.register-from must allow it
  metactl icp wait lib:1.1 --nodes all                 wait until every target node has a copy
  metactl icp list lib --status degraded,lost          filter by name and status
  metactl icp status lib:1.0
  metactl icp status --node n1                         compare a node's records with its disk
  metactl icp check lib:1.0 --repair                   verify every copy and repair the damaged ones
  metactl icp pull lib:1.0 --node n3                   prefetch it before a job needs it
  metactl icp refs lib:1.0                             list the runs, jobs and nodes that use it
  metactl icp export lib:1.0 lib-1.0.tar               write an archive for metactl icp import
  metactl icp remove lib:1.0                           remove it once its jobs have ended
  metactl icp remove lib:1.0 --force                   remove it now, ending the jobs that use it";

/// Manage packages: named, versioned sets of files that are stored on nodes.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Icp {
    /// Create a package from local files and copy it to the nodes.
    Create(Create),
    /// Create a package from files that are already on the nodes and identical on all of them.
    Register(Register),
    /// List the packages.
    List(List),
    /// Show a package's status on each node, or the packages of one node.
    Status(Status),
    /// Verify a package's checksums on every node.
    Check(Check),
    /// Fetch a package to a node before a job needs it.
    Pull(Pull),
    /// List the runs, jobs and nodes that reference a package.
    Refs(Refs),
    /// Wait until a package is READY and present on the given nodes.
    Wait(Wait),
    /// Write a package to a tar archive.
    Export(Export),
    /// Create a package from an exported archive, or restore a LOST one.
    Import(Import),
    /// Remove a package, and list what still references it.
    Remove(Remove),
}

impl Icp {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Create(create) => create.run(globals).await,
            Self::Register(register) => register.run(globals).await,
            Self::List(list) => list.run(globals).await,
            Self::Status(status) => status.run(globals).await,
            Self::Check(check) => check.run(globals).await,
            Self::Pull(pull) => pull.run(globals).await,
            Self::Refs(refs) => refs.run(globals).await,
            Self::Wait(wait) => wait.run(globals).await,
            Self::Export(export) => export.run(globals).await,
            Self::Import(import) => import.run(globals).await,
            Self::Remove(remove) => remove.run(globals).await,
        }
    }
}
