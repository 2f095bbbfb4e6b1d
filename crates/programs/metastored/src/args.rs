//! Defines the command line of `metastored`.

use clap::{Parser, Subcommand, ValueEnum};
use server_runtime::BootArgs;

use crate::restore::RestoreArgs;
use crate::salvage::SalvageArgs;

const EXAMPLES: &str = "Examples:
  metastored standalone                              all roles in one process, for evaluation
  metastored replica --config conf/replica.toml
  metastored dispatcher --config conf/dispatcher.toml --set node.name=d1
  metastored jobmaster --config conf/jobmaster.toml --print-config
  metastored etcd --name infra0 --data-dir /var/lib/etcd

Config precedence, highest first: --set, METASTORED_* environment variables, the config file, defaults.";

/// Metastore server: a Raft-replicated store with etcd's API, and the dispatchers and nodes that run jobs on it
#[derive(Debug, Parser)]
#[command(name = "metastored", version = env!("METASTORE_VERSION"), after_help = EXAMPLES, disable_help_subcommand = true)]
pub(crate) struct Cli {
    /// The role or command to run.
    #[command(subcommand)]
    pub role: Role,
}

/// The subcommands: the server roles and the offline tools.
#[derive(Debug, Subcommand)]
pub(crate) enum Role {
    /// Run a replica: a member of the Raft-replicated store, which serves etcd's API
    Replica(BootArgs),
    /// Run a dispatcher, which serves the REST API, admits runs and places jobs
    Dispatcher(BootArgs),
    /// Run a node, which stores packages and runs jobs
    Jobmaster(BootArgs),
    /// Run a replica, a dispatcher and a node in one process, for evaluation and development
    Standalone {
        /// The flags every role has.
        #[command(flatten)]
        boot: BootArgs,
        /// Ports to listen on
        #[arg(long, value_enum, default_value = "default")]
        ports: Ports,
    },
    /// Run a replica with etcd's flags: replace `etcd` with `metastored etcd`
    #[command(disable_help_flag = true)]
    Etcd {
        /// etcd's flags; --help lists them
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAG")]
        flags: Vec<String>,
    },
    /// Release the lease of a dead dispatcher or node on this host, so that its work moves at once
    #[command(subcommand)]
    Release(Leased),
    /// Create a replica's data directory from a snapshot, or from the data directory of a stopped etcd
    Restore(RestoreArgs),
    /// Save what is readable in a damaged data directory as a snapshot, and list what is dropped
    Salvage(SalvageArgs),
    /// Print the annotated config file of a role
    #[command(hide = true)]
    Conf {
        /// Role whose config file to print
        role: ConfRole,
    },
    /// Print the OpenAPI description of the dispatcher's REST API
    #[command(hide = true)]
    Openapi,
}

/// A role that holds a lease in a store outside its process, with the flags that it was started with.
#[derive(Debug, Subcommand)]
pub(crate) enum Leased {
    /// Release the lease of the dead dispatcher that had this config
    Dispatcher(BootArgs),
    /// Confirm that the jobs of the dead node that had this config are dead, and release its lease
    Jobmaster(BootArgs),
}

/// Which ports standalone listens on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Ports {
    /// The configured ports; by default 2379, 2380, 8081 and 8092
    Default,
    /// Free ports that the operating system chooses
    Free,
}

/// A role that has a config file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConfRole {
    /// conf/replica.toml
    Replica,
    /// conf/dispatcher.toml
    Dispatcher,
    /// conf/jobmaster.toml
    Jobmaster,
    /// conf/standalone.toml
    Standalone,
}
