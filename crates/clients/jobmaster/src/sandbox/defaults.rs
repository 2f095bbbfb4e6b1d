//! Lists the paths and environment variables that every sandboxed job gets. `docs/operate/job-isolation.md`
//! summarizes the lists.

use std::fs;
use std::path::{Path, PathBuf};

/// Not all of `/usr` or `/etc`: software is installed there with its data and keys.
const SYSTEM_PATHS: [(&str, &str); 7] = [
    ("/", "bin sbin lib lib32 lib64"),
    ("/usr", "bin sbin lib lib32 lib64 libexec share"),
    ("/usr/local", "bin sbin lib lib64 share"),
    (
        "/etc",
        "alternatives ca-certificates crypto-policies fonts gai.conf group host.conf hostname hosts krb5.conf \
         krb5.conf.d ld.so.cache locale.alias localtime mime.types networks nsswitch.conf os-release protocols \
         resolv.conf services timezone pki/ca-trust pki/java pki/tls/cert.pem pki/tls/certs pki/tls/openssl.cnf \
         ssl/cert.pem ssl/certs ssl/openssl.cnf",
    ),
    ("/var/lib", "ca-certificates"),
    // The JVM sizes itself by the CPUs, the huge pages and the limits of its control group.
    ("/sys", "devices/system fs/cgroup kernel/mm"),
    ("/dev", "full null random urandom zero"),
];

/// Hidden on every host: where the packaged configuration puts all processes' files, and the host's processes.
pub(super) const HIDDEN_PATHS: [&str; 3] = ["/etc/metastore", "/var/lib/metastore", "/proc"];

/// A job without a root of its own reads the host's version of these.
pub(super) const HOST_READ_PATHS: [&str; 2] = ["/etc/passwd", "/proc"];
/// It also shares these with the host: a JVM ignores `TMPDIR`.
pub(super) const HOST_TMP_PATHS: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

pub(super) const DEVICE_LINKS: [(&str, &str); 4] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
];

/// The node's variables that jobs inherit. A trailing `*` matches any suffix.
pub(super) const VARIABLES: [&str; 11] = [
    "PATH",
    "JAVA_HOME",
    "LD_LIBRARY_PATH",
    "LANG",
    "LANGUAGE",
    "LC_*",
    "LOCPATH",
    "TZ",
    "TZDIR",
    "MALLOC_ARENA_MAX",
    "FLINK_CONF_DIR",
];

/// Returns the system's programs, libraries and public configuration. Some do not exist on this host.
pub(super) fn system_paths() -> Vec<PathBuf> {
    let listed = SYSTEM_PATHS
        .iter()
        .flat_map(|(dir, names)| names.split_whitespace().map(move |name| Path::new(dir).join(name)));
    // Distributions link a JDK's configuration to /etc/java or /etc/java-VERSION-openjdk.
    let etc = fs::read_dir("/etc").into_iter().flatten().flatten();
    let java = etc.filter(|entry| {
        entry.file_name().to_str().is_some_and(|name| name.split('-').next() == Some("java"))
    });
    listed.chain(java.map(|entry| entry.path())).collect()
}

/// Returns `java` and, unless it is a wrapper script, its installation.
pub(crate) fn java_paths(java: &Path) -> Vec<PathBuf> {
    let real = java.canonicalize().unwrap_or_default();
    let is_home = |dir: &&Path| {
        ["lib/modules", "lib/rt.jar", "jre/lib/rt.jar"].iter().any(|file| dir.join(file).is_file())
    };
    // HOME/bin/java, or HOME/jre/bin/java in a JDK 8.
    let home = real.ancestors().skip(2).take(2).filter(is_home).last();
    [Some(java), home].into_iter().flatten().map(Path::to_owned).collect()
}
