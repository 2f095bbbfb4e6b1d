//! Provides what all commands of `metactl` share, including those of the crates `backup` and `installer`.
//!
//! [`context`] resolves flags, variables and a context file into [`cli::Globals`]. A command gets a [`client::Client`]
//! from those, prints its result through [`show`], and returns an exit code or an [`exit::Failure`].
//!
//! | module | responsibility |
//! |---|---|
//! | [`context`], [`cli`] | which cluster a command addresses, with which credential and output format |
//! | [`client`] | the operations on a cluster, through a dispatcher's REST API or in the store |
//! | [`store`] | the gRPC connection to one replica |
//! | [`pool`] | the connections that a command keeps between its requests |
//! | [`address`], [`tls`] | the addresses of replicas and dispatchers; the client's TLS files |
//! | [`show`], [`exit`] | output and progress; failures and exit codes |
//! | [`local`] | this machine's files, signals and `metastored` |

// `println!` panics on a closed pipe, so all output goes through `show`.
#![warn(clippy::print_stdout)]

pub mod address;
pub mod cli;
pub mod client;
pub mod context;
pub mod exit;
pub mod local;
pub mod pool;
pub mod show;
pub mod store;
pub mod tls;
