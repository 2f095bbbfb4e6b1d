//! Blows to processes: SIGKILL, or SIGSTOP for a while; to a dispatcher, a node, a guard or the leader of
//! the store.

use std::time::{Duration, Instant};

use rand::Rng;
use rustix::process::{Pid, Signal, kill_process};
use testkit::{Cluster, eventually};

use crate::RECOVERY;

/// Who is hit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Victim {
    /// Any dispatcher.
    Dispatcher,
    /// Any node.
    JobMaster,
    /// The guard of a running job.
    Guard,
    /// The replica that leads.
    Leader,
}

/// With what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blow {
    /// SIGKILL.
    Kill,
    /// SIGKILL, and the restart waits until the process's supervisor has finished.
    KillAndAwaitRelease,
    /// SIGKILL of the process's supervisor, and then of the process.
    KillWithSupervisor,
    /// SIGSTOP, and SIGCONT after so long.
    Stop(Duration),
}

/// Longest stop.
const LONGEST_STOP: f64 = 30.0;
/// How long a blow waits for somebody to be hit: a job to start, the store to elect.
const SOMEBODY_WITHIN: Duration = Duration::from_secs(20);
/// Pause between two looks for him.
const LOOK: Duration = Duration::from_millis(5);

impl Blow {
    /// Half of them kill; stops last from 1 to 30 s, most of them a few.
    pub fn draw(random: &mut impl Rng) -> Self {
        if random.random_bool(0.5) {
            return Self::draw_kill(random);
        }
        let seconds = 1.0 + (LONGEST_STOP - 1.0) * random.random::<f64>().powi(3);
        Self::Stop(Duration::from_secs_f64(seconds))
    }

    /// Draws a kill. They differ only for the processes that have a supervisor.
    fn draw_kill(random: &mut impl Rng) -> Self {
        match random.random_range(0..4) {
            0 => Self::Kill,
            1 => Self::KillWithSupervisor,
            _ => Self::KillAndAwaitRelease,
        }
    }
}

impl Victim {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Dispatcher, Self::JobMaster, Self::Guard, Self::Leader];

    /// Draws from a deck that has each kind once, a new one when it is empty: none is missed by chance.
    pub fn draw(deck: &mut Vec<Self>, random: &mut impl Rng) -> Self {
        if deck.is_empty() {
            deck.extend(Self::ALL);
        }
        deck.swap_remove(random.random_range(0..deck.len()))
    }
}

/// A blow that was struck and is not made good yet.
#[derive(Debug)]
pub struct Struck {
    /// The process's name in the cluster; of a guard that of its node.
    pub name: String,
    /// Who it was.
    pub victim: Victim,
    pid: u32,
    blow: Blow,
}

/// Strikes, as soon as there is somebody to be hit: no guard lives before a job starts, nobody leads during an election.
/// `None` if none came in time.
pub fn strike(cluster: &Cluster, victim: Victim, blow: Blow, random: &mut impl Rng) -> Option<Struck> {
    let give_up = Instant::now() + SOMEBODY_WITHIN;
    let (name, pid) = loop {
        if let Some(found) = find(cluster, victim, random) {
            break found;
        }
        if Instant::now() > give_up {
            return None;
        }
        std::thread::sleep(LOOK);
    };
    if victim == Victim::Leader {
        cluster.faults().injects_outage();
    }
    if blow == Blow::KillWithSupervisor {
        kill_supervisor(pid);
    }
    send(pid, if matches!(blow, Blow::Stop(_)) { Signal::STOP } else { Signal::KILL });
    Some(Struck { name, victim, pid, blow })
}

fn find(cluster: &Cluster, victim: Victim, random: &mut impl Rng) -> Option<(String, u32)> {
    match victim {
        Victim::Dispatcher => any(&processes(cluster, "dispatcher-"), random),
        Victim::JobMaster => any(&processes(cluster, "jobmaster-"), random),
        Victim::Guard => {
            let jobmasters = processes(cluster, "jobmaster-").into_iter();
            let guards = jobmasters
                .flat_map(|(name, pid)| children(pid).into_iter().map(move |guard| (name.clone(), guard)));
            any(&guards.collect::<Vec<_>>(), random)
        }
        Victim::Leader => {
            let name = leader(cluster)?;
            let pid = *cluster.pids.get(&name)?;
            Some((name, pid))
        }
    }
}

