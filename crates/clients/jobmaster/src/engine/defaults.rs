//! Chooses the JVM options that engine `process` sets for every job, so that the user's own options win.
//!
//! The heap is sized by `-XX:MaxRAM`, which the JVM takes for the host's memory. It therefore yields to every option
//! that sizes the heap, wherever that is set. Without it and without a control group, the heap would outgrow the job's
//! memory limit with garbage.

use std::path::Path;

/// The first Java that warns about `-XX:MaxRAM`. Later ones ignore it, and then reject it.
const MAX_RAM_DEPRECATED: u32 = 26;
/// Parts of the options that size the heap, or that name a file with options.
const MAY_SIZE_HEAP: [&str; 7] =
    ["-Xmx", "-Xms", "HeapSize=", "RAM", "@", "-XX:Flags=", "-XX:VMOptionsFile="];
/// HotSpot gives the heap a quarter of the memory, or half of it up to this size.
const SMALL_HEAP: u64 = 125 << 20;

/// What the default options depend on.
pub(super) struct Defaults<'a> {
    pub java: &'a Path,
    /// The job's memory limit, if it is below the host's memory.
    pub memory_bytes: Option<u64>,
    /// The option for the job's CPUs.
    pub processor_count: Option<String>,
    /// The run's options, and the values of the variables from which the JVM takes options.
    pub users: &'a [String],
}

impl Defaults<'_> {
    pub(crate) fn options(self) -> Vec<String> {
        let is_set = |name: &str| self.users.iter().any(|text| text.contains(name));
        let heap = self.memory_bytes.and_then(|limit| {
            if has_max_ram(self.java) {
                return (!is_set("-XX:MaxRAM=")).then(|| format!("-XX:MaxRAM={limit}"));
            }
            let heap = (limit / 4).max(SMALL_HEAP.min(limit / 2));
            (!MAY_SIZE_HEAP.into_iter().any(is_set)).then(|| format!("-Xmx{}m", heap.div_ceil(1 << 20)))
        });
        // A thread pool swallows the error, and its job would look healthy.
        let exit = (!is_set("ExitOnOutOfMemoryError")).then(|| "-XX:+ExitOnOutOfMemoryError".to_owned());
        let processors = self.processor_count.filter(|_| !is_set("-XX:ActiveProcessorCount="));
        [heap, exit, processors].into_iter().flatten().collect()
    }
}

/// False if the installation's file `release` shows a JVM without `-XX:MaxRAM`.
fn has_max_ram(java: &Path) -> bool {
    let program = java.canonicalize().unwrap_or_default();
    let home = program.ancestors().nth(2);
    let release =
        home.and_then(|home| std::fs::read_to_string(home.join("release")).ok()).unwrap_or_default();
    let version = release.lines().find_map(|line| line.strip_prefix("JAVA_VERSION=\""));
    let feature =
        version.and_then(|text| text.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u32>().ok());
    feature.is_none_or(|feature| feature < MAX_RAM_DEPRECATED)
        && !release.to_ascii_lowercase().contains("openj9")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_is_left_out_where_it_would_override_the_users_option() {
        let home = tempfile::tempdir().unwrap();
        let java = home.path().join("bin/java");
        std::fs::create_dir(home.path().join("bin")).and_then(|()| std::fs::write(&java, "")).unwrap();
        let no_exit = "-XX:-ExitOnOutOfMemoryError";
        for (version, users, expected) in [
            ("25.0.3", "-Xmx1g", "-XX:MaxRAM=419430400 -XX:+ExitOnOutOfMemoryError"),
            ("1.8.0_452", no_exit, "-XX:MaxRAM=419430400"),
            ("17", "'-XX:MaxRAM=1g'", "-XX:+ExitOnOutOfMemoryError"),
            ("26", no_exit, "-Xmx125m"),
            ("28-ea", "@options", "-XX:+ExitOnOutOfMemoryError"),
        ] {
            std::fs::write(home.path().join("release"), format!("JAVA_VERSION=\"{version}\"\n")).unwrap();
            let users = [users.to_owned()];
            let defaults =
                Defaults { java: &java, memory_bytes: Some(400 << 20), processor_count: None, users: &users };
            assert_eq!(defaults.options().join(" "), expected, "{version}");
        }
    }
}
