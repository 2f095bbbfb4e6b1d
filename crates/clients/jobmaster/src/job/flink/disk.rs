//! Reads the checkpoints and savepoints of a Flink job whose `file:` paths this node can see.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use client_runtime::now_ms;
use records::record::StateSnapshot;

/// The metadata of a savepoint ends with its type, of which this is the name for a stop that does not drain the job.
const UNDRAINED: &[u8] = b"Suspend Savepoint";
const TYPE_BYTES: u64 = 4096;

/// Returns the newest complete checkpoint in a job's directory, or `None` if this node cannot list that.
pub(super) fn newest_checkpoint(directory: &str) -> Option<Option<StateSnapshot>> {
    let mut newest = None;
    for entry in local(directory)?.read_dir().ok()? {
        let entry = entry.ok()?;
        let id = entry.file_name().to_str().and_then(|name| name.strip_prefix("chk-")?.parse::<u64>().ok());
        if id > newest && entry.path().join("_metadata").try_exists().ok()? {
            newest = id;
        }
    }
    Some(newest.map(|id| StateSnapshot::new(id, Some(format!("{directory}/chk-{id}")), now_ms())))
}

/// True if the savepoint is known to be that of a stop without `--drain`. Flink's REST API does not tell them apart.
pub(super) fn is_undrained(savepoint: &str) -> bool {
    let tail = || {
        let path = local(savepoint)?.join("_metadata");
        let length = path.metadata().ok().filter(|metadata| metadata.is_file())?.len();
        let mut tail = Vec::new();
        let mut file = File::open(path).ok()?;
        file.seek(SeekFrom::Start(length.saturating_sub(TYPE_BYTES))).ok()?;
        file.take(TYPE_BYTES).read_to_end(&mut tail).ok().map(|_| tail)
    };
    tail().is_some_and(|tail| tail.windows(UNDRAINED.len()).any(|bytes| bytes == UNDRAINED))
}

fn local(url: &str) -> Option<&Path> {
    url.strip_prefix("file:").map(Path::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_checkpoint_is_the_highest_with_metadata() {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("file:{}", dir.path().display());
        assert_eq!(newest_checkpoint(&url), Some(None));
        for name in ["chk-9", "chk-10", "chk-11", "shared"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        for name in ["chk-9/_metadata", "chk-10/_metadata"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(newest_checkpoint(&url).flatten().unwrap().path, Some(format!("{url}/chk-10")));
        assert_eq!(newest_checkpoint(&url.replace("file:", "s3:")), None);
        assert_eq!(newest_checkpoint(&format!("{url}/missing")), None);
    }

    #[test]
    fn only_a_readable_suspend_savepoint_is_undrained() {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("file:{}", dir.path().display());
        assert!(!is_undrained(&url));
        for (name, expected) in [("Suspend Savepoint", true), ("Terminate Savepoint", false)] {
            std::fs::write(dir.path().join("_metadata"), format!("{}{name}x", "0".repeat(10_000))).unwrap();
            assert_eq!(is_undrained(&url), expected);
        }
    }
}
