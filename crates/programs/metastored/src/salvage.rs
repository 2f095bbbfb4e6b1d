//! Implements `metastored salvage`, which lists what a damaged data directory has lost and saves the rest as a snapshot.

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::Args;
use replica::restore::Salvage;

const EXAMPLE: &str = "Examples:
  metastored salvage /var/lib/metastore                          list what would be dropped
  metastored salvage /var/lib/metastore --output salvaged.snap   also save everything else

Use it when no member has an intact copy. The replica must be stopped; its files are left as they are. Then move the
data directory aside, and run metastored restore on the snapshot.";

/// Save what is readable in a damaged data directory as a snapshot, and list what is dropped
#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct SalvageArgs {
    /// Data directory of a stopped replica
    data_dir: PathBuf,
    /// Snapshot file to create [default: only list what would be dropped]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// The replica's wal-dir, if it has moved since the last start
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
}

/// Prints the losses, saves the snapshot, and prints a summary and the next steps.
pub(crate) fn run(args: &SalvageArgs) -> anyhow::Result<()> {
    if let Some(file) = &args.output {
        ensure!(!file.exists(), "{} exists: pass another --output, or delete it", file.display());
    }
    let salvage = Salvage::read(&args.data_dir, args.wal_dir.as_deref())?;
    let mut stdout = std::io::stdout();
    salvage.losses().iter().try_for_each(|loss| writeln!(stdout, "{loss}"))?;
    let (keys, recovered, losses) = (salvage.keys(), salvage.recovered(), salvage.losses().len());
    eprintln!("keys salvaged: {keys}; damaged records recovered: {recovered}; losses: {losses}");
    // `metactl cluster recover` reads this line and the next.
    eprintln!("the state has revision {}", salvage.revision());
    if salvage.has_peers() {
        eprintln!("the log ends in term {}", salvage.term());
        eprintln!("the log ends with entry {}", salvage.index());
        eprintln!(
            "warning: the cluster has other members, which may have more. If they have a quorum, remove this member and \
             add it again with an empty data directory instead"
        );
    }
    let Some(file) = &args.output else {
        eprintln!("nothing was saved: run this command again with --output FILE");
        return Ok(());
    };
    salvage.save(file).with_context(|| format!("failed to write {}", file.display()))?;
    eprintln!(
        "saved {0}. Move the contents of {1} and of any wal-dir aside, and run metastored restore {0} with the replica's \
         configuration",
        file.display(),
        args.data_dir.display()
    );
    Ok(())
}
