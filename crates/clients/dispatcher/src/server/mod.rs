//! Starts and stops a dispatcher.
//!
//! 1. [`Dispatcher::bind`] binds the REST port, which determines the address to advertise.
//! 2. The process registers under that address: with [`BoundDispatcher::register`], or through a node that it embeds.
//! 3. [`BoundDispatcher::serve`] starts the REST server and the reconcilers.

mod port;
pub(crate) mod registrar;
pub(crate) mod status;

use std::net::SocketAddr;
use std::sync::Arc;

use client_runtime::body::Spool;
use client_runtime::clock::MemberClock;
use client_runtime::flink_leader;
use client_runtime::node_api::NodeClient;
use client_runtime::session::{Session, report_security, security_status};
use client_runtime::settings::{CautiousSettings, published};
use client_runtime::watch_cache::{WatchCache, with_known_nodes};
use connections::{ListenerKind, TcpPort};
use flink_api::cluster::Cluster;
use kv_client::{Batched, Kv};
use records::record::Node;
use server_runtime::net::{BindError, Binding, Listen};
use server_runtime::security::SecurityOptions;
use server_runtime::serve::serve_with;
use server_runtime::{Metrics, Readiness, Rounds, Shutdown};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::access::Gate;
use crate::api::router;
use crate::api::router::RestService;
use crate::config::DispatcherOptions;
use crate::console;
use crate::reconcilers::applications::ApplicationReconciler;
use crate::reconcilers::departures;
use crate::reconcilers::deployments::DeploymentReconciler;
use crate::reconcilers::evictions::Evictor;
use crate::reconcilers::migrations::Migrator;
use crate::reconcilers::packages::PackageReconciler;
use crate::reconcilers::placement::PlacementReconciler;
use crate::reconcilers::pruning::StatePruner;
use crate::reconcilers::runs::RunReconciler;
use crate::reconcilers::schedules::ScheduleReconciler;
use crate::reconcilers::secrets::SecretSweeper;
use crate::reconcilers::{history_budget, indexer, node_probe, overload_report, run_holds, runner};
use crate::server::port::RestPort;
use crate::server::registrar::{LockedDirectory, Registrar};
use crate::state::capacity::Capacity;
use crate::state::history_metrics::HistoryMetrics;
use crate::state::job_cache::JobCache;
use crate::state::live::start_cache;
use crate::state::metrics::DispatcherMetrics;
use crate::state::outage::{LastKnown, Purpose};
use crate::state::promises::PromiseLog;
use crate::state::retention::{Retention, Retentions};
use crate::state::run_queue::RunQueue;
use crate::state::secret_keys::SecretKeys;
use crate::state::{AppState, Shared};

