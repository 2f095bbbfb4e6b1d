//! Runs containers without a container engine. Each has network, mount and PID namespaces, a read-only root and its own
//! user.
//!
//! The containers share a bridge in a separate network namespace (the hub), which has no route to the host. A child of
//! this process holds each namespace, so no namespace outlives this process.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context as _, bail};

use super::{Outcome, eventually, skip_without};
use crate::conformance::system_tests;
use crate::tools;

/// The first three bytes of every address. The bridge is host 1.
pub(crate) const SUBNET: &str = "10.77.0";
const IMAGE_PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns a reason to skip the test if namespaces cannot be created, or if a tool or one of `programs` is missing.
pub(crate) fn skip_reason(programs: &[&str]) -> Option<Outcome> {
    let try_unshare = || tools::output(&mut tools::program("unshare", &["--net", "--mount", "true"]));
    skip_without(&[&["curl", "ip", "nsenter", "setpriv", "unshare"][..], programs].concat()).or_else(|| {
        try_unshare().err().map(|_| Outcome::Skipped("no permission to create namespaces".into()))
    })
}

/// A child process that is killed when this value is dropped.
pub(crate) struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if it has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Process {
    /// Starts `command`, and appends its output to `log`.
    pub(crate) fn start(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        Ok(Self(child.with_context(|| format!("starting {command:?}"))?))
    }
}

/// A network namespace, and the process that holds it.
pub(crate) struct Namespace(Process);

impl Namespace {
    fn new() -> anyhow::Result<Self> {
        let mut holder =
            tools::program("unshare", &["--net", "sh", "-c", "ip link set lo up && echo && exec cat"]);
        let mut holder = Process(holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        // The newline of `echo` reports that the namespace is ready. `cat` then holds it until its stdin is closed.
        holder.0.stdout.take().context("no pipe")?.read_exact(&mut [0]).context("creating a namespace")?;
        Ok(Self(holder))
    }

    /// Returns a command that runs in the namespace, and dies with this process.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let target = format!("--target={}", self.0.0.id());
        let mut command = tools::program("nsenter", &[&target, "--net", "setpriv", "--pdeathsig=KILL"]);
        command.args(args);
        command
    }

    fn shell(&self, script: &str) -> anyhow::Result<()> {
        tools::output(&mut self.command(&["sh", "-ec", script])).map(drop)
    }
}

#[derive(Clone)]
pub(crate) struct Mount {
    pub source: PathBuf,
    pub target: String,
    pub is_writable: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Spec {
    pub command: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub mounts: Vec<Mount>,
    pub uid: u32,
    pub gid: u32,
    /// As Kubernetes and Docker name them, such as `CHOWN`.
    pub capabilities: Vec<String>,
    pub allows_user_namespaces: bool,
}

impl Spec {
    /// Returns the arguments that run the command after them with the container's user, capabilities and environment.
    fn command_prefix(&self) -> Vec<String> {
        let capabilities: String =
            self.capabilities.iter().map(|name| [",+", &name.to_lowercase()].concat()).collect();
        let (uid, gid) = (self.uid, self.gid);
        let setpriv = format!(
            "setpriv --reuid={uid} --regid={gid} --groups={gid} --bounding-set=-all{capabilities} --inh-caps=-all \
             --no-new-privs --pdeathsig=KILL env --ignore-environment PATH={IMAGE_PATH}"
        );
        let variables = self.env.iter().map(|(name, value)| format!("{name}={value}"));
        setpriv.split(' ').map(String::from).chain(variables).collect()
    }
}

/// The network of a cluster, and the names that resolve in it.
pub(crate) struct Network {
    dir: PathBuf,
    /// The root file system of every container.
    image: PathBuf,
    pub hub: Namespace,
    veth_count: u32,
}

impl Network {
    /// Creates a network in which no name resolves. Logs go to `dir`.
    pub(crate) fn new(dir: &Path, image: &Path) -> anyhow::Result<Self> {
        let hub = Namespace::new()?;
        hub.shell(&format!("ip link add name hub up type bridge; ip address add {SUBNET}.1/24 dev hub"))?;
        fs::create_dir_all(dir.join("staging"))?;
        let network = Self { dir: dir.to_owned(), image: image.to_owned(), hub, veth_count: 0 };
        network.publish([])?;
        Ok(network)
    }

