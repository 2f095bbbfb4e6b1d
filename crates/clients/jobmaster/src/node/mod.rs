//! Starts and stops a node. It reattaches to or kills the processes of an earlier run, registers under a
//! lease, and runs the package agent and the JobMasters for as long as the session lasts.

mod capacity;
mod disk;
mod equipment;
mod kernel;
mod port;
mod promises;
mod reattach;
mod record;
pub(crate) mod registrar;
pub(crate) mod release;
mod sandbox;
mod self_tests;
mod watch_cache;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client_runtime::blocking::blocking;
use client_runtime::clock::MemberClock;
use client_runtime::flink_leader;
use client_runtime::now_ms;
use client_runtime::session::{ActiveSession, Session, report_failures, report_security, until_drained};
use client_runtime::settings::CautiousSettings;
use client_runtime::watch_cache::with_known_nodes;
use cluster_clock::Role as ClockRole;
use coordinator::{PackageAgent, PackageNode, PackageSetup, collect_garbage, recover_orphans};
use futures_util::future::join_all;
use job_guard::control::Boottime;
use kv_client::Kv;
use kv_types::LeaseId;
use package_files::Fetcher;
use package_files::peer::Peers;
use records::keys::{NodeKey, NodeSeenKey};
use records::nodes::mark_stopped;
use records::record::{Node as NodeRecord, Offer, Role};
use records::{Scope, commit};
use retry_policy::Policy;
use server_runtime::security::Security;
use server_runtime::{ConfigError, Metrics, Readiness, Rounds, Shutdown, ops_routes};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::api;
use crate::config::NodeOptions;
use crate::config::limits::LAST_WRITES;
use crate::engine::flink::Flink;
use crate::engine::flink::application::direct;
use crate::engine::flink::cancelled::CancelledJobs;
use crate::engine::flink::installations::Installations;
use crate::job::claims::Claims;
use crate::job::files;
use crate::job::recovery::{self, Reporter};
use crate::node::equipment::{Equipment, equip, shared_mounts};
use crate::node::port::NodePort;
use crate::node::registrar::{LeaseTiming, Registrar};
use crate::node_error::NodeError;
use crate::state::NodeState;
use crate::state::dir_changes::DirChanges;
use crate::state::kept::KeptAttempts;
use crate::state::metrics::{NodeMetrics, OutageGauges};
use crate::state::self_tests::SelfTests;
use crate::state::witnesses::Witnesses;
use crate::supervisor::migration;
use crate::supervisor::pipes::GuardPipes;
use crate::supervisor::work_dir::WorkDir;

/// A slow start extends the deadlines of its attempts after this time. One that fails at once does not, so that a node
/// in a restart loop does not hold its jobs.
const PROTECT_AFTER: Duration = Duration::from_secs(1);

/// A running node. It lives until the shutdown it was started with.
#[derive(Clone)]
#[doc(alias("JobMasterContainerRunner", "JobMaster"))]
pub struct Node {
    node: Arc<NodeState>,
    address: SocketAddr,
    readiness: Readiness,
    metrics: Metrics,
}

impl Node {
    /// Validates the options and loads the TLS files, without starting a node.
    pub fn check(options: &NodeOptions) -> Result<(), NodeError> {
        prepare(options).map(drop)
    }

