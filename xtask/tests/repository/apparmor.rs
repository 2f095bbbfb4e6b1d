//! Tests the AppArmor profile with real parsers, through `prepare-host.sh` on a temporary directory in place of `/`.
//! Nothing is loaded into the kernel.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

/// What `.ci/install` calls a parser of version 4.
const PARSER_4: &str = "apparmor_parser-4";
const SYSTEM_PARSER: &str = "/usr/sbin/apparmor_parser";
const PROFILE: &str = include_str!("../../../deploy/systemd/apparmor.profile");

struct Host(TempDir);

impl Host {
    /// Has the profile where the package and a staged archive have it.
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        fs::create_dir_all(host.path("etc/apparmor.d")).unwrap();
        for directory in ["usr/share/metastore", "my archive/.staged/systemd"] {
            fs::create_dir_all(host.path(directory)).unwrap();
            fs::write(host.path(directory).join("apparmor.profile"), PROFILE).unwrap();
        }
        host
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(path)
    }

    fn profile(&self) -> Option<String> {
        fs::read_to_string(self.path("etc/apparmor.d/metastore")).ok()
    }

    /// Runs the script under the name `script`, and returns true if it has asked the kernel to load the profile.
    fn prepare(&self, script: &str, parser: &str, is_enabled: bool) -> bool {
        let mut text =
            include_str!("../../../deploy/systemd/prepare-host.sh").replace("aa-enabled", "aa_enabled");
        for directory in ["/etc/", "/var/", "/run/", "/usr/share/"] {
            text = text.replace(directory, &format!("{}{directory}", self.0.path().display()));
        }
        let fakes = format!(
            r#"getent() {{ :; }}; install() {{ :; }}; systemctl() {{ :; }}; aa_enabled() {{ {is_enabled}; }}
            apparmor_parser() {{ [ "$1" != --replace ] || echo loaded; {parser} --skip-kernel-load "$@"; }}"#
        );
        let output = Command::new("sh")
            .args(["-c", &format!("{fakes}\n{text}")])
            .arg(self.path(script))
            .output()
            .unwrap();
        assert!(
            output.status.success() && !String::from_utf8_lossy(&output.stderr).contains("warning: failed"),
            "{output:?}"
        );
        output.stdout == b"loaded\n"
    }
}

#[test]
fn apparmor_4_accepts_the_profile_and_loads_it_if_it_is_enabled() {
    if testkit::lacks_program(PARSER_4) {
        return;
    }
    let host = Host::new();
    assert!(!host.prepare("postinst", PARSER_4, false));
    assert_eq!(host.profile().as_deref(), Some(PROFILE));
    assert!(host.prepare("postinst", PARSER_4, true));

    // The profile attaches to the path at which an archive is installed.
    assert!(host.prepare("my archive/.staged/systemd/prepare-host.sh", PARSER_4, true));
    let server = format!("\"{}\"", host.path("my archive/bin/metastored").display());
    assert!(host.profile().unwrap().contains(&server), "{:?}", host.profile());

    let own = host.path("etc/apparmor.d/usr.bin.metastored");
    fs::write(&own, "profile own /usr/bin/metastored flags=(unconfined) { userns, }").unwrap();
    assert!(!host.prepare("postinst", PARSER_4, true) && host.profile().is_none());
    fs::remove_file(own).unwrap();

    fs::write(host.path("etc/apparmor.d/metastore"), "# ours").unwrap();
    assert!(!host.prepare("postinst", PARSER_4, true));
    assert_eq!(host.profile().as_deref(), Some("# ours"));
}

#[test]
fn a_host_that_cannot_parse_the_profile_does_not_get_it() {
    let host = Host::new();
    assert!(!host.prepare("postinst", "/no/such/parser", true) && host.profile().is_none());

    let Ok(version) = Command::new(SYSTEM_PARSER).arg("--version").output() else {
        return testkit::skip(testkit::Missing::Program(SYSTEM_PARSER));
    };
    if !version.stdout.starts_with(b"AppArmor parser version 3.") {
        return testkit::skip(testkit::Missing::Feature("AppArmor 3"));
    }
    fs::write(host.path("etc/apparmor.d/metastore"), PROFILE).unwrap();
    assert!(!host.prepare("postinst", SYSTEM_PARSER, true) && host.profile().is_none());
}
