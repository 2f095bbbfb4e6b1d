//! Injects faults into the real processes of a test cluster: kills (SIGKILL) or pauses (SIGSTOP) one [`Victim`].
//!
//! Each dispatcher and each node has a *supervisor*: a separate process that waits for the server to die, and then
//! releases the server's lease, so that failover need not wait for the lease to expire.

use std::time::{Duration, Instant};

use rand::RngExt;
use rustix::process::{Pid, Signal, kill_process};
use testkit::{Cluster, eventually};

use crate::RECOVERY;

/// The kind of process that a fault targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Victim {
    /// Any dispatcher: a REST server that accepts jobs.
    Dispatcher,
    /// Any node: a server that runs jobs.
    JobMaster,
    /// A job guard: a node's child process, which starts one job's process and watches it.
    Guard,
    /// The store's current leader.
    Leader,
}

/// The signals that the victim receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessFault {
    /// SIGKILL.
    Kill,
    /// SIGKILL. The victim restarts only after its supervisor has released the lease and exited.
    KillAndAwaitRelease,
    /// SIGKILL of the process's supervisor, and then of the process.
    KillWithSupervisor,
    /// SIGSTOP, and SIGCONT after this duration.
    Stop(Duration),
}

const MAX_STOP_SECONDS: f64 = 30.0;
/// How long a fault waits for a victim to exist, such as a job guard or an elected leader.
const VICTIM_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl ProcessFault {
    /// Draws a kill or a pause with equal probability. Pauses last 1 to 30 s, and most are short.
    pub fn draw(rng: &mut impl RngExt) -> Self {
        if rng.random_bool(0.5) {
            return Self::draw_kill(rng);
        }
        let seconds = 1.0 + (MAX_STOP_SECONDS - 1.0) * rng.random::<f64>().powi(3);
        Self::Stop(Duration::from_secs_f64(seconds))
    }

    /// Draws one of the three kinds of kill, which differ only for a victim that has a supervisor.
    fn draw_kill(rng: &mut impl RngExt) -> Self {
        match rng.random_range(0..4) {
            0 => Self::Kill,
            1 => Self::KillWithSupervisor,
            _ => Self::KillAndAwaitRelease,
        }
    }
}

impl Victim {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Dispatcher, Self::JobMaster, Self::Guard, Self::Leader];

    /// Draws without replacement and refills `deck` when it is empty, so that even a short test hits every kind.
    pub fn draw(deck: &mut Vec<Self>, rng: &mut impl RngExt) -> Self {
        if deck.is_empty() {
            deck.extend(Self::ALL);
        }
        deck.swap_remove(rng.random_range(0..deck.len()))
    }
}

/// A fault that was injected and is not healed yet.
#[derive(Debug)]
pub struct ActiveFault {
    /// The process's name in the cluster. A job guard has the name of its node.
    pub name: String,
    /// The kind of the process.
    pub victim: Victim,
    pid: u32,
    fault: ProcessFault,
}

/// Injects the fault as soon as a victim exists. Returns `None` if none appears within `VICTIM_TIMEOUT`.
pub fn inject(
    cluster: &Cluster,
    victim: Victim,
    fault: ProcessFault,
    rng: &mut impl RngExt,
) -> Option<ActiveFault> {
    let deadline = Instant::now() + VICTIM_TIMEOUT;
    let (name, pid) = loop {
        if let Some(found) = find_victim(cluster, victim, rng) {
            break found;
        }
        if Instant::now() > deadline {
            return None;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    if victim == Victim::Leader {
        cluster.faults().injects_outage(); // Tells the test cluster that an unavailable store is expected.
    }
    if fault == ProcessFault::KillWithSupervisor {
        kill_supervisor(pid);
    }
    send(pid, if matches!(fault, ProcessFault::Stop(_)) { Signal::STOP } else { Signal::KILL });
    Some(ActiveFault { name, victim, pid, fault })
}

fn find_victim(cluster: &Cluster, victim: Victim, rng: &mut impl RngExt) -> Option<(String, u32)> {
    match victim {
        Victim::Dispatcher => pick(&processes(cluster, "dispatcher-"), rng),
        Victim::JobMaster => pick(&processes(cluster, "jobmaster-"), rng),
        Victim::Guard => {
            let jobmasters = processes(cluster, "jobmaster-").into_iter();
            let guards = jobmasters
                .flat_map(|(name, pid)| children(pid).into_iter().map(move |guard| (name.clone(), guard)))
                .filter(|(_, guard)| !probes_java(*guard));
            pick(&guards.collect::<Vec<_>>(), rng)
        }
        Victim::Leader => {
            let name = leader(cluster)?;
            let pid = *cluster.pids.get(&name)?;
            Some((name, pid))
        }
    }
}

impl ActiveFault {
    /// Resumes a paused process when its pause ends, or restarts a killed one.
    pub async fn heal(self, cluster: &mut Cluster) {
        match self.fault {
            ProcessFault::Stop(duration) => {
                tokio::time::sleep(duration).await;
                send(self.pid, Signal::CONT);
            }
            _ if self.victim == Victim::Guard => {} // A job guard is not a server, so it is not restarted.
            fault => tokio::task::block_in_place(|| {
                // On a busy machine, the process may outlive the signal by a moment.
                let gone = || if is_gone(self.pid) { Ok(()) } else { Err(self.name.clone()) };
                eventually(RECOVERY, "the killed process exits", gone);
                if fault == ProcessFault::KillAndAwaitRelease {
                    until_supervisor_exits(self.pid);
                }
                cluster.restart(&self.name);
            }),
        }
    }
}

/// True for the guard of a node's test of `java`. Without that test's result, the node uses argument files, which the
/// stand-in for Java cannot read.
fn probes_java(guard: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{guard}/cmdline"))
        .is_ok_and(|line| line.contains("argument-file-test"))
}

fn processes(cluster: &Cluster, prefix: &str) -> Vec<(String, u32)> {
    let candidates = cluster.pids.iter().filter(|(name, _)| name.starts_with(prefix));
    candidates.map(|(name, pid)| (name.clone(), *pid)).collect()
}

fn pick(candidates: &[(String, u32)], rng: &mut impl RngExt) -> Option<(String, u32)> {
    candidates.get(rng.random_range(0..candidates.len().max(1))).cloned()
}

/// Returns the name of a replica that reports itself as the leader.
pub fn leader(cluster: &Cluster) -> Option<String> {
    let status = cluster.ctl().run(&["-o", "json", "endpoint", "status"]);
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).ok()?;
    let is_leader = |row: &serde_json::Value| row["Status"]["leader"] == row["Status"]["header"]["member_id"];
    let endpoint = status.as_array()?.iter().find(|row| is_leader(row))?["Endpoint"].as_str()?.to_owned();
    let number =
        cluster.endpoints.iter().position(|known| known == endpoint.trim_start_matches("https://"))? + 1;
    Some(format!("replica-{number}"))
}

/// Returns a process's direct children. A node's children are its job guards.
pub fn children(pid: u32) -> Vec<u32> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    lists
        .flat_map(|list| list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>())
        .collect()
}

