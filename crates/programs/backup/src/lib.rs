//! Saves, verifies and restores backups, and implements `metactl backup`.
//!
//! A backup is a snapshot of the store together with the files of the packages that the snapshot names. It is stored
//! in a directory or an S3 bucket, and may be encrypted. [`Backup`] is the command. `cluster restore` opens a backup
//! through [`Source`], and sends it to the hosts with a [`Reader`].
//!
//! | module | responsibility |
//! |---|---|
//! | `commands` | `save`, `schedule`, `list`, `verify`, `restore` and `copy` |
//! | `inventory` | the packages that a snapshot's records name |
//! | `reader`, `writer` | reading and verifying a backup; writing, publishing and deleting one |
//! | `catalog`, `retention` | the names, the list and the order of backups; which of them are kept |
//! | `format` | the files of one backup, and its index |
//! | `upgrade` | converting the index of an earlier release |
//! | `storage`, `encryption` | single files, local or in S3, and their encryption with age |

// `println!` panics on a closed pipe, so all output goes through `ctl_client::show`.
#![warn(clippy::print_stdout)]

mod catalog;
mod commands;
mod encryption;
mod format;
mod inventory;
mod reader;
mod retention;
mod storage;
mod upgrade;
mod writer;

pub use self::{
    catalog::newest_of_cluster,
    commands::{Backup, Source},
    format::Index,
    inventory::is_needed,
    reader::Reader,
};