impl Struck {
    /// Waits for the end of a stop, and starts what was killed.
    pub async fn make_good(self, cluster: &mut Cluster) {
        match self.blow {
            Blow::Stop(length) => {
                // The length of the fault, not a wait for something.
                tokio::time::sleep(length).await;
                send(self.pid, Signal::CONT);
            }
            _ if self.victim == Victim::Guard => {}
            blow => tokio::task::block_in_place(|| {
                // On a busy machine it dies a moment after the signal.
                let gone = || if is_gone(self.pid) { Ok(()) } else { Err(self.name.clone()) };
                eventually(RECOVERY, "what was killed is gone", gone);
                if blow == Blow::KillAndAwaitRelease {
                    until_supervisor_exits(self.pid);
                }
                cluster.restart(&self.name);
            }),
        }
    }
}

fn processes(cluster: &Cluster, prefix: &str) -> Vec<(String, u32)> {
    let all = cluster.pids.iter().filter(|(name, _)| name.starts_with(prefix));
    all.map(|(name, pid)| (name.clone(), *pid)).collect()
}

fn any(all: &[(String, u32)], random: &mut impl Rng) -> Option<(String, u32)> {
    all.get(random.random_range(0..all.len().max(1))).cloned()
}

/// The name of the replica that says it leads.
pub fn leader(cluster: &Cluster) -> Option<String> {
    let told = cluster.ctl().run(&["-o", "json", "endpoint", "status"]);
    let told: serde_json::Value = serde_json::from_slice(&told.stdout).ok()?;
    let leads = |row: &serde_json::Value| row["Status"]["leader"] == row["Status"]["header"]["member_id"];
    let endpoint = told.as_array()?.iter().find(|row| leads(row))?["Endpoint"].as_str()?.to_owned();
    let number = cluster.endpoints.iter().position(|of| of == endpoint.trim_start_matches("https://"))? + 1;
    Some(format!("replica-{number}"))
}

/// Processes that this one started and that live: of a node the guards of its jobs.
pub fn children(pid: u32) -> Vec<u32> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    lists
        .flat_map(|list| list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>())
        .collect()
}

/// All that it started, and what those started, as far as they live.
pub fn descendants(pid: u32) -> Vec<u32> {
    let own = children(pid);
    let below: Vec<u32> = own.iter().flat_map(|child| descendants(*child)).collect();
    [own, below].concat()
}

/// Process ids of this machine whose environment carries the job's id.
pub fn processes_of(job: &str) -> Vec<u32> {
    let mark = format!("JOB_ID={job}");
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok())
        .filter(|pid| {
            let environ = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environ.split(|byte| *byte == 0).any(|pair| pair == mark.as_bytes())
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

/// True if nothing of the process runs any more.
pub fn is_gone(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/cmdline")).map_or(true, |line| line.is_empty())
}

/// What has no right to run any more is gone so long after its node's thaw.
pub const GONE_WITHIN: Duration = Duration::from_secs(1);

/// When the process was last seen alive and when it was first seen gone, after `since`. Looked at by a thread of its own,
/// each millisecond; where the machine is too busy for that, the first does not grow.
pub async fn until_gone(pid: u32, since: Instant) -> (Duration, Duration) {
    let look = move || {
        let mut alive_at = Duration::ZERO;
        loop {
            let now = since.elapsed();
            if is_gone(pid) {
                return (alive_at, since.elapsed());
            }
            alive_at = now;
            assert!(now < RECOVERY, "process {pid} lives on");
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    tokio::task::spawn_blocking(look).await.expect("it goes")
}

/// Processes that are stopped. Dropped, also by a test that fails, they go on, so that their cluster can be stopped.
#[derive(Debug)]
pub struct Stopped(Vec<u32>);

impl Stopped {
    /// Stops them, in this order.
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

/// Sends a signal to a process that the cluster's scripts started, or to its child. It may be gone by now.
pub fn send(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id");
    let _ = kill_process(pid, signal);
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn in_as_many_rounds_as_there_are_kinds_each_is_drawn() {
        let (mut random, mut deck) = (StdRng::seed_from_u64(7), Vec::new());
        for _ in 0..50 {
            let mut drawn = Victim::ALL.map(|_| Victim::draw(&mut deck, &mut random));
            drawn.sort();
            assert_eq!(drawn, Victim::ALL);
        }
    }
}