    /// Rewrites the containers' `/etc/hosts`. Each entry is a name and the last byte of its address.
    pub(crate) fn publish(&self, names: impl IntoIterator<Item = (String, u8)>) -> anyhow::Result<()> {
        let lines = names.into_iter().map(|(name, host)| format!("{SUBNET}.{host} {name}\n"));
        let hosts = self.dir.join("hosts");
        // The file is written in place, because containers have mounted it.
        fs::write(&hosts, lines.chain(["127.0.0.1 localhost\n".to_owned()]).collect::<String>())?;
        Ok(fs::set_permissions(hosts, Permissions::from_mode(0o644))?)
    }

    /// Starts a container at the address that ends in `host`.
    pub(crate) fn start(&mut self, name: &str, host: u8, spec: Spec) -> anyhow::Result<Container> {
        let namespace = Namespace::new()?;
        self.veth_count += 1;
        let (link, namespace_pid) = (self.veth_count, namespace.0.0.id());
        // The MAC address is derived from the IP address, so ARP caches stay valid when a new container reuses the IP.
        self.hub.shell(&format!(
            "ip link add name v{link} up master hub type veth peer name eth0 address 02:00:00:00:00:{host:02x} netns {namespace_pid}"
        ))?;
        namespace.shell(&format!("ip address add {SUBNET}.{host}/24 dev eth0; ip link set eth0 up"))?;
        let mut command = namespace.command(&["unshare", "--mount", "--pid", "--kill-child", "bash"]);
        command.arg(system_tests().join("container.sh")).arg(&self.image).arg(self.dir.join("staging"));
        // The kernel denies user namespaces inside a chroot.
        command.arg(if spec.allows_user_namespaces { "pivot_root" } else { "chroot" });
        command.arg("ro").arg(self.dir.join("hosts")).arg("/etc/hosts");
        for mount in &spec.mounts {
            command.arg(if mount.is_writable { "rw" } else { "ro" }).arg(&mount.source).arg(&mount.target);
        }
        command.arg("--").args(spec.command_prefix()).args(&spec.command);
        let log = self.dir.join(format!("{name}.log"));
        let process = Process::start(&mut command, &log)?;
        Ok(Container { process, namespace, host, spec, log })
    }

    /// Requests a URL as a kubelet's probe does, without verifying the server. Returns the body of a 2xx response.
    pub(crate) fn get(&self, url: &str) -> anyhow::Result<String> {
        tools::output(&mut self.hub.command(&["curl", "-fsSk", "--noproxy", "*", "--max-time", "10", url]))
    }
}

/// A started container. Dropping it kills all its processes.
pub(crate) struct Container {
    /// The parent of the container's PID 1.
    process: Process,
    namespace: Namespace,
    /// The last byte of the address.
    pub host: u8,
    spec: Spec,
    log: PathBuf,
}

impl Container {
    fn init_pid(&self) -> String {
        let pid = self.process.0.id();
        fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default().trim().to_owned()
    }

    /// Returns a command that runs inside, as with `kubectl exec`.
    pub(crate) fn exec(&self, program: &str, args: &[&str]) -> Command {
        let target = format!("--target={}", self.init_pid());
        let mut command =
            tools::program("nsenter", &[&target, "--net", "--mount", "--pid", "--root", "--wd"]);
        command.args(self.spec.command_prefix()).args(["timeout", "120", program]).args(args);
        command
    }

    /// Sends a signal, such as `TERM`, to PID 1.
    pub(crate) fn signal(&self, signal: &str) -> anyhow::Result<()> {
        tools::run(&mut tools::program("sh", &["-c", &format!("kill -{signal} {}", self.init_pid())]))
    }

    /// Disconnects and then kills the container, so that its peers see no connection close.
    pub(crate) fn power_off(mut self) -> anyhow::Result<()> {
        self.namespace.shell("ip link delete eth0")?;
        self.signal("KILL")?;
        self.exit_status().map(drop)
    }

    /// Fails with the last line of the log if the container has exited.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        self.process.0.try_wait()?.map_or(Ok(()), |status| self.exit_error(status))
    }

    /// Waits until the container exits. Fails unless the exit code is 0.
    pub(crate) fn wait(mut self) -> anyhow::Result<()> {
        let status = self.exit_status()?;
        if status.success() { Ok(()) } else { self.exit_error(status) }
    }

    fn exit_status(&mut self) -> anyhow::Result<ExitStatus> {
        eventually("a container exits", || {
            self.process.0.try_wait()?.with_context(|| format!("see {}", self.log.display()))
        })
    }

    fn exit_error(&self, status: ExitStatus) -> anyhow::Result<()> {
        let log = fs::read_to_string(&self.log)?;
        bail!("{} ends with {status}: {}", self.log.display(), log.lines().last().unwrap_or_default())
    }
}
