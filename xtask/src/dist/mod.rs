//! Implements `cargo xtask dist`: writes the archive, checks that it runs a job, and builds the `.deb` and the `.rpm`.

pub(crate) mod packages;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};

use self::packages::Compression;
use crate::shipped::{self, BINARIES};
use crate::{flink_plugin, installed, tidy, tools};

/// The text that `kv_types::controls` leaves in a binary with the simulator's injected bugs, which must not ship.
const INJECTED_BUGS_MARKER: &[u8] = concat!("known bugs are ", "built in").as_bytes();

/// The flags of `cargo xtask dist`.
#[derive(Debug, clap::Args)]
pub(crate) struct Dist {
    /// The output directory.
    #[arg(long, value_name = "DIR", default_value = "dist")]
    pub out: PathBuf,
    /// Pack the binaries in this directory instead of a release build.
    #[arg(long, value_name = "DIR")]
    pub binaries: Option<PathBuf>,
    /// Build no packages. The archive then needs the glibc of this machine.
    #[arg(long)]
    pub archive_only: bool,
    /// Accept the binaries of `cargo test`, which contain the simulator's injected bugs, and compress less. Do not ship the result.
    #[arg(long, requires_all = ["binaries", "out"])]
    pub test_build: bool,
}

/// Writes `metastore-VERSION-linux-ARCH.tar.gz`, and then a `.deb` and an `.rpm` of it.
pub(crate) fn run(dist: &Dist) -> anyhow::Result<()> {
    if !dist.archive_only
        && let Some(program) = packages::PROGRAMS.iter().find(|program| !tools::on_path(program))
    {
        bail!(
            "the packages need {program}: apt-get install binutils dpkg lintian rpm, or pass --archive-only"
        );
    }

    let binaries = dist.binaries.clone().map_or_else(shipped::build_release, Ok)?;
    if !dist.test_build {
        BINARIES.iter().try_for_each(|binary| reject_injected_bugs(&binaries.join(binary)))?;
    }

    let out = tools::root().join(&dist.out);
    let compression = if dist.test_build { Compression::Fast } else { Compression::Best };
    let archive = write_archive(&out, &binaries, compression)?;
    println!("{}", archive.display());
    if dist.archive_only {
        return Ok(());
    }

    let tree = tempfile::tempdir()?;
    tools::run(tools::program("tar", &["--strip-components=1", "-xpf"]).arg(&archive).current_dir(&tree))?;
    for package in packages::write(tree.path(), &out, compression)? {
        println!("{}", package.display());
    }
    Ok(())
}

