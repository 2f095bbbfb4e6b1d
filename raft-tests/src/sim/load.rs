//! Runs the simulator's clients, and records their history. They use the real client library over the simulated
//! network. Two kinds of probe detect whether the cluster serves. Every client host runs a *write probe*. In seeds that
//! check liveness, the first host also runs a *liveness probe*, which writes, reads and renews a lease.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kv_client::{EtcdOptions, Kv, KvError};
use kv_types::{PutRequest, RangeRequest};
use records::{Scope, View};
use tokio::sync::watch;

use super::flood::Flood;
use super::locks::{CounterWrites, LockWorker};
use super::net;
use super::operator::Operator;
use super::plan::Plan;
use super::rng::SimRng;
use super::world::World;
use crate::history::{Clock, History, Recorder, RecordingKv};
use crate::workload::{self, Connect, DomainOptions, Env, KvOptions, Options, Stage, Truth};

/// The size of each host's range of client ids.
const IDS_PER_HOST: u64 = 100_000;
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The TTL of the liveness probe's lease. If the lease expires, all later renewals fail.
const LIVENESS_LEASE: Duration = Duration::from_secs(30);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The simulator's handle to the running clients.
pub(crate) struct Load {
    recorder: Recorder,
    stage: watch::Sender<Stage>,
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    running_hosts: Cell<u64>,
    /// When each host's write probe last succeeded.
    last_probe_ack: RefCell<Vec<Duration>>,
    /// The last successful write, read and lease renewal of the liveness probe.
    last_successes: [Cell<Success>; 3],
    flood: Flood,
    unsettled: RefCell<Vec<String>>,
    /// The ground truth about simulated job processes and package files, which the store's records must match.
    truth: Truth,
    /// The writes to the counters that the lock and election clients increment while they hold a lock.
    counter_writes: Rc<CounterWrites>,
}

#[derive(Clone, Copy, Default)]
struct Success {
    invoked_at: Duration,
    completed_at: Duration,
}

struct Host {
    index: usize,
    seed: u64,
    replicas: Vec<String>,
    /// The clock's resolution. Timestamps do not order the events of different hosts within one step.
    tick: Duration,
    options: Options,
    probes_liveness: bool,
    floods: bool,
    rng: SimRng,
    recorder: Recorder,
    stages: watch::Receiver<Stage>,
    shared: Rc<Shared>,
}

impl Load {
    /// Creates the client hosts, which start at the next step.
    pub(crate) fn start(world: &mut World, plan: &Plan, clients: &[String], rng: &SimRng) -> Self {
        let (stage, stages) = watch::channel(Stage::Faults);
        let load = Self { recorder: Recorder::default(), stage, shared: Rc::default() };
        load.shared.running_hosts.set(clients.len() as u64);
        load.shared.last_probe_ack.replace(vec![Duration::ZERO; clients.len()]);
        for (index, client) in clients.iter().enumerate() {
            let rng = rng.fork(client);
            let host = Host {
                index,
                seed: rng.below(u64::MAX),
                replicas: plan.setting.names.clone(),
                tick: plan.setting.tick,
                options: options(index, plan.with_jobs),
                probes_liveness: plan.liveness.is_some() && index == 0,
                floods: plan.setting.is_flooded && index == 1,
                rng,
                recorder: load.recorder.clone(),
                stages: stages.clone(),
                shared: load.shared.clone(),
            };
            world.add_client(client, host.run());
        }
        load
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        self.stage.send_replace(stage);
    }

    pub(crate) fn has_finished(&self) -> bool {
        self.shared.running_hosts.get() == 0
    }

    /// True if every write probe has succeeded in the last second.
    pub(crate) fn serves(&self, now: Duration) -> bool {
        self.shared.last_probe_ack.borrow().iter().all(|at| now.saturating_sub(*at) < Duration::from_secs(1))
    }

    /// Takes the liveness probe's last successful write, read and renewal, and returns the earliest invocation time.
    pub(crate) fn served_since(&self) -> Duration {
        self.shared.last_successes.iter().map(|last| last.get().invoked_at).min().unwrap_or_default()
    }

