//! Builds the `.deb` and the `.rpm` from the unpacked release archive and the templates in `deploy/package`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use tempfile::TempDir;

use super::{copy, copy_tree, list};
use crate::shipped::BINARIES;
use crate::tools;

pub(crate) const PROGRAMS: [&str; 5] = ["dpkg-deb", "lintian", "rpmbuild", "readelf", "strip"];

const LINTIAN_OVERRIDES: &str =
    "# The YAML parser is written in Rust, and shares an error message with libyaml.
metastore: embedded-library libyaml *
";

/// The newest glibc that the binaries may need. RHEL 9 has it; Ubuntu 22.04 and Debian 12 have newer ones.
const MAX_GLIBC: (u32, u32) = (2, 34);
/// The only shared libraries that the binaries may need.
const ALLOWED_LIBS: [&str; 4] = ["libc.so.6", "libm.so.6", "libgcc_s.so.1", "ld-linux"];
const VERSION: &str = env!("CARGO_PKG_VERSION");
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/metactl"),
    ("fish", "fish/vendor_completions.d/metactl.fish"),
    ("zsh", "zsh/vendor-completions/_metactl"),
];
const DOCUMENTS: [&str; 5] = ["docs", "README.md", "CHANGELOG.md", "SECURITY.md", "TESTING.md"];
const NEEDRESTART_CONF: &str = "etc/needrestart/conf.d/metastore.conf";

#[derive(Clone, Copy)]
pub(crate) enum Compression {
    Best,
    /// For the large binaries of tests.
    Fast,
}

/// The source tree whose `deploy/package` describes a package.
pub(crate) struct Source {
    pub root: PathBuf,
    pub version: &'static str,
}

impl Source {
    pub(crate) fn current() -> Self {
        Self { root: tools::root(), version: VERSION }
    }
}

/// Writes both packages into `out`, and returns their paths. Fails if lintian finds an error.
pub(crate) fn write(archive: &Path, out: &Path, compression: Compression) -> anyhow::Result<[PathBuf; 2]> {
    let scratch = stage(&Source::current(), archive)?;
    let rpm = build_rpm(scratch.path(), out, compression)?;
    let deb = build_deb(scratch.path(), VERSION, out, compression)?;
    lint(&deb)?;
    Ok([deb, rpm])
}

/// Writes only the `.deb`, without running lintian, for a test that installs it. `source` may be an earlier release.
pub(crate) fn write_unchecked_deb(source: &Source, archive: &Path, out: &Path) -> anyhow::Result<PathBuf> {
    build_deb(stage(source, archive)?.path(), source.version, out, Compression::Fast)
}

/// Returns a directory with the packages' files in `tree`, their scripts in `DEBIAN`, and `metastore.spec`.
fn stage(source: &Source, archive: &Path) -> anyhow::Result<TempDir> {
    BINARIES.iter().try_for_each(|binary| check_libraries(&archive.join("bin").join(binary)))?;
    let scratch = tempfile::tempdir()?;
    let (tree, scripts) = (scratch.path().join("tree"), scratch.path().join("DEBIAN"));
    install_files(archive, &tree)?;
    let render = template(source, &tree)?;
    write_file(&scripts.join("control"), &render("control")?)?;
    write_file(&scripts.join("conffiles"), &format!("/{NEEDRESTART_CONF}\n"))?;
    copy(&archive.join("systemd/prepare-host.sh"), &scripts.join("postinst"))?;
    copy(&source.root.join("deploy/package/before-removal.sh"), &scripts.join("prerm"))?;
    write_file(&tree.join("usr/share/doc/metastore/changelog"), &render("changelog")?)?;
    write_file(&tree.join("usr/share/doc/metastore/copyright"), &render("copyright")?)?;
    write_file(&tree.join("usr/share/lintian/overrides/metastore"), LINTIAN_OVERRIDES)?;
    write_file(&scratch.path().join("metastore.spec"), &render("metastore.spec")?)?;
    let finish = "gzip -9n tree/usr/share/doc/metastore/changelog && cd tree &&
        find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum > ../DEBIAN/md5sums && chmod -R u=rwX,go=rX ..";
    tools::run(tools::program("sh", &["-c", finish]).current_dir(&scratch))?;
    Ok(scratch)
}