/// The reason why a dispatcher failed to start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The REST port could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A configuration value is invalid.
    #[error("{0}")]
    Options(String),
    /// The directory for buffered uploads could not be opened.
    #[error("web.tmpdir = \"{directory}\": {source}")]
    Spool {
        /// The path of the directory.
        directory: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The HTTP client for the node API could not be created.
    #[error("failed to create the HTTP client: {0}")]
    Client(#[from] reqwest::Error),
}

/// A running dispatcher.
pub struct Dispatcher {
    /// The address on which the REST server listens.
    pub rest_address: SocketAddr,
    /// The advertised address, as `HOST:PORT[/PREFIX]`.
    pub advertised: String,
    /// The REST service without its listener, for tests and for embedding.
    pub service: RestService,
    /// The current session, or `None` while the dispatcher is not registered.
    pub session: watch::Receiver<Option<Session>>,
    /// The registry that `/metrics` serves.
    pub metrics: Metrics,
    /// The address of the node API, if the process embeds a node.
    pub node_address: Option<SocketAddr>,
}

/// The settings that a dispatcher shares with the rest of its process.
pub struct ProcessSettings {
    /// The `security.*` and `tls.*` keys.
    pub security: SecurityOptions,
    /// The client of the Flink cluster, if one is configured.
    pub flink: Option<Cluster>,
    /// The config keys of nodes. A run that sets one is told where the key belongs.
    pub node_keys: Vec<&'static str>,
}

/// The registration of the process in the store.
pub struct Membership {
    /// The current session, or `None` while the process is not registered.
    pub session: watch::Receiver<Option<Session>>,
    /// The id under which the dispatcher gives promises to nodes.
    pub witness_id: String,
    /// The cluster's time.
    pub clock: MemberClock,
    /// The address of the node API, if an embedded node holds the registration.
    pub node_address: Option<SocketAddr>,
}

/// A dispatcher that has bound its REST port, and does not serve it yet.
pub struct BoundDispatcher {
    options: DispatcherOptions,
    settings: ProcessSettings,
    port: RestPort,
    listener: TcpListener,
    rest_address: SocketAddr,
    advertised: String,
    drained: CancellationToken,
    /// Cancels `drained`, also if startup fails, when there are no requests to drain.
    draining: DropGuard,
}

impl Dispatcher {
    /// Validates the options without starting anything.
    pub fn check(options: &DispatcherOptions, settings: &ProcessSettings) -> Result<(), StartError> {
        prepare(options, &settings.security).map(drop)
    }

    /// Validates the options and binds the REST port.
    pub async fn bind(
        options: DispatcherOptions,
        settings: ProcessSettings,
    ) -> Result<BoundDispatcher, StartError> {
        let port = prepare(&options, &settings.security)?;
        for warning in options.warnings() {
            tracing::warn!("{warning}");
        }
        let listener = Binding::new(listen_of(&options)).protected(settings.security.enable).bind().await?;
        let rest_address = listener.local_addr().map_err(|source| BindError::Refused {
            addr: options.listen_rest,
            key: "listen.rest",
            source,
        })?;
        let url = port.url(rest_address);
        let advertised = if url.is_https() { url.absolute() } else { url.address() };
        let drained = CancellationToken::new();
        let draining = drained.clone().drop_guard();
        Ok(BoundDispatcher { options, settings, port, listener, rest_address, advertised, drained, draining })
    }
}

impl BoundDispatcher {
    /// Returns the options, which have passed their checks.
    pub fn options(&self) -> &DispatcherOptions {
        &self.options
    }

    /// Returns the address for the process's record: `HOST:PORT[/PREFIX]`, after `https://` if it uses TLS.
    pub fn advertised(&self) -> &str {
        &self.advertised
    }

    /// Returns a token that is cancelled at shutdown, once the REST server has finished its requests.
    pub fn drained(&self) -> CancellationToken {
        self.drained.clone()
    }

    /// Registers the process as a dispatcher that runs no node, and keeps it registered until `shutdown`.
    pub fn register(
        &self,
        kv: Arc<dyn Kv>,
        directory: Option<LockedDirectory>,
        shutdown: &Shutdown,
    ) -> Membership {
        let name = self.options.node_name.clone();
        let (sender, session) = watch::channel(None);
        let mut node = registrar::record(&self.options, &self.advertised);
        if let Some(directory) = &directory {
            node.boot.clone_from(&directory.boot);
        }
        let instance = directory.as_ref().map_or(&node.boot, |directory| &directory.id);
        let witness_id = Node::witness_id_of(&name, instance);
        node.witness_id = Some(witness_id.clone());
        if !self.settings.security.enable {
            node.accounts = vec![connections::own_uid()];
        }
        let security = self.port.protection.security.clone();
        node.security = security_status(&security);
        tokio::spawn(report_security(kv.clone(), security, session.clone()));
        let clock = MemberClock::start(kv.clone(), cluster_clock::Role::Dispatcher, &name, shutdown);
        let registrar = Registrar { kv, name, node, ttl: self.options.lease, drained: self.drained() };
        shutdown.spawn("registration", registrar.run_on(directory, clock.clone(), sender, shutdown.clone()));
        Membership { session, witness_id, clock, node_address: None }
    }

    /// Starts the REST server and the reconcilers, which run until `shutdown`.
    pub fn serve(
        self,
        kv: Arc<dyn Kv>,
        membership: Membership,
        shutdown: Shutdown,
    ) -> Result<Dispatcher, StartError> {
        let Self { options, settings, port, listener, rest_address, advertised, draining, .. } = self;
        let Membership { session, witness_id, clock, node_address } = membership;
        let (url, is_secured) = (port.url(rest_address), settings.security.enable);
        let (metrics, readiness) = (Metrics::new("dispatcher"), Readiness::new());
        let watch_cache = start_cache(kv.clone(), readiness.clone(), &metrics, &shutdown);
        let mut app = shared_state(
            (kv, clock),
            options,
            &advertised,
            session.clone(),
            &metrics,
            watch_cache,
            &shutdown,
        )?;
        app.nodes = NodeClient::with_transport(app.mirror.views(), port.protection.transport())?
            .called_by(&format!("dispatcher {}", app.options.node_name));
        app.flink = settings.flink.map(Arc::new);
        app.node_keys = settings.node_keys.into();
        app.promises = Arc::new(PromiseLog::new(witness_id));
        let app = AppState::from(app);
        if let Some(flink) = app.flink.clone() {
            let (kv, end) = (app.kv.clone(), shutdown.token());
            tokio::spawn(
                end.run_until_cancelled_owned(async move { flink_leader::follow(&*kv, &flink).await }),
            );
        }
        let tls = port.protection.security.tls().cloned();
        let gate = is_secured.then(|| Gate::start(app.clone(), tls, &shutdown));
        let service = port.guard(rest_service(&app, gate, &metrics, &readiness, &shutdown));
        spawn_reconcilers(&app, is_secured, &metrics, &shutdown);
        spawn_maintenance(&app, &metrics, &shutdown);
        tokio::spawn(
            shutdown.token().run_until_cancelled_owned(node_probe::run(app.clone(), readiness.clone())),
        );
        spawn_readiness(session.clone(), readiness, &shutdown);
        let acceptor = port.protection.acceptor;
        let (listener, guarded) = if is_secured || app.options.insecure {
            (listener.into(), service.clone())
        } else {
            (TcpPort::checking_accounts(listener), port::for_own_accounts(service.clone(), app.kv.clone()))
        };
        let served = serve_with(ListenerKind::Rest, listener, acceptor, guarded, shutdown.token());
        shutdown.spawn("rest server", async move {
            served.await;
            drop(draining);
        });
        tracing::info!(address = %rest_address, advertised, "serving the REST API");
        Ok(Dispatcher { rest_address, advertised: url.address(), service, session, metrics, node_address })
    }
}

/// Builds the REST API and the console, both on the store and on the last known records.
fn rest_service(
    app: &AppState,
    gate: Option<Gate>,
    metrics: &Metrics,
    readiness: &Readiness,
    shutdown: &Shutdown,
) -> RestService {
    // Stale reads have their own connections, because each failed read of the others makes their client try another replica.
    let replicas = app.kv.apart().unwrap_or_else(|| app.kv.clone());
    let records = LastKnown {
        replicas: replicas.clone(),
        cache: app.mirror.views(),
        contact: app.contact.clone(),
        purpose: Purpose::Display,
    };
    let tokens = Arc::new(LastKnown { purpose: Purpose::Authentication, ..records.clone() });
    let online = Arc::new(app.clone());
    let stale = AppState::from(Shared {
        batched: Arc::new(records.clone()),
        polled: Arc::new(records.clone()),
        kv: Arc::new(records),
        online: Some(online.clone()),
        last_jobs: JobCache::default(),
        // The samples of jobs are newer than the rights that could be checked.
        named: Arc::default(),
        // The requests that wait for the store hold the other permits.
        capacity: Arc::new(Capacity::new(app.options.run_submit_concurrent, metrics.overload().clone())),
        ..Shared::clone(app)
    });
    let watch = async move { online.contact.watch(&*online.kv, &*replicas, online.mirror.views()).await };
    tokio::spawn(shutdown.token().run_until_cancelled_owned(watch));

    let stale_gate = gate.as_ref().map(|gate| gate.for_outage(stale.clone(), tokens));
    let in_outage =
        move || console::attach(router::outage::routes(&stale, stale_gate.clone()), &stale, stale_gate);
    let routes =
        console::attach(router::routes(app, metrics.clone(), readiness.clone(), gate.clone()), app, gate);
    router::outage::service(app, routes, in_outage)
}

/// Validates the dispatcher's own options, and loads the TLS files of its port.
fn prepare(options: &DispatcherOptions, security: &SecurityOptions) -> Result<RestPort, StartError> {
    options.check().map_err(StartError::Options)?;
    records::names::check_node(&options.node_name)
        .map_err(|rejection| StartError::Options(format!("node.name: {rejection}")))?;
    options.restart.check().map_err(|rejection| StartError::Options(rejection.text))?;
    records::jobs::on_lost_store(&Default::default(), &options.on_lost_store)
        .map_err(|rejection| StartError::Options(rejection.text))?;
    if !options.secrets_key_file.as_os_str().is_empty() {
        SecretKeys::read(&options.secrets_key_file).ring().map_err(StartError::Options)?;
    }
    if !security.enable {
        listen_of(options).check()?;
    }
    RestPort::load(options, security).map_err(|error| StartError::Options(error.to_string()))
}

fn listen_of(options: &DispatcherOptions) -> Listen {
    Listen {
        addr: options.listen_rest,
        key: "listen.rest",
        exposes: "any client that reaches the port can upload a JAR and run it",
        insecure: options.insecure,
    }
}

fn shared_state(
    (kv, clock): (Arc<dyn Kv>, MemberClock),
    options: DispatcherOptions,
    advertised: &str,
    session: watch::Receiver<Option<Session>>,
    metrics: &Metrics,
    watch_cache: WatchCache,
    shutdown: &Shutdown,
) -> Result<Shared, StartError> {
    let directory = options.spool_directory();
    let spool = Spool::open(directory.clone(), options.upload_max_bytes.0)
        .map_err(|source| StartError::Spool { directory: directory.display().to_string(), source })?;
    let settings = CautiousSettings::new(published(&options), Some(watch_cache.views()));
    let retentions = Retentions {
        run: Retention::of_setting(&settings, "run.retention", options.run_retention),
        token: Retention::of_setting(&settings, "run.token-retention", options.token_retention),
        job: Retention::of_setting(&settings, "job.retention", options.job_retention),
    };
    let counters = DispatcherMetrics::default();
    metrics.with(|registry| counters.register(registry));
    Ok(Shared {
        nodes: NodeClient::new(watch_cache.views())?,
        batched: with_known_nodes(Arc::new(Batched::new(kv.clone())), watch_cache.views()),
        polled: Arc::new(Batched::new(kv.clone())),
        kv: with_known_nodes(kv, watch_cache.views()),
        clock,
        mirror: watch_cache,
        last_jobs: JobCache::default(),
        flink: None,
        node_keys: Arc::default(),
        applications: Arc::default(),
        failing: Arc::default(),
        named: Arc::default(),
        file_lists: Arc::default(),
        confirmations: Arc::default(),
        teams: Arc::default(),
        contact: Arc::default(),
        online: None,
        issuers: Arc::default(),
        statuses: Arc::default(),
        promises: Arc::new(PromiseLog::new(String::new())),
        address: advertised.into(),
        session,
        spool,
        settings,
        retentions: Arc::new(retentions),
        metrics: counters,
        rounds: Rounds::default(),
        queue: Arc::new(RunQueue::new(options.run_queue_max)),
        capacity: Arc::new(Capacity::new(options.run_submit_concurrent, metrics.overload().clone())),
        ending: shutdown.token(),
        options: Arc::new(options),
    })
}

fn spawn_reconcilers(app: &AppState, is_secured: bool, metrics: &Metrics, shutdown: &Shutdown) {
    let views = app.mirror.views();
    let report =
        client_runtime::session::report_failures(app.kv.clone(), app.rounds.clone(), app.session.clone());
    tokio::spawn(shutdown.token().run_until_cancelled_owned(report));
    tokio::spawn(shutdown.token().run_until_cancelled_owned(departures::run(app.clone(), views.clone())));
    tokio::spawn(shutdown.token().run_until_cancelled_owned(crate::reconcilers::samples::run(app.clone())));
    tokio::spawn(shutdown.token().run_until_cancelled_owned(overload_report::run(app.clone())));
    let runs = RunReconciler::new(app.clone());
    shutdown.spawn("run reconciler", runner::run(app.clone(), runs, views.clone(), shutdown.clone()));
    let placement = PlacementReconciler::new(app.clone());
    shutdown.spawn("placement", runner::run(app.clone(), placement, views.clone(), shutdown.clone()));
    let evictor = Evictor::new(app.clone());
    shutdown.spawn("evictions", runner::run(app.clone(), evictor, views.clone(), shutdown.clone()));
    let deployments = DeploymentReconciler::new(app.clone());
    shutdown.spawn(
        "deployment reconciler",
        runner::run(app.clone(), deployments, views.clone(), shutdown.clone()),
    );
    let pruner = StatePruner::new(app.clone());
    shutdown.spawn("state pruner", runner::run(app.clone(), pruner, views.clone(), shutdown.clone()));
    let schedules = ScheduleReconciler::new(app.clone(), metrics);
    shutdown
        .spawn("schedule reconciler", runner::run(app.clone(), schedules, views.clone(), shutdown.clone()));
    let applications = ApplicationReconciler::new(app.clone(), is_secured);
    shutdown.spawn(
        "application reconciler",
        runner::run(app.clone(), applications, views.clone(), shutdown.clone()),
    );
    shutdown.spawn(
        "secret sweeper",
        runner::run(app.clone(), SecretSweeper::new(app.clone()), views.clone(), shutdown.clone()),
    );
    let migrator = Migrator::new(app.clone());
    shutdown.spawn("migrations", runner::run(app.clone(), migrator, views.clone(), shutdown.clone()));
    let packages = PackageReconciler::new(app.clone());
    shutdown.spawn("package reconciler", runner::run(app.clone(), packages, views, shutdown.clone()));
}

/// Starts the tasks that one dispatcher at a time performs for the whole cluster.
fn spawn_maintenance(app: &AppState, metrics: &Metrics, shutdown: &Shutdown) {
    let counters = HistoryMetrics::default();
    metrics.with(|registry| counters.register(registry));
    let indexing = indexer::run(app.clone(), counters.clone());
    shutdown.spawn("indexer", shutdown.token().run_until_cancelled_owned(indexing));
    shutdown.spawn("run holds", shutdown.token().run_until_cancelled_owned(run_holds::run(app.clone())));
    let expiring = history_budget::run(app.clone(), counters);
    shutdown.spawn("history budget", shutdown.token().run_until_cancelled_owned(expiring));
}

/// Keeps `/readyz` failing while the dispatcher is not registered, because it cannot admit runs then. The watch cache
/// reports the store's availability separately, since a registration outlasts an outage by its lease.
fn spawn_readiness(mut session: watch::Receiver<Option<Session>>, readiness: Readiness, shutdown: &Shutdown) {
    let token = shutdown.token();
    shutdown.spawn("readiness", async move {
        loop {
            match *session.borrow_and_update() {
                Some(_) => readiness.ready("registration"),
                None => readiness.waiting("registration", "no lease in the metastore yet"),
            }
            tokio::select! {
                () = token.cancelled() => return,
                changed = session.changed() => if changed.is_err() { return },
            }
        }
    });
}