    /// Like [`Self::served_since`], but returns the earliest completion time.
    pub(crate) fn last_served(&self) -> Duration {
        self.shared.last_successes.iter().map(|last| last.get().completed_at).min().unwrap_or_default()
    }

    pub(super) fn flood(&self) -> &Flood {
        &self.shared.flood
    }

    /// The runs, jobs and packages that are still in progress.
    pub(crate) fn unsettled(&self) -> Vec<String> {
        self.shared.unsettled.borrow().clone()
    }

    /// Returns the violations that the workload observed in the simulated job processes and package files.
    pub(crate) fn job_violations(&self) -> Vec<String> {
        self.shared.truth.findings()
    }

    pub(crate) fn lock_violations(&self) -> Vec<String> {
        self.shared.counter_writes.violations()
    }

    pub(crate) fn history(&self) -> History {
        self.recorder.history()
    }
}

/// Repeats a call forever, and records the last successful one.
async fn repeat_probe(
    name: &str,
    clock: Clock,
    last_success: &Cell<Success>,
    mut call: impl AsyncFnMut() -> Result<(), KvError>,
) {
    loop {
        let invoked_at = clock.now();
        match call().await {
            Ok(()) => last_success.set(Success { invoked_at, completed_at: clock.now() }),
            Err(error) => {
                tracing::warn!(name, ?invoked_at, failed_at = ?clock.now(), %error, "liveness probe failed")
            }
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// Host 0 runs most of the store's clients. Host 1 runs a few, and the simulated job scheduler (`domain`).
fn options(index: usize, with_jobs: bool) -> Options {
    let pause = Duration::from_millis(200);
    let domain =
        with_jobs.then_some(DomainOptions { nodes: 3, dispatchers: 2, run_users: 2, deployers: 2, pause });
    let kv = KvOptions { keys: 3, pause: Duration::from_millis(50) };
    match index {
        0 => Options {
            kv_clients: 3,
            kv,
            compact_every: Some(Duration::from_millis(1500)),
            watchers: 4,
            lease_clients: 2,
            domain: None,
        },
        _ => Options { kv_clients: 1, kv, compact_every: None, watchers: 1, lease_clients: 1, domain },
    }
}

impl Host {
    async fn run(self) {
        let clock = Clock::with_skew(self.tick);
        let stages = self.stages.clone();
        let env = Env::new(self.connect(), self.recorder.clone(), clock, stages, self.seed);
        let first_id = self.index as u64 * IDS_PER_HOST + 1;
        let truth = self.shared.truth.clone();
        let work = workload::run(&env, &truth, self.options, first_id);
        // The offsets give each additional client an id outside the workload's ids.
        tokio::join!(
            work,
            env.until_over(self.probe_writes(&env, clock, first_id - 1)),
            env.until_over(self.probe_liveness(clock, first_id + IDS_PER_HOST / 4)),
            env.until_over(self.flood(clock, first_id + IDS_PER_HOST / 8)),
            env.until_over(self.poll_unsettled(&env)),
            self.run_operator(&env, clock, first_id + IDS_PER_HOST / 2),
            self.contend_for_locks(&env, first_id + IDS_PER_HOST * 3 / 4)
        );
        self.shared.running_hosts.set(self.shared.running_hosts.get() - 1);
    }

    /// Most clients know every replica. Some are pinned to one replica, so that they notice if it serves stale state.
    fn connect(&self) -> Connect {
        let (replicas, rng) = (self.replicas.clone(), self.rng.fork("connect"));
        // Only the lowest ids of a host may be pinned. The simulated scheduler and its users have higher ids.
        let max_pinned_id = if self.index == 0 { 8 } else { 3 };
        Arc::new(move |client| {
            let rng = rng.fork(&client.to_string());
            let pinned = client % IDS_PER_HOST <= max_pinned_id && rng.one_in(2);
            let endpoints = if pinned { vec![rng.pick(&replicas).clone()] } else { replicas.clone() };
            let options = EtcdOptions { call_timeout: CALL_TIMEOUT, ..EtcdOptions::default() };
            let kv = net::client(&endpoints, options, Arc::new(rng)).expect("host names are valid endpoints");
            Arc::new(kv)
        })
    }

    /// Runs the administrative client on the first host. Seeds that check liveness skip it, because they limit the
    /// number of new terms, and each leadership transfer starts one.
    async fn run_operator(&self, env: &Env, clock: Clock, id: u64) {
        if self.index > 0 || self.probes_liveness {
            return;
        }
        let replicas = net::channels(&self.replicas, &EtcdOptions::default());
        let replicas = replicas.expect("host names are valid endpoints");
        let (client, recorder) = (env.client(id), self.recorder.clone());
        Operator { client, replicas, recorder, clock, learner: None }.run().await;
    }

    /// Runs two clients of the Lock and Election services.
    async fn contend_for_locks(&self, env: &Env, first_id: u64) {
        let replicas = net::channels(&self.replicas, &EtcdOptions::default());
        let replicas = replicas.expect("host names are valid endpoints");
        let lock_worker = |id| {
            let counter_writes = self.shared.counter_writes.clone();
            LockWorker { client: env.client(id), replicas: replicas.clone(), counter_writes }.run()
        };
        tokio::join!(lock_worker(first_id), lock_worker(first_id + 1));
    }

    async fn probe_writes(&self, env: &Env, clock: Clock, id: u64) {
        let kv = env.recording_kv(id);
        for number in 0..u64::MAX {
            let (key, value) = (format!("/probe/{}", self.index), number.to_string());
            let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
            if kv.put(put).await.is_ok() {
                self.shared.last_probe_ack.borrow_mut()[self.index] = clock.now();
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Writes, reads and renews a lease, as a client with default timeouts that knows every replica.
    async fn probe_liveness(&self, clock: Clock, id: u64) {
        if !self.probes_liveness {
            return;
        }
        let client = net::client(&self.replicas, EtcdOptions::default(), Arc::new(self.rng.fork("liveness")));
        let client: Arc<dyn Kv> = Arc::new(client.expect("host names are valid endpoints"));
        let [writer, reader, holder] =
            [id, id + 1, id + 2].map(|id| RecordingKv::new(client.clone(), self.recorder.clone(), clock, id));
        let [last_write, last_read, last_renewal] = &self.shared.last_successes;
        let mut writes = 0;
        let write = async || {
            writes += 1;
            let put =
                PutRequest { key: "/live".into(), value: writes.to_string().into(), ..PutRequest::default() };
            writer.put(put).await.map(drop)
        };
        let mut lease = None;
        let renew = async || {
            let id = match lease {
                Some(id) => id,
                None => *lease.insert(holder.lease_grant(0, LIVENESS_LEASE).await?.id),
            };
            let ttl = holder.lease_keep_alive(id).await?;
            ttl.map(drop).ok_or_else(|| KvError::Unknown("the lease has expired".into()))
        };
        let read = async || reader.range(RangeRequest::get("/live")).await.map(drop);
        tokio::join!(
            repeat_probe("write", clock, last_write, write),
            repeat_probe("read", clock, last_read, read),
            repeat_probe("renewal", clock, last_renewal, renew)
        );
    }

    async fn flood(&self, clock: Clock, first_id: u64) {
        if self.floods {
            self.shared
                .flood
                .run(&self.replicas, self.rng.fork("flood"), &self.recorder, clock, first_id)
                .await;
        }
    }

    /// After the faults, polls for the runs, jobs and packages that are still in progress.
    async fn poll_unsettled(&self, env: &Env) {
        if self.options.domain.is_none() {
            return;
        }
        self.shared.unsettled.replace(vec!["the records have not been read yet".into()]);
        env.reached(Stage::Recovery).await;
        let kv = (self.connect())(0); // These reads are not recorded in the history.
        loop {
            if let Ok(view) = View::load(&*kv, Scope::everything()).await {
                self.shared.unsettled.replace(workload::unsettled(&view));
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}
