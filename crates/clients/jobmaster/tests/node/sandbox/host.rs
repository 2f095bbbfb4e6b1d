//! Helps sandbox tests to run their node as different users, and to run shell scripts as jobs on that node.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use job_guard::logs;
use jobmaster::NodeOptions;
use records::record::{JobState, PackageRef};
use records::{JobId, Scope};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::geteuid;
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};

use crate::common::{Cluster, TestNode, deploy, spec};

/// The name of a variable that is set only in a test's child process. Its value is an open descriptor of the guard's
/// binary, because the child's user may have no access to the binary's path.
const GUARD: &str = "SANDBOX_TEST_GUARD";
const UNPRIVILEGED_ID: u32 = 65533;

/// The user that the node runs as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeUser {
    Root,
    /// Root without the capabilities that a container withholds by default.
    ContainerRoot,
    Unprivileged,
}

/// Reruns the calling test in a child process for each of `users` that this machine offers. Returns true in those
/// children, which must run the test's body. Returns false in the parent, after all children have passed.
pub(crate) fn runs_in_child_as(users: &[NodeUser]) -> bool {
    if std::env::var_os(GUARD).is_some() {
        return true;
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let is_root = geteuid().is_root();
    for &user in users {
        if !is_root && user != NodeUser::Unprivileged {
            testkit::skip(testkit::Missing::Root);
            continue;
        }
        let guard = File::open(env!("CARGO_BIN_EXE_jobmaster-guard")).unwrap();
        let mut command = Command::new("/proc/self/exe");
        command.args([test.as_str(), "--exact", "--nocapture"]).current_dir("/");
        command.env(GUARD, guard.as_raw_fd().to_string());
        // The node's environment: two secrets that no job may see, and a variable that one test passes on to its job.
        command.envs([("NODE_SECRET", "sesame"), ("JVM_ARGS", "-Dsesame"), ("SHARED_NAME", "passed")]);
        if is_root {
            // Other users may have no access to root's temporary directory.
            command.env_remove("TMPDIR");
        }
        if is_root && user == NodeUser::Unprivileged {
            command.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID);
        }
        // SAFETY: only system calls, without allocation.
        unsafe {
            command.pre_exec(move || {
                if user == NodeUser::ContainerRoot {
                    remove_capability_from_bounding_set(CapabilitySet::SYS_ADMIN)?;
                    remove_capability_from_bounding_set(CapabilitySet::SYS_PTRACE)?;
                    // This capability also grants access to other users' /proc/PID/environ. Old kernels do not have it.
                    let _ = remove_capability_from_bounding_set(CapabilitySet::PERFMON);
                }
                // Let the child inherit the guard's descriptor.
                Ok(fcntl_setfd(&guard, FdFlags::empty())?)
            });
        }
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && text.contains("1 passed"), "as {user:?}: {text}");
        for skip in text.lines().filter(|line| line.contains("skipped ")) {
            // The harness would hide the output of `eprintln!`.
            let _ = std::io::Write::write_all(
                &mut std::io::stderr(),
                format!("as {user:?}: {skip}\n").as_bytes(),
            );
        }
    }
    false
}

/// Returns a descriptor that the node of a child process has inherited, and passes on to its guards.
pub(crate) fn inherited_descriptor() -> String {
    std::env::var(GUARD).unwrap()
}

/// Returns true if this host allows namespaces. It probes with `unshare`, so that a bug in the sandbox cannot cause a
/// skip.
pub(crate) fn allows_namespaces() -> bool {
    let user = if geteuid().is_root() { "--mount" } else { "--map-root-user" };
    !testkit::lacks_namespaces(&["unshare", user, "--mount", "--pid", "--ipc", "--fork", "--mount-proc"])
}

/// Returns the version of the kernel's Landlock, or -1 if it has none.
pub(crate) fn landlock_abi() -> libc::c_long {
    const LANDLOCK_CREATE_RULESET_VERSION: u32 = 1;
    // SAFETY: with this flag the call reads no memory.
    unsafe {
        libc::syscall(libc::SYS_landlock_create_ruleset, 0_usize, 0_usize, LANDLOCK_CREATE_RULESET_VERSION)
    }
}