/// Returns a process's children, recursively.
pub fn descendants(pid: u32) -> Vec<u32> {
    let direct = children(pid);
    let indirect: Vec<u32> = direct.iter().flat_map(|child| descendants(*child)).collect();
    [direct, indirect].concat()
}

/// Returns the PIDs of all local processes that have this job's `JOB_ID` in their environment.
pub fn processes_of(job: &str) -> Vec<u32> {
    let variable = format!("JOB_ID={job}");
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok())
        .filter(|pid| {
            let environ = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environ.split(|byte| *byte == 0).any(|pair| pair == variable.as_bytes())
        })
        .collect()
}

/// Returns the PID of a server process's supervisor, while it runs.
pub fn supervisor_of(server: u32) -> Option<u32> {
    let command = format!("metastored\0supervisor\0{server}\0");
    let entries = std::fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.find(|pid| {
        std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == command.as_bytes())
    })
}

/// Kills a server process's supervisor, if it has one.
pub fn kill_supervisor(server: u32) {
    if let Some(supervisor) = supervisor_of(server) {
        send(supervisor, Signal::KILL);
        until_supervisor_exits(server);
    }
}

/// Waits until a server process has no supervisor.
pub fn until_supervisor_exits(server: u32) {
    eventually(RECOVERY, "the supervisor exits", || {
        supervisor_of(server).map_or(Ok(()), |pid| Err(format!("process {pid} is running")))
    });
}

/// True if the process has exited, even if it is still a zombie.
pub fn is_gone(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/cmdline")).map_or(true, |line| line.is_empty())
}

/// A paused node that has lost its lease must kill its jobs' processes within this time after it resumes.
pub const GONE_WITHIN: Duration = Duration::from_secs(1);

/// Waits for a process to exit. Returns `(last seen alive, first seen gone)`, both relative to `since`. A dedicated
/// thread polls every millisecond. The exit lies between these two times, even on a busy machine.
pub async fn until_gone(pid: u32, since: Instant) -> (Duration, Duration) {
    let poll = move || {
        let mut alive_at = Duration::ZERO;
        loop {
            let elapsed = since.elapsed();
            if is_gone(pid) {
                return (alive_at, since.elapsed());
            }
            alive_at = elapsed;
            assert!(elapsed < RECOVERY, "process {pid} did not exit");
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    tokio::task::spawn_blocking(poll).await.expect("the process exits")
}

/// Paused processes. Dropping this resumes them, so that a failed test can still shut its cluster down.
#[derive(Debug)]
pub struct Stopped(Vec<u32>);

impl Stopped {
    /// Sends SIGSTOP to the processes in order.
    pub fn stop(pids: &[u32]) -> Self {
        pids.iter().for_each(|pid| send(*pid, Signal::STOP));
        Self(pids.to_vec())
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        self.0.iter().for_each(|pid| send(*pid, Signal::CONT));
    }
}

/// Sends a signal to a process of the test cluster. A process that has already exited is ignored.
pub fn send(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id");
    let _ = kill_process(pid, signal);
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn each_pass_through_the_deck_draws_every_victim() {
        let (mut rng, mut deck) = (StdRng::seed_from_u64(7), Vec::new());
        for _ in 0..50 {
            let mut drawn = Victim::ALL.map(|_| Victim::draw(&mut deck, &mut rng));
            drawn.sort();
            assert_eq!(drawn, Victim::ALL);
        }
    }
}
