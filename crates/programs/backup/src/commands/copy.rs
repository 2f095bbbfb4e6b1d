//! Implements `metactl backup copy`: writes a backup to another place, with other recipients or none.

use clap::Args;
use ctl_client::{cli::Globals, exit::CommandResult};

use super::{Source, Target, write_one};
use crate::format::Index;

const ABOUT: &str = "\
What is copied is verified. The copy has the same name, and no schedule deletes it. Without a recipient it is not encrypted,
even if the original is.";

/// The flags of `backup copy`.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
pub struct CopyBackup {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    target: Target,
}

impl CopyBackup {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let backup = self.source.open()?;
        let Index { created_ms, snapshot_bytes, .. } = backup.index;
        write_one(globals, &self.target, async |writer| {
            let mut draft = writer.draft(created_ms)?;
            let mut snapshot = draft.snapshot(snapshot_bytes);
            backup.copy_snapshot(&mut snapshot)?;
            snapshot.finish()?;
            for package in &backup.index.packages {
                let manifest = backup.manifest(package)?;
                draft.add_manifest(&manifest).await?;
                for file in draft.reuse_files(&manifest).await? {
                    draft.add_file(file, async |output| backup.copy_file(file, output)).await?;
                }
            }
            draft.publish(Index { scheduled: false, encrypted: None, shared: None, ..backup.index })
        })
        .await
    }
}