fn write_file(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::create_dir_all(path.parent().context("a file has a directory")?)?;
    fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

fn install_files(archive: &Path, tree: &Path) -> anyhow::Result<()> {
    let (bin, share) = (tree.join("usr/bin"), tree.join("usr/share"));
    fs::create_dir_all(&bin)?;
    for binary in BINARIES {
        let mut strip = tools::program("strip", &["--remove-section=.comment", "-o"]);
        tools::run(strip.arg(bin.join(binary)).arg(archive.join("bin").join(binary)))?;
    }
    for unit in list(&archive.join("systemd"))? {
        let name = unit.file_name().unwrap_or_default().to_string_lossy();
        let shipped = fs::read_to_string(&unit)?;
        let text = shipped.replace("/opt/metastore/bin", "/usr/bin");
        let text = text.replace("/opt/metastore", "/usr/share/doc/metastore");
        match &*name {
            "needrestart.conf" => write_file(&tree.join(NEEDRESTART_CONF), &text)?,
            // Not in /etc/apparmor.d: `prepare-host.sh` copies it there if the host can parse it.
            "apparmor.profile" => write_file(&share.join("metastore").join(&*name), &shipped)?,
            _ if name.starts_with("metastore-") => {
                write_file(&tree.join("usr/lib/systemd/system").join(&*name), &text)?
            }
            _ => {}
        }
    }
    for (shell, file) in COMPLETIONS {
        let script =
            tools::output(std::process::Command::new(bin.join("metactl")).args(["completion", shell]))?;
        write_file(&share.join(file), &script)?;
    }
    for part in ["conf", "examples", "integrations", "monitoring"] {
        copy_tree(&archive.join(part), &share.join("metastore").join(part))?;
    }
    copy(&archive.join("bin/get-flink.sh"), &share.join("metastore/get-flink.sh"))?;
    DOCUMENTS
        .iter()
        .filter(|part| archive.join(part).exists())
        .try_for_each(|part| copy_tree(&archive.join(part), &share.join("doc/metastore").join(part)))
}

fn debian_architecture() -> anyhow::Result<String> {
    Ok(tools::output(&mut tools::program("dpkg", &["--print-architecture"]))?.trim().to_owned())
}

/// Returns a function that reads a file of `deploy/package`, and fills in its values.
fn template(source: &Source, tree: &Path) -> anyhow::Result<impl Fn(&str) -> anyhow::Result<String> + use<>> {
    let maintainer = std::env::var("METASTORE_MAINTAINER");
    let size = tools::output(tools::program("du", &["-sk", "--apparent-size"]).arg(tree))?;
    let values = [
        ("@VERSION@", source.version.to_owned()),
        ("@DEBIAN_ARCHITECTURE@", debian_architecture()?),
        (
            "@MAINTAINER@",
            maintainer.unwrap_or_else(|_| "Metastore maintainers <metastore@example.org>".to_owned()),
        ),
        ("@KIB@", size.split_whitespace().next().unwrap_or_default().to_owned()),
        ("@GLIBC@", format!("{}.{}", MAX_GLIBC.0, MAX_GLIBC.1)),
        ("@DATE@", tools::output(&mut tools::program("date", &["--rfc-email", "--utc"]))?.trim().to_owned()),
    ];
    let templates = source.root.join("deploy/package");
    Ok(move |name: &str| {
        let text = fs::read_to_string(templates.join(name))?;
        Ok(values.iter().fold(text, |text, (name, value)| text.replace(name, value)))
    })
}

/// Moves `DEBIAN` into `tree`. Call [`build_rpm`] first, because it reads the scripts at their old path.
fn build_deb(scratch: &Path, version: &str, out: &Path, compression: Compression) -> anyhow::Result<PathBuf> {
    let tree = scratch.join("tree");
    fs::rename(scratch.join("DEBIAN"), tree.join("DEBIAN"))?;
    let package = out.join(format!("metastore_{version}_{}.deb", debian_architecture()?));
    let flags = match compression {
        Compression::Best => ["-Zxz", "-z6"],
        Compression::Fast => ["-Zgzip", "-z1"],
    };
    tools::output(
        tools::program("dpkg-deb", &flags).args(["--root-owner-group", "--build"]).arg(tree).arg(&package),
    )?;
    Ok(package)
}

fn lint(package: &Path) -> anyhow::Result<()> {
    let mut lintian = tools::program("lintian", &["--allow-root", "--no-cfg", "--fail-on", "error"]);
    // The spelling check takes over half of lintian's time, and reports only at the level `info`, which is not shown.
    lintian.args(["--dont-check-part", "binaries/spelling"]);
    // lintian writes to stderr, because `cargo xtask dist` prints only the paths of its results on stdout.
    tools::run(lintian.arg(package).stdout(std::io::stderr()))
}

fn build_rpm(scratch: &Path, out: &Path, compression: Compression) -> anyhow::Result<PathBuf> {
    let name = format!("metastore-{VERSION}-1.{}.rpm", std::env::consts::ARCH);
    let payload = match compression {
        Compression::Best => "w6.xzdio",
        Compression::Fast => "w1.gzdio",
    };
    let mut build = tools::program("rpmbuild", &["-bb", "--quiet"]);
    for (name, subdir) in [("_topdir", "rpm"), ("_dbpath", "rpm/db"), ("tree", "tree"), ("scripts", "DEBIAN")]
    {
        build.arg("--define").arg(format!("{name} {}", scratch.join(subdir).display()));
    }
    for definition in [
        format!("_rpmdir {}", out.display()),
        format!("_rpmfilename {name}"),
        format!("_binary_payload {payload}"),
    ] {
        build.arg("--define").arg(definition);
    }
    tools::output(build.arg(scratch.join("metastore.spec")))?;
    Ok(out.join(name))
}

/// Fails if a binary needs a library, or a version of glibc, that a supported distribution lacks.
fn check_libraries(binary: &Path) -> anyhow::Result<()> {
    let report = tools::output(
        tools::program("readelf", &["--dynamic", "--version-info", "--wide"]).env("LC_ALL", "C").arg(binary),
    )?;
    check_readelf(&report)
        .with_context(|| format!("{} would not run on every supported distribution", binary.display()))
}

fn check_readelf(report: &str) -> anyhow::Result<()> {
    let mut needed = report.split("Shared library: [").skip(1).filter_map(|rest| rest.split(']').next());
    if let Some(lib) = needed.find(|lib| !ALLOWED_LIBS.iter().any(|known| lib.starts_with(known))) {
        bail!("it needs {lib}");
    }
    let version = |rest: &str| {
        let mut numbers = rest.split_whitespace().next()?.split('.').map(|number| number.parse().ok());
        numbers.next()?.zip(numbers.next()?)
    };
    let newest: (u32, u32) =
        report.split("Name: GLIBC_").skip(1).filter_map(version).max().context("it needs no glibc")?;
    ensure!(
        newest <= MAX_GLIBC,
        "it needs glibc {}.{}; build it on Debian 12, Ubuntu 22.04 or RHEL 9",
        newest.0,
        newest.1
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_glibc_and_an_unknown_library_are_rejected() {
        let report = "Shared library: [libc.so.6]\n Name: GLIBC_2.4 Flags\n Name: GLIBC_2.34 Flags\n Name: GLIBC_2.2.5";
        check_readelf(report).unwrap();
        for (from, to, reason) in [("2.34", "2.39", "glibc 2.39"), ("libc.so.6", "libssl.so.3", "libssl")] {
            assert!(check_readelf(&report.replace(from, to)).unwrap_err().to_string().contains(reason));
        }
    }
}