/// Returns the archive's path. The archive gets its final name only after it has passed its check.
fn write_archive(out: &Path, binaries: &Path, compression: Compression) -> anyhow::Result<PathBuf> {
    let name = format!("metastore-{}-linux-{}", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    let tree = out.join(&name);
    if tree.exists() {
        fs::remove_dir_all(&tree)?;
    }
    lay_out(&tools::root(), binaries, &flink_plugin::build()?, &tree)?;
    write_checksums(&tree)?;

    let archive = out.join(format!("{name}.tar.gz"));
    let unchecked = out.join(format!("{name}.unchecked"));
    // If this build fails, an earlier archive must not be mistaken for its result.
    if archive.exists() {
        fs::remove_file(&archive)?;
    }
    pack(out, &name, &unchecked, compression)?;
    fs::remove_dir_all(&tree)?;

    installed::check_archive(&unchecked)
        .with_context(|| format!("{} failed its check", unchecked.display()))?;
    fs::rename(&unchecked, &archive)?;
    Ok(archive)
}

fn reject_injected_bugs(binary: &Path) -> anyhow::Result<()> {
    let bytes = fs::read(binary).with_context(|| format!("reading {}", binary.display()))?;
    if has_marker(&bytes) {
        bail!(
            "{} was built with the feature {}: it does not ship",
            binary.display(),
            tidy::controls::FEATURE
        );
    }
    Ok(())
}

fn has_marker(bytes: &[u8]) -> bool {
    bytes.windows(INJECTED_BUGS_MARKER.len()).any(|window| window == INJECTED_BUGS_MARKER)
}

/// Writes the content of the archive into `tree`.
pub(crate) fn lay_out(
    root: &Path,
    binaries: &Path,
    plugin_jars: &[PathBuf],
    tree: &Path,
) -> anyhow::Result<()> {
    let bin = tree.join("bin");
    fs::create_dir_all(&bin)?;
    for binary in BINARIES {
        copy(&binaries.join(binary), &bin.join(binary))?;
    }
    for script in
        list(&root.join("deploy"))?.iter().filter(|path| path.extension().is_some_and(|e| e == "sh"))
    {
        copy(script, &bin.join(script.file_name().context("a script has a name")?))?;
    }
    for (from, to) in [("conf", "conf"), ("examples", "examples"), ("deploy/systemd", "systemd")] {
        copy_tree(&root.join(from), &tree.join(to))?;
    }
    for file in [
        "LICENSE",
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "CHANGELOG.md",
        "SECURITY.md",
        "TESTING.md",
    ] {
        copy(&root.join(file), &tree.join(file))?;
    }
    let plugin = tree.join(flink_plugin::DIRECTORY);
    fs::create_dir_all(&plugin)?;
    for file in plugin_jars.iter().chain([&root.join(flink_plugin::DIRECTORY).join("install.sh")]) {
        copy(file, &plugin.join(file.file_name().context("a file has a name")?))?;
    }
    for part in ["integrations/python/src", "integrations/python/pyproject.toml"] {
        copy_tree(&root.join(part), &tree.join(part))?;
    }
    for dir in ["helm", "monitoring"] {
        copy_tree(&root.join("deploy").join(dir), &tree.join(dir))?;
    }
    copy_tree(&root.join("docs"), &tree.join("docs"))
}

fn copy_tree(from: &Path, to: &Path) -> anyhow::Result<()> {
    if !from.is_dir() {
        return copy(from, to);
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if name != "__pycache__" {
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

/// The files directly in a directory, sorted.
fn list(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))?;
    let mut files: Vec<_> = entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
    files.retain(|path| path.is_file());
    files.sort();
    Ok(files)
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::copy(from, to).with_context(|| format!("copying {} to {}", from.display(), to.display()))?;
    // Makes the modes independent of the umask.
    let mode = if fs::metadata(from)?.permissions().mode() & 0o100 == 0 { 0o644 } else { 0o755 };
    fs::set_permissions(to, fs::Permissions::from_mode(mode))?;
    Ok(())
}

fn write_checksums(tree: &Path) -> anyhow::Result<()> {
    let script = "find . -type f | sed 's|^./||' | LC_ALL=C sort | xargs -d '\\n' sha256sum";
    let sums = tools::output(tools::program("bash", &["-c", script]).current_dir(tree))?;
    fs::write(tree.join("SHA256SUMS"), sums)?;
    Ok(())
}

fn pack(out: &Path, name: &str, archive: &Path, compression: Compression) -> anyhow::Result<()> {
    let archive = archive.to_str().context("the path of the archive is not UTF-8")?;
    let reproducible = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0"];
    let gzip = match compression {
        Compression::Best => "gzip -n",
        Compression::Fast => "gzip -n -1",
    };
    let output = ["--use-compress-program", gzip, "-cf", archive, name];
    tools::run(tools::program("tar", &reproducible).args(output).current_dir(out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_with_injected_bugs_is_detected() {
        let marked = [b"\x7fELF...".as_slice(), INJECTED_BUGS_MARKER, b"..."].concat();
        assert!(has_marker(&marked));
        assert!(!has_marker(b"\x7fELF... known bugs are fixed"));
    }

    #[test]
    fn the_archive_has_executable_scripts_and_non_executable_data_files() {
        let dir = tempfile::tempdir().unwrap();
        let binaries = dir.path().join("built");
        fs::create_dir(&binaries).unwrap();
        for binary in BINARIES {
            let file = binaries.join(binary);
            fs::write(&file, "").unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let tree = dir.path().join("tree");
        let jar = dir.path().join("plugin.jar");
        fs::write(&jar, "").unwrap();
        lay_out(&tools::root(), &binaries, &[jar], &tree).unwrap();
        let is_executable = |file: &str| {
            let file = tree.join(file);
            let found = fs::metadata(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            found.permissions().mode() & 0o111 == 0o111
        };
        for script in ["start-cluster.sh", "stop-cluster.sh", "jobmaster.sh", "process.sh", "metastored"] {
            assert!(is_executable(&format!("bin/{script}")), "{script}");
        }
        assert!(is_executable("integrations/flink-ha/install.sh"));
        for file in [
            "integrations/flink-ha/plugin.jar",
            "LICENSE",
            "docs/design/overview.md",
            "docs/learn/getting-started.md",
            "helm/metastore/files/alerts.yml",
            "monitoring/dashboard.json",
            "monitoring/deployments-dashboard.json",
            "bin/lib.sh",
            "conf/REPLICAS",
            "conf/DISPATCHERS",
            "conf/JOB_MASTERS",
        ] {
            assert!(!is_executable(file), "{file}");
        }
    }
}
