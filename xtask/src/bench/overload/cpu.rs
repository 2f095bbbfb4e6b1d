//! Limits a member to a small part of a core with a cgroup, so that the load generator can always exceed its capacity.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

const ROOT: &str = "/sys/fs/cgroup";
/// With the default period of 100 ms, a throttled leader would miss its heartbeats.
const PERIOD_US: u32 = 20_000;
/// 8% of a core. The kernel's minimum is 1,000.
const QUOTA_US: u32 = 1_600;

/// A cgroup with a CPU quota. Drop it after its process has exited, because only an empty cgroup can be removed.
pub(crate) struct CpuLimit(PathBuf);

impl CpuLimit {
    pub(crate) fn create(member: usize) -> anyhow::Result<Self> {
        let name = format!("metastore-bench-{}-{member}", std::process::id());
        Self::create_named(&name).with_context(|| {
            format!(
                "failed to create a cgroup with a CPU quota in {ROOT}. Run as root on a host with the cpu controller, \
                 or pass --limit disk"
            )
        })
    }

    fn create_named(name: &str) -> std::io::Result<Self> {
        let root = Path::new(ROOT);
        let is_v2 = root.join("cgroup.controllers").exists();
        let dir = if is_v2 { root.join(name) } else { root.join("cpu").join(name) };
        fs::create_dir(&dir)?;
        let limit = Self(dir);
        if is_v2 {
            limit.set("cpu.max", &format!("{QUOTA_US} {PERIOD_US}"))?;
        } else {
            limit.set("cpu.cfs_period_us", &PERIOD_US.to_string())?;
            limit.set("cpu.cfs_quota_us", &QUOTA_US.to_string())?;
        }
        Ok(limit)
    }

    /// Moves all threads of a process into the cgroup.
    pub(crate) fn apply_to(&self, pid: &str) -> anyhow::Result<()> {
        self.set("cgroup.procs", pid).with_context(|| format!("moving {pid} into {}", self.0.display()))
    }

    fn set(&self, file: &str, value: &str) -> std::io::Result<()> {
        // Without `create`, a directory that is no cgroup gives an error instead of a limit without effect.
        let mut file = fs::OpenOptions::new().write(true).open(self.0.join(file))?;
        file.write_all(value.as_bytes())
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("failed to remove the cgroup {}: {error}", self.0.display());
        }
    }
}
