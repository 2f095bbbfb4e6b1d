//! Tells a work directory from a copy of it.
//!
//! The lock on a directory proves that its earlier processes are dead. That entitles its holder to revoke their lease, to
//! evict their jobs, to report outcomes, and to act as the same witness. The lock on a copy proves nothing.
//!
//! | file | content | kept by |
//! |---|---|---|
//! | `origin` | where the directory was when it was last used | |
//! | `id` | the id in owner keys and fences | the same directory on the same host |
//! | `boots` | the boot ids of its processes, whose lease may be revoked | the same directory under the same kernel |
//!
//! A reboot drops `boots`, because a cloned host that [`Origin`] cannot recognize looks like a rebooted one. Such a clone
//! then cannot register while the original holds the name.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use super::migration;

const ORIGIN: &str = "origin";
const ID: &str = "id";
const BOOTS: &str = "boots";
/// This many boot ids fit into one block, which can be rewritten on a full disk.
const MAX_BOOTS: usize = 30;

/// What distinguishes a directory and its host from their copies. A value that the host does not provide is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Origin {
    v: u32,
    path: String,
    inode: u64,
    /// Inode numbers repeat on another file system.
    created_ms: Option<u64>,
    kernel_boot: String,
    /// Tells a snapshot of a disk from that disk. It can change at a reboot.
    device: u64,
    machine_id: String,
    /// The addresses of the network cards, which differ even if a clone has kept its machine id.
    hardware: BTreeSet<String>,
}

impl Origin {
    fn of(path: &Path) -> io::Result<Self> {
        let directory = fs::metadata(path)?;
        let created = directory.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Ok(Self {
            v: 1,
            path: path.to_string_lossy().into_owned(),
            inode: directory.ino(),
            created_ms: created.map(|since| since.as_millis() as u64),
            kernel_boot: read_trimmed("/proc/sys/kernel/random/boot_id"),
            device: directory.dev(),
            machine_id: read_trimmed("/etc/machine-id"),
            hardware: hardware_addresses(),
        })
    }

    /// Says why this is not the directory that was `recorded`.
    fn difference(&self, recorded: &Self) -> Option<String> {
        let is_same_kernel = self.kernel_boot == recorded.kernel_boot;
        let has_other_age = self.created_ms.zip(recorded.created_ms).is_some_and(|(now, then)| now != then);
        let has_cards = !self.hardware.is_empty() && !recorded.hardware.is_empty();
        if self.path != recorded.path {
            Some(format!("it was copied or moved from {}", recorded.path))
        } else if self.inode != recorded.inode
            || has_other_age
            || (is_same_kernel && self.device != recorded.device)
        {
            Some("it is a copy of the directory that had this path".to_owned())
        } else if is_same_kernel {
            None
        } else if self.machine_id != recorded.machine_id {
            Some("it was last used on a host with another /etc/machine-id".to_owned())
        } else if has_cards && self.hardware.is_disjoint(&recorded.hardware) {
            Some("it was last used on a host with other network cards".to_owned())
        } else {
            None
        }
    }
}

fn read_trimmed(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

fn hardware_addresses() -> BTreeSet<String> {
    /// `NET_ADDR_RANDOM`: the kernel chooses another address at each boot.
    const RANDOM: &str = "1";
    let interfaces = fs::read_dir("/sys/class/net").into_iter().flatten().flatten().map(|entry| entry.path());
    interfaces
        .filter(|card| card.join("device").exists() && read_trimmed(card.join("addr_assign_type")) != RANDOM)
        .map(|card| read_trimmed(card.join("address")))
        .collect()
}

/// What the holder of a directory's lock inherits from its earlier processes.
#[derive(Debug)]
pub(crate) struct Inheritance {
    /// `None` for a new directory and for a copy.
    pub id: Option<String>,
    /// The processes that are known to be dead, newest last.
    pub boots: Vec<String>,
    /// Why the directory counts as a copy.
    copied: Option<String>,
    /// The origin, if it is not the recorded one.
    changed_origin: Option<Origin>,
}

impl Inheritance {
    /// Reads the directory at `path`, which has no symbolic links.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let origin = Origin::of(path)?;
        let (recorded, copied) =
            match read_optional(&path.join(ORIGIN))?.map(|json| serde_json::from_str(&json)) {
                Some(Ok(recorded)) => {
                    let difference = origin.difference(&recorded);
                    (Some(recorded), difference)
                }
                Some(Err(error)) => (None, Some(format!("its file {ORIGIN} is damaged: {error}"))),
                None => (None, migration::copy_without_origin(path)),
            };
        let has_rebooted =
            recorded.as_ref().is_some_and(|recorded| recorded.kernel_boot != origin.kernel_boot);
        let id = read_optional(&path.join(ID))?.map(|id| id.trim().to_owned()).filter(|id| !id.is_empty());
        Ok(Self {
            id: if copied.is_some() { None } else { id },
            boots: if copied.is_some() || has_rebooted { Vec::new() } else { boots_of(path) },
            changed_origin: (recorded.as_ref() != Some(&origin)).then_some(origin),
            copied,
        })
    }

    /// Records the process `boot` in the directory, and returns the directory's id.
    pub(crate) fn claim(&self, path: &Path, boot: &str) -> io::Result<String> {
        if let Some(reason) = &self.copied {
            tracing::warn!(
                reason,
                "work-dir is not the original, and gets a new identity; this process waits until the original's lease has \
                 ended, and does not take over its jobs"
            );
        }
        let id = match &self.id {
            Some(id) => id.clone(),
            None => {
                let id = format!("{:032x}", rand::random::<u128>());
                write_durably(path, ID, &id)?;
                id
            }
        };
        let boots: Vec<&str> = self.boots.iter().map(String::as_str).chain([boot]).collect();
        // The origin comes last, because it vouches for the other two files.
        let written = write_boots(path, &boots).and_then(|()| match &self.changed_origin {
            Some(origin) => write_durably(path, ORIGIN, &serde_json::to_string(origin)?),
            None => Ok(()),
        });
        // A node on a full disk must still reattach to its jobs.
        if let Err(error) = written {
            tracing::warn!(%error, "failed to record this process in work-dir; if it is killed, failover may take node.lease");
        }
        Ok(id)
    }
}

