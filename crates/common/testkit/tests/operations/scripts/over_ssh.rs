//! Tests the scripts with hosts that are reached by ssh, against a real sshd on loopback addresses with a temporary key.
//! If sshd is not installed, a fake `ssh` runs the commands locally, and the test reports a skip.
//!
//! The scripts do not use ssh for 127.0.0.0/8. The host lists therefore give each address as one decimal number: the
//! system resolves it to the same loopback address, but the scripts treat it as a remote host.

use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use testkit::{eventually, own_address};

use super::{
    TIMEOUT, assert_each_reports,
    home::{EXIT_FAILED, Home, HostLists, JobMasters, NODE_PORT, REST_PORT, is_metastored, serves},
};

const SSH_PORT: u16 = 2222;

/// How the hosts are reached.
enum Ssh {
    Real(Sshd),
    StandIn { log: PathBuf },
}

struct Sshd {
    daemon: Child,
    dir: tempfile::TempDir,
}

impl Drop for Sshd {
    fn drop(&mut self) {
        let _ = self.daemon.kill();
        let _ = self.daemon.wait();
    }
}

impl Sshd {
    /// Starts sshd on these addresses only. Returns `None` if sshd is not installed.
    fn start(hosts: &[Ipv4Addr]) -> Option<Self> {
        let program = ["/usr/sbin/sshd", "/usr/local/sbin/sshd"]
            .map(Path::new)
            .into_iter()
            .find(|path| path.exists())?;
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name).display().to_string();
        for key in ["host-key", "key"] {
            let keygen =
                Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &file(key)]).status();
            assert!(keygen.expect("ssh-keygen comes with ssh").success());
        }
        let listen: String = hosts.iter().map(|host| format!("ListenAddress {host}:{SSH_PORT}\n")).collect();
        let config = format!(
            "{listen}HostKey {}\nAuthorizedKeysFile {}\nPidFile none\nStrictModes no\nUsePAM no\n\
             PasswordAuthentication no\nPermitRootLogin prohibit-password\nLogLevel VERBOSE\n",
            file("host-key"),
            file("key.pub")
        );
        std::fs::write(file("sshd_config"), config).unwrap();
        let client = format!(
            "Host *\nPort {SSH_PORT}\nIdentityFile {}\nIdentitiesOnly yes\nUserKnownHostsFile {}\n\
             StrictHostKeyChecking accept-new\nLogLevel ERROR\n",
            file("key"),
            file("known")
        );
        std::fs::write(file("ssh_config"), client).unwrap();
        // As root, sshd needs its privilege separation directory, which the system's service would normally create.
        let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
        if is_root {
            std::fs::create_dir_all("/run/sshd").unwrap();
        }
        let log = std::fs::File::create(file("log")).unwrap();
        let daemon = Command::new(program)
            .args(["-D", "-e", "-f", &file("sshd_config")])
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut sshd = Self { daemon, dir };
        eventually(TIMEOUT, "sshd", || {
            assert!(sshd.daemon.try_wait().unwrap().is_none(), "sshd ended: {}", sshd.log());
            let up = hosts.iter().all(|host| std::net::TcpStream::connect((*host, SSH_PORT)).is_ok());
            if up { Ok(()) } else { Err(sshd.log()) }
        });
        Some(sshd)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap()
    }
}

/// Replaces ssh if there is no sshd. It passes its last argument to a shell, as sshd would. `DEAD` and `LOG` are
/// placeholders for the unreachable host and the session log.
const STAND_IN: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
[ "$2" != DEAD ] || { echo "ssh: connect to host $2: Connection refused" >&2; exit 255; }
echo "session with $2" >> "LOG"
exec env -i PATH="$PATH" sh -c "$3"
"#;

impl Ssh {
    fn set_up(home: &mut Home, hosts: &[Ipv4Addr], dead: &str) -> Self {
        if let Some(sshd) = Sshd::start(hosts) {
            let config = sshd.dir.path().join("ssh_config");
            home.env.insert("METASTORE_SSH_OPTS".into(), format!("-F {}", config.display()));
            return Self::Real(sshd);
        }
        // The stand-in covers the scripts, but not how they use ssh.
        testkit::skip(testkit::Missing::Program("sshd"));
        let log = home.path("sessions");
        let script = STAND_IN.replace("DEAD", dead).replace("LOG", &log.display().to_string());
        home.fake_program("ssh", &script);
        Self::StandIn { log }
    }

