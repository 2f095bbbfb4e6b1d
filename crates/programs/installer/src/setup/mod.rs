//! Creates and maintains a cluster directory: the CA, the keys for secrets, and the files of processes and users.
//!
//! These commands work on local files and contact no cluster. `cluster install` and `cluster push`
//! distribute the result.

mod cert;
mod directory;
mod hosts;
mod init;
mod issuer;
mod location;
pub mod members;
mod names;
mod render;
mod rotate;
mod state;
mod survival;
mod upgrade;

pub(crate) use cert::Cert;
pub(crate) use hosts::{HOSTING_PORT, Hosts, PORT_STEP, SEPARATE_JOBMASTERS, parse as parse_host};
pub(crate) use init::{AddHost, Init, RemoveHost};
pub(crate) use issuer::Validity;
pub use issuer::{Issuer, read_keys};
pub use location::Location;
pub(crate) use location::{home, is_default, is_directory, remember};
pub use names::reserve_certificate_names;
pub use render::REMOVED_KEY_FILE;
pub(crate) use rotate::RotateCa;
pub use state::{Kind, Process};
pub use survival::{Placement, Survival};

/// The last sentence of a command that changed files of processes.
const DISTRIBUTE: &str = "This takes effect after metactl cluster push; no restart is needed.";
