//! Asks the store whether a new certificate would get what a former user has left. The directory knows no tokens.

use std::path::Path;

use ctl_client::{
    cli::Globals,
    context::Settings,
    exit::{CONFLICT, Failure},
    show,
};

use super::History;
use crate::setup::members;

/// Does nothing unless `cluster install` has started the cluster, which otherwise may not exist yet.
pub(crate) async fn check_new_user(base: &Globals, directory: &Path, name: &str) -> Result<(), Failure> {
    if History::read(directory)?.cluster_ids.is_empty() {
        return Ok(());
    }
    let check = async {
        let context = Some(members::administrator_context(directory)?);
        let admin = Settings { context, ..Settings::default() }.resolve(base)?;
        admin.client().check_inheritance(name, show::now_ms()).await
    };
    check.await.map_err(|failure| {
        if failure.code == CONFLICT {
            return failure;
        }
        failure.with_note(&format!(
            "to issue it without asking the store who had the name {name}, pass --inherit"
        ))
    })
}