    /// Returns the number of ssh sessions so far.
    fn sessions(&self) -> usize {
        match self {
            Self::Real(sshd) => sshd.log().matches("Accepted publickey").count(),
            Self::StandIn { log } => std::fs::read_to_string(log).unwrap_or_default().lines().count(),
        }
    }
}

/// Formats an address as one decimal number, which the scripts treat as a remote host.
fn as_decimal(host: Ipv4Addr) -> String {
    u32::from(host).to_string()
}

#[test]
fn remote_hosts_are_reached_by_ssh_and_an_unreachable_one_is_reported() {
    let (a, b) = (own_address(), own_address());
    let [remote_a, remote_b, dead] = [a, b, own_address()].map(as_decimal);
    let mut home = Home::new(
        JobMasters::Separate,
        HostLists {
            replicas: &format!("{remote_a}\n"),
            dispatchers: &format!("{remote_b}\n{dead}\n"),
            jobmasters: &format!("{remote_a}\n{remote_b}\n"),
        },
    )
    .unsecured("it removes a host from a list, which only an unsecured cluster reads again");
    let ssh = Ssh::set_up(&mut home, &[a, b], &dead);
    let names = ["replica-1", "dispatcher-1", "jobmaster-1", "jobmaster-2"];

    let result = home.run("start-cluster.sh");
    assert_eq!(result.code, EXIT_FAILED, "{result:?}");
    let lines: Vec<_> = result.stdout.lines().map(str::to_owned).collect();
    assert_each_reports(&lines, &names, "started");
    assert!(result.stderr.contains(&format!("dispatcher-2 on host {dead} failed")), "{result:?}");
    assert!(
        result.stderr.contains("Connection refused") && result.stderr.contains("failed: dispatcher-2\n"),
        "{result:?}"
    );
    assert!(
        result.stderr.contains(&format!("warning: {remote_a} resolves to {a} on this")),
        "the script warns of a name that resolves to loopback: {result:?}"
    );
    // One session for each process, and one for each host to list its data directories.
    let reachable_hosts = 2;
    let sessions = names.len() + reachable_hosts;
    assert_eq!(ssh.sessions(), sessions);
    assert!(serves(a, 2379) && serves(b, REST_PORT) && serves(a, NODE_PORT) && serves(b, NODE_PORT));
    let pids = names.map(|name| home.running_pid(name));

    // Without the unreachable host, the script succeeds and restarts nothing.
    home.write_list("DISPATCHERS", &format!("{remote_b}\n"));
    let result = home.run("start-cluster.sh");
    assert_eq!(result.code, 0, "{result:?}");
    assert_eq!(result.stdout.matches("is already running").count(), names.len(), "{result:?}");
    assert_eq!(pids, names.map(|name| home.running_pid(name)));

    let result = home.run(&format!("jobmaster.sh stop {remote_b}"));
    assert_eq!((result.code, result.stdout.as_str()), (0, "stopped jobmaster-2\n"), "{result:?}");
    let result = home.run(&format!("jobmaster.sh stop-all {remote_a}"));
    assert_eq!((result.code, result.stdout.as_str()), (0, "stopped jobmaster-1\n"), "{result:?}");
    foreground_ends_with_its_connection(&home, &ssh, b, &remote_b);

    let before = ssh.sessions();
    let result = home.run("stop-cluster.sh");
    assert_eq!(result.code, 0, "{result:?}");
    assert_eq!(ssh.sessions(), before + sessions);
    assert!(!pids.iter().any(|pid| is_metastored(*pid)), "{result:?}");
}

/// Checks that a remote foreground process exits when its ssh client is killed.
fn foreground_ends_with_its_connection(home: &Home, ssh: &Ssh, host: Ipv4Addr, name: &str) {
    // The stand-in has no connection to lose. `Ssh::set_up` has already reported the skip.
    let Ssh::Real(_) = ssh else { return };
    let mut client = home
        .command(&format!("jobmaster.sh start-foreground {name}"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let wait = || if serves(host, NODE_PORT) { Ok(()) } else { Err("the process is not ready".to_owned()) };
    eventually(TIMEOUT, "the process in the foreground", wait);
    let pid = home.running_pid("jobmaster-2");
    // The server is a process on the remote host, not the local client.
    assert_ne!(pid, client.id());
    client.kill().unwrap();
    client.wait().unwrap();
    eventually(TIMEOUT, "the remote process exits", || {
        if is_metastored(pid) { Err(format!("{pid}")) } else { Ok(()) }
    });
}