    /// Starts a node: binds its port, takes over the processes of an earlier run, and continues in background tasks until
    /// the shutdown. The store need not be reachable yet; `/readyz` reports what the node is waiting for.
    pub async fn start(kv: Arc<dyn Kv>, options: NodeOptions, shutdown: Shutdown) -> Result<Self, NodeError> {
        let port = prepare(&options)?;
        let flink = Flink::of(&options.config)?;
        let listener = port.bind().await?;
        let address = listener
            .local_addr()
            .map_err(|source| NodeError::Io { path: options.config.work_dir.clone(), source })?;
        let advertised = options.advertised(address);
        let tls = port.protection.security.tls().cloned();
        let witnesses = Witnesses::new(&port.protection.transport(), tls, &options.name, &advertised)
            .map_err(|error| ConfigError::invalid("tls", error.to_string()))?;
        let (path, name) = (options.config.work_dir.clone(), options.name.clone());
        let (work_dir, survivors) = blocking(move || reattach::take_over(&path, &name)).await?;
        let leftovers = reattach::kill_leftovers(work_dir.clone(), &survivors);
        let pipes = GuardPipes::default();
        pipes.inherit(promises::of_predecessor(work_dir.path()));
        let attempts = reattach::attach(&pipes, survivors);
        let inherited: BTreeSet<_> = pipes.fences().iter().map(|fence| fence.lease).collect();
        let keep_alive = options.config.keep_alive;
        let protects = async {
            sleep(PROTECT_AFTER).await;
            protect(&*kv, &pipes, &witnesses, &inherited, keep_alive, work_dir.path()).await
        };
        let equips = async {
            leftovers.await?;
            let path = work_dir.path().to_owned();
            tokio::task::spawn_blocking(move || migration::convert_attempts(&path));
            equip(options, &*kv, &port, address, &work_dir, &shutdown).await
        };
        let equipped = tokio::select! {
            never = Box::pin(protects) => match never {},
            equipped = Box::pin(equips) => equipped,
        };
        // A start that fails must leave the attempts to the next one.
        let Equipment { options, applications, mounts, offer, recipient, store } =
            equipped.inspect_err(|_| pipes.detach())?;
        let (metrics, readiness) = (Metrics::new("jobmaster"), Readiness::new());
        let (views, rereads) = watch_cache::start(kv.clone(), &options.name, readiness.clone(), &shutdown);
        readiness.waiting("registration", "not registered yet");
        let (session_in, session) = watch::channel(None);
        let role =
            if options.roles.contains(&Role::Dispatcher) { ClockRole::Dispatcher } else { ClockRole::Node };
        let installations = applications.as_ref().map(|it| &it.installations);
        let clock = MemberClock::start(kv.clone(), role, &options.name, &shutdown);
        let (kv, rounds) = (with_known_nodes(kv, views.clone()), Rounds::default());
        let setup = PackageSetup {
            name: options.name.clone(),
            kv: kv.clone(),
            fetcher: Fetcher::with_peers(store.clone(), Peers::new(port.protection.transport()), &advertised),
            store,
            register_from: options.config.register_from.iter().map(PathBuf::from).collect(),
            views: views.clone(),
            rereads,
            session: session.clone(),
            rounds: rounds.clone(),
            shutdown: shutdown.clone(),
        };
        let node = Arc::new(NodeState {
            argument_files: Default::default(),
            self_tests: SelfTests::new(&options.config, flink.as_deref(), installations),
            clock,
            kv,
            packages: Arc::new(PackageNode::new(setup, &metrics)),
            flink,
            applications,
            recipient,
            mounts,
            state_listing: Arc::default(),
            pipes,
            witnesses,
            settings: CautiousSettings::new(options.cluster_wide(), Some(views.clone())),
            views,
            session,
            jobs_dir: work_dir.jobs(),
            job_dirs: Arc::default(),
            dir_changes: DirChanges::start(&shutdown),
            work_dir_id: work_dir.id.clone(),
            kept: KeptAttempts::default(),
            standbys: Default::default(),
            samples: Default::default(),
            metrics: NodeMetrics::register(&metrics),
            rounds,
            shutdown: shutdown.clone(),
            options,
        });
        reattach::adopt(&node, attempts);
        metrics.with(|registry| registry.register_collector(Box::new(OutageGauges(node.pipes.clone()))));
        let app = api::routes(node.clone()).merge(ops_routes(metrics.clone(), readiness.clone()));
        let security = port.protection.security.clone();
        tokio::spawn(report_security(node.kv.clone(), security.clone(), node.session.clone()));
        tokio::spawn(report_failures(node.kv.clone(), node.rounds.clone(), node.session.clone()));
        port.serve(listener, app, node.kv.clone(), &shutdown);
        tokio::spawn(shutdown.token().run_until_cancelled_owned(self_tests::run(node.clone())));
        tokio::spawn(shutdown.token().run_until_cancelled_owned(files::run(node.clone())));
        if let Some(flink) = node.flink.clone() {
            let polls = flink.clone().poll(CancelledJobs::new(node.kv.clone()));
            let kv = node.kv.clone();
            let tasks = async move { tokio::join!(flink_leader::follow(&*kv, &flink.cluster), polls) };
            tokio::spawn(shutdown.token().run_until_cancelled_owned(tasks));
        }
        if let Some(support) = node.applications.clone() {
            tokio::spawn(
                shutdown
                    .token()
                    .run_until_cancelled_owned(direct::keep_archives(node.options.clone(), support)),
            );
        }
        let runner = Runner {
            node: node.clone(),
            work_dir,
            inherited,
            readiness: readiness.clone(),
            address,
            security,
            offer,
        };
        shutdown.spawn("container runner", runner.run(session_in));
        Ok(Self { node, address, readiness, metrics })
    }