fn read_optional(path: &Path) -> io::Result<Option<String>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the boot ids that a work directory lists, newest last.
pub(crate) fn boots_of(work_dir: &Path) -> Vec<String> {
    read_trimmed(work_dir.join(BOOTS)).lines().map(Into::into).collect()
}

/// Rewrites the list in place, which needs no free space. A torn id matches no registration, so it does no harm.
pub(super) fn write_boots(work_dir: &Path, boots: &[&str]) -> io::Result<()> {
    let text = boots[boots.len().saturating_sub(MAX_BOOTS)..].join("\n") + "\n";
    let mut file = File::options().create(true).truncate(false).write(true).open(work_dir.join(BOOTS))?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

pub(crate) fn write_durably(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    atomic_file::replace(&directory.join(name), 0o666, |file| file.write_all(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(path: &Path, boot: &str) -> (String, Vec<String>) {
        let inherited = Inheritance::read(path).unwrap();
        (inherited.claim(path, boot).unwrap(), inherited.boots)
    }

    #[test]
    fn a_copy_inherits_nothing_even_at_the_path_of_the_original() {
        let top = tempfile::tempdir().unwrap();
        let (path, aside) = (top.path().join("work"), top.path().join("aside"));
        fs::create_dir(&path).unwrap();
        let (id, _) = start(&path, "first");
        assert_eq!(start(&path, "second"), (id.clone(), vec!["first".to_owned()]));

        fs::rename(&path, &aside).unwrap();
        fs::create_dir(&path).unwrap();
        for name in [ORIGIN, ID, BOOTS] {
            fs::copy(aside.join(name), path.join(name)).unwrap();
        }
        for other in [&path, &aside] {
            let (new_id, boots) = start(other, "third");
            assert!(new_id != id && boots.is_empty());
            assert_eq!(start(other, "fourth"), (new_id, vec!["third".to_owned()]));
        }
    }

    #[test]
    fn a_reboot_keeps_the_id_but_not_the_right_to_revoke_a_lease() {
        let dir = tempfile::tempdir().unwrap();
        let (id, _) = start(dir.path(), "first");
        let before = Origin { kernel_boot: "earlier".into(), device: 0, ..Origin::of(dir.path()).unwrap() };
        fs::write(dir.path().join(ORIGIN), serde_json::to_vec(&before).unwrap()).unwrap();
        assert_eq!(start(dir.path(), "second"), (id.clone(), Vec::new()));
        assert_eq!(start(dir.path(), "third"), (id, vec!["second".to_owned()]));
    }

    #[test]
    fn a_clone_of_a_host_or_of_a_disk_is_recognized() {
        let recorded: Origin = serde_json::from_str(include_str!("../../testdata/origin-v1.json")).unwrap();
        let rebooted = Origin { kernel_boot: "later".into(), ..recorded.clone() };
        let cards = |addresses: &[&str]| Origin {
            hardware: addresses.iter().map(|address| address.to_string()).collect(),
            ..rebooted.clone()
        };
        for (origin, is_copy) in [
            (Origin { device: 7, ..recorded.clone() }, true),
            (Origin { created_ms: Some(7), ..rebooted.clone() }, true),
            (Origin { machine_id: "other".into(), ..rebooted.clone() }, true),
            (cards(&["02:00:00:00:00:09"]), true),
            (cards(&["02:00:00:00:00:01", "02:00:00:00:00:09"]), false),
            (cards(&[]), false),
            (Origin { machine_id: "of a new container".into(), ..recorded.clone() }, false),
        ] {
            assert_eq!(origin.difference(&recorded).is_some(), is_copy, "{origin:?}");
        }
    }
}