/// Makes a system call unavailable to all threads of this process, and to their children.
pub(crate) fn deny_call(number: libc::c_long) {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};

    let step = |code: u32, skip_if_false, operand| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf: skip_if_false,
        k: operand,
    };
    // A seccomp filter: load the call's number, return ENOSYS if it equals `number`, and allow the call otherwise.
    let mut filter = [
        step(BPF_LD | BPF_W | BPF_ABS, 0, 0),
        step(BPF_JMP | BPF_JEQ, 1, number as u32),
        step(BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs()),
        step(BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let (operation, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_TSYNC);
    rustix::thread::set_no_new_privs(true).unwrap();
    // SAFETY: the program and its instructions live until the call returns.
    assert_eq!(unsafe { libc::syscall(libc::SYS_seccomp, operation, flags, &raw const program) }, 0);
}

/// A cluster whose directory has `shared/`, which jobs can write to, and a `java` that runs its argument as a script.
pub(crate) struct Host {
    pub cluster: Cluster,
    /// The cluster's directory, which scripts know as `$TOP`.
    pub top: PathBuf,
}

impl Host {
    pub(crate) async fn new() -> Self {
        let cluster = Cluster::new().await;
        let host = Self { top: cluster.dir.path().canonicalize().unwrap(), cluster };
        // This `java` skips the JVM options, and evaluates the argument after `-cp CLASS_PATH CLASS`.
        host.write("java", "#!/bin/sh\n[ \"$1\" != -version ] || exit 0\nwhile [ \"$1\" != -cp ]; do shift; done\neval \"$5\"\n", 0o755);
        fs::create_dir(host.top.join("shared")).unwrap();
        set_mode(&host.top.join("shared"), 0o777);
        set_mode(&host.top, 0o755);
        host
    }

    /// Writes a file below the cluster's directory, and returns its path.
    pub(crate) fn write(&self, name: &str, content: &str, mode: u32) -> PathBuf {
        let path = self.top.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        set_mode(&path, mode);
        path
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.top.join(name).display().to_string()
    }

    /// Returns the options of node `a`, which requires the full sandbox.
    pub(crate) fn options(&self) -> NodeOptions {
        let mut options = self.cluster.options("a");
        if let Ok(descriptor) = std::env::var(GUARD) {
            options.guard = vec![format!("/proc/self/fd/{descriptor}").into()];
        }
        options.config.java = self.path("java");
        options.config.sandbox.mode = "required".into();
        options.config.sandbox.write_paths = vec![self.path("shared")];
        options
    }

    /// Starts node `a`, and returns it with a package.
    pub(crate) async fn start(&self, options: NodeOptions) -> (TestNode, PackageRef) {
        // Upload the package through a node without TLS on the same work directory, because `options` may enable TLS.
        let plain = self.cluster.node("a").await;
        let program = deploy(&self.cluster, &plain, "app").await;
        plain.stop().await;
        (self.cluster.node_with(options).await, program)
    }

    /// Starts a script, in which `$TOP` is the cluster's directory and `await FILE` waits for a file of `shared/`.
    pub(crate) async fn submit(&self, program: &PackageRef, script: &str) -> JobId {
        let wait = "await() { until [ -e $TOP/shared/$1 ]; do sleep 0.02; done; }";
        let script = format!("TOP={}; {wait}; {script}", self.top.display());
        self.cluster.admit(spec(program, "Script", &[&script])).await
    }

    /// Waits until a job has created the file `shared/<name>`.
    pub(crate) async fn until_shared(&self, name: &str) {
        let path = self.top.join("shared").join(name);
        self.cluster.until_true(name, Scope::jobs(), |_| path.exists()).await;
    }

    /// Returns the stdout of a job that finishes.
    pub(crate) async fn output(&self, node: &TestNode, job: &JobId) -> String {
        let (state, exit, _) = self.cluster.until_ended(job).await;
        let output = logs::last_lines(&node.work_dir.join(format!("jobs/{job}/1")), "stdout", usize::MAX);
        assert_eq!(state, JobState::Finished, "{exit:?}\n{output}");
        output
    }

    /// Runs `prelude`, then checks in the same job that each command of `allowed` succeeds and each of `denied` fails.
    pub(crate) async fn check(
        &self,
        node: &TestNode,
        program: &PackageRef,
        prelude: &str,
        allowed: &[&str],
        denied: &[&str],
    ) {
        // The script prints each command that has the wrong result, and finally "checked".
        let allowed = allowed
            .iter()
            .map(|command| format!("({command}) > /dev/null || cat <<'END'\ndenied: {command}\nEND\n"));
        let denied = denied
            .iter()
            .map(|command| format!("! ({command}) > /dev/null || cat <<'END'\nallowed: {command}\nEND\n"));
        let script = format!("{prelude}\n{}echo checked", allowed.chain(denied).collect::<String>());
        let output = self.output(node, &self.submit(program, &script).await).await;
        assert!(output == "checked", "{output}");
    }

    /// Returns the warning in the record of node `a`.
    pub(crate) async fn warning(&self) -> Option<String> {
        let nodes = records::nodes::live_nodes(&self.cluster.view(Scope::nodes()).await).unwrap();
        let (_, record) = &nodes[0];
        record.isolation_warning.clone()
    }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}