    /// Returns the address that the node API listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Watches the node's current session, which is `None` while it is not registered.
    pub fn session(&self) -> watch::Receiver<Option<Session>> {
        self.node.session.clone()
    }

    /// Returns the witness id of the dispatcher that embeds this node.
    pub fn witness_id(&self) -> String {
        NodeRecord::witness_id_of(&self.node.options.name, &self.node.work_dir_id)
    }

    /// Returns the clock, which the dispatcher that embeds this node shares.
    pub fn clock(&self) -> MemberClock {
        self.node.clock.clone()
    }

    /// Returns the conditions that `/readyz` reports.
    pub fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// Returns the registry that `/metrics` serves.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }
}

/// Validates the options and loads the TLS files.
fn prepare(options: &NodeOptions) -> Result<NodePort, NodeError> {
    options.check()?;
    kernel::check()?;
    shared_mounts(options)?;
    sandbox::check(options)?;
    Installations::of(&options.config)?;
    NodePort::load(options)
}

/// Extends the deadlines that the session's own renewals do not: by the leases of earlier processes, and by promises.
async fn protect(
    kv: &dyn Kv,
    pipes: &GuardPipes,
    witnesses: &Witnesses,
    inherited: &BTreeSet<LeaseId>,
    timeout: Duration,
    work_dir: &Path,
) -> ! {
    let renewals = join_all(inherited.iter().map(|lease| reattach::renew(kv, pipes, *lease, timeout)));
    tokio::join!(promises::run(pipes, witnesses, work_dir), renewals).0
}

struct Runner {
    offer: Offer,
    security: Security,
    node: Arc<NodeState>,
    work_dir: Arc<WorkDir>,
    /// The leases of earlier processes on which running attempts depend.
    inherited: BTreeSet<LeaseId>,
    readiness: Readiness,
    address: SocketAddr,
}

impl Runner {
    async fn run(self, sessions: watch::Sender<Option<Session>>) {
        // These go on during a shutdown, which a job that is slow to stop can prolong.
        let NodeState { kv, pipes, witnesses, options, .. } = &*self.node;
        let protects = protect(
            &**kv,
            pipes,
            witnesses,
            &self.inherited,
            options.config.keep_alive,
            self.work_dir.path(),
        );
        let protects = async { tokio::join!(protects, self.detach_on_restart()).0 };
        tokio::select! {
            biased;
            never = protects => match never {},
            () = Box::pin(self.run_sessions(sessions)) => {}
        }
        let (kept, grace) = (&self.node.kept, self.node.options.config.stop_timeout);
        if self.node.shutdown.is_restart() {
            self.node.pipes.detach();
            kept.end_unreattachable(grace).await;
        } else {
            kept.end(grace).await;
        }
    }

    /// From then on, the attempts survive even an exit that does not wait for every task.
    async fn detach_on_restart(&self) {
        self.node.shutdown.begun().await;
        if self.node.shutdown.is_restart() {
            self.node.pipes.detach();
        }
    }

    async fn run_sessions(&self, sessions: watch::Sender<Option<Session>>) {
        let end = self.node.shutdown.token();
        let mind = || {
            self.node.kept.enforce(
                self.node.views.clone(),
                || self.node.clock.known(),
                self.node.options.config.cancel_grace,
            )
        };
        let waiting = |reason: &str| self.readiness.waiting("registration", reason);
        let prepared = async {
            self.node.clock.until_current(waiting).await;
            self.deregister_predecessor().await;
            recovery::report_owned(Reporter::of(&self.node), Some(&self.work_dir.id)).await;
            coordinator::sweep(&self.node.packages, waiting).await;
        };
        tokio::select! {
            () = end.cancelled() => return,
            never = mind() => match never {},
            () = prepared => {}
        }
        let registrar = self.registrar();
        while !end.is_cancelled() {
            let session = tokio::select! {
                () = end.cancelled() => return,
                never = mind() => match never {},
                session = registrar.register(waiting) => session,
            };
            // The renewal has a thread of its own, which must not outlive this task if it panics or is dropped.
            let _renewal = session.lost.clone().drop_guard();
            self.work_dir.forget_predecessors();
            self.readiness.ready("registration");
            let me = &session.me;
            tracing::info!(node = me.node, incarnation = me.incarnation, address = %self.address, "registered");
            sessions.send_replace(Some(session.session.clone()));
            self.serve_session(&session).await;
            if end.is_cancelled() {
                let lost = session.lost.cancelled();
                tokio::select! { () = lost => {}, () = until_drained(&self.node.options.drained, me) => {} }
                sessions.send_replace(None);
                if self.node.shutdown.is_restart() && self.node.kept.has_reattachable() {
                    self.leave_to_successor(&session).await;
                } else {
                    if self.node.shutdown.is_restart() {
                        reattach::reserve_briefly(&*self.node.kv, me, self.node.options.lease).await;
                    }
                    session.revoke(&*self.node.kv, LAST_WRITES).await;
                }
                session.lost.cancel();
                return;
            }
            sessions.send_replace(None);
            self.readiness.waiting("registration", "lost the node lease; registering again");
            tracing::warn!(node = session.me.node, "lost the node lease; registering again");
        }
    }

    /// Ends the previous process's registration, whose lease registering would otherwise revoke.
    async fn deregister_predecessor(&self) {
        let mut backoff = Policy::UNAVAILABLE.start();
        let (kv, name) = (&*self.node.kv, &self.node.options.name);
        while !self.inherited.is_empty()
            && let Err(error) =
                reattach::deregister(kv, name, |held| self.inherited.contains(&held.lease)).await
        {
            tracing::warn!(%error, "failed to end the registration of the previous process; retrying");
            sleep(backoff.next_delay()).await;
        }
    }

    /// Ends the registration and renews the lease, so that the next process has all of its time. That process repeats what
    /// fails here.
    async fn leave_to_successor(&self, session: &ActiveSession) {
        let (kv, me) = (&*self.node.kv, &session.me);
        let writes = async {
            let scope =
                Scope::default().and_key(&NodeKey::new(&me.node)).and_key(&NodeSeenKey::new(&me.node));
            commit(kv, &scope, |view| mark_stopped(view, me, now_ms())).await?;
            reattach::deregister(kv, &me.node, |held| held.lease == session.lease).await?;
            let sent_at = Boottime::now();
            if kv.lease_keep_alive(session.lease).await?.is_some() {
                self.node.pipes.renewed(session.lease, sent_at);
            }
            Ok::<_, records::Failure>(())
        };
        let is_written = matches!(timeout(LAST_WRITES, writes).await, Ok(Ok(())));
        tracing::info!(is_deregistered = is_written, "left the running jobs to the next process");
    }

    fn registrar(&self) -> Registrar {
        let options = &self.node.options;
        let node = record::describe(&self.node, &self.work_dir, self.address, &self.security, &self.offer);
        Registrar {
            kv: self.node.kv.clone(),
            name: options.name.clone(),
            node,
            pace: LeaseTiming {
                ttl: options.lease,
                keep_alive: options.config.keep_alive,
                margin: options.config.lease_margin,
            },
            pipes: self.node.pipes.clone(),
            predecessors: self.work_dir.predecessors.clone(),
        }
    }

    /// Returns when the session is lost or the process stops, and all JobMasters have finished.
    async fn serve_session(&self, session: &ActiveSession) {
        let agent = tokio::spawn(PackageAgent::new(self.node.packages.clone(), session.clone()).run());
        let collector = tokio::spawn(collect_garbage(self.node.packages.clone(), session.clone()));
        let disk = tokio::spawn(disk::report(self.node.clone(), session.clone()));
        let faults = tokio::spawn(self_tests::report(self.node.clone(), session.clone()));
        let orphans = tokio::spawn(recover_orphans(self.node.packages.clone(), session.clone()));
        let watchdog = tokio::spawn(registrar::end_if_deregistered(self.node.views.clone(), session.clone()));
        Claims::new(&self.node, session).run().await;
        for task in [agent, collector, disk, faults, orphans, watchdog] {
            task.abort();
            // The task was aborted, or its panic has already been logged.
            let _ = task.await;
        }
    }
}
