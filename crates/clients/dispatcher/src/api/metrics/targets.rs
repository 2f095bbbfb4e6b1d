//! Handles `GET /metrics/targets`, the list of Prometheus's HTTP service discovery.
//!
//! Prometheus keeps its last list after an error, but stops scraping whatever a successful response omits. So the
//! response is either complete or an error, and it includes the processes that have died.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use flink_api::respond;
use kv_client::KvError;
use kv_client::inspect::Member;
use records::audience::Audience;
use records::frozen::reject_if_frozen;
use records::keys::{FrozenKey, ScheduleKey};
use records::ownership::Owned as _;
use records::record::{Job, Overlap};
use records::{JobId, Rejection, View, nodes};
use rest_types::{ErrorResponse, ScrapeTarget};

use crate::error::{ApiError, bad_request, unavailable};
use crate::params::parameters_of;
use crate::public_url::PublicUrl;
use crate::state::AppState;
use crate::state::job_cache::JobSnapshot;

const DEFAULT_CLUSTER: &str = "default";
/// Every target repeats the cluster's name.
const MAX_CLUSTER_BYTES: usize = 128;
/// How long a replica has to list the members. One response is enough.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Lists every process for Prometheus's `http_sd_configs`.
///
/// The list has the replicas, dispatchers and nodes, also lost ones, and each JobManager and TaskManager of every
/// application. Prometheus scrapes Flink's processes through this dispatcher's public URL, and the others directly.
#[utoipa::path(get, path = "/metrics/targets", tag = "nodes", operation_id = "metrics_targets",
    params(("cluster" = Option<String>, Query, description = "The value of the label `metastore_cluster`, of at most 128 bytes. The default is `default`")),
    responses((status = 200, description = "Every target", body = Vec<ScrapeTarget>),
        (status = 503, description = "The list could be incomplete: the store is unavailable, or the cluster is frozen", body = ErrorResponse)))]
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let query = parameters_of(&request, &["cluster"])?;
    let cluster = query.non_empty("cluster").unwrap_or(DEFAULT_CLUSTER);
    if cluster.len() > MAX_CLUSTER_BYTES {
        return Err(
            bad_request(format!("cluster: expected a name of at most {MAX_CLUSTER_BYTES} bytes")).into()
        );
    }
    let public = PublicUrl::of(&request);
    let (replicas, registered) =
        tokio::try_join!(replicas(&app), app.fresh(nodes::departures_scope().and_all::<FrozenKey>()))?;
    // No process can register in a frozen cluster.
    reject_if_frozen(&registered).map_err(|rejection| unavailable(rejection.text))?;
    let work = app.mirror.view_at(registered.revision()).await;
    let work = work.ok_or_else(|| unavailable("this dispatcher lags behind the store; try again"))?;

    let mut list = Targets { cluster, all: Vec::new() };
    for member in &replicas {
        // A member has no URL until its first start.
        list.add_own("replica", &member.name, member.url.as_deref());
    }
    list.add_dispatchers_and_nodes(&app, &registered)?;
    list.add_applications(&*app.last_jobs.at(work).await, &public, &app.audience)?;
    Ok(respond::ok(&list.all))
}

async fn replicas(app: &AppState) -> Result<Vec<Member>, KvError> {
    let Some(store) = app.kv.inspect() else { return Ok(Vec::new()) };
    let mut members = store.members(MEMBERS_TIMEOUT).await?;
    if members.is_empty() {
        return Err(KvError::NotSent("no replica has listed the members".to_owned()));
    }
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

struct Targets<'a> {
    cluster: &'a str,
    all: Vec<ScrapeTarget>,
}

impl Targets<'_> {
    fn add(&mut self, url: &str, role: &str, instance: &str, more: &[(&str, &str)]) {
        let labels = [("metastore_cluster", self.cluster), ("metastore_role", role), ("instance", instance)];
        let url = percent_encoding::percent_decode_str(url).decode_utf8_lossy();
        self.all.extend(ScrapeTarget::new(&url, &[&labels, more].concat()));
    }

    /// Adds a port of one of Metastore's processes, if the process has that port.
    fn add_own(&mut self, role: &str, name: &str, base_url: Option<&str>) {
        if let Some(base_url) = base_url {
            self.add(&format!("{}/metrics", base_url.trim_end_matches('/')), role, name, &[]);
        }
    }

    fn add_dispatchers_and_nodes(&mut self, app: &AppState, view: &View) -> Result<(), Rejection> {
        // The address was validated at startup.
        let own = PublicUrl::parse(&app.address).unwrap_or_default();
        let scheme = if own.is_https() { "https" } else { "http" };
        let mut ports = BTreeMap::new();
        // This dispatcher may not be registered yet.
        ports.insert(app.options.node_name.clone(), (Some(own.absolute()), None));
        for (name, seen) in nodes::departed(view)?.into_iter().filter(|(_, seen)| !seen.stopped) {
            let rest_url = seen.rest_address.as_ref().map(|address| format!("{scheme}://{address}"));
            ports.insert(name, (rest_url, seen.value.node_address));
        }
        for (registration, node) in nodes::live(view)? {
            ports.insert(registration.node, (node.rest_url(), node.value.node_address));
        }
        for (name, (rest_url, node_address)) in ports {
            self.add_own("dispatcher", &name, rest_url.as_deref());
            self.add_own("node", &name, node_address.map(|address| app.nodes.url(&address, "")).as_deref());
        }
        Ok(())
    }

    fn add_applications(
        &mut self,
        jobs: &JobSnapshot,
        public: &PublicUrl,
        audience: &Audience,
    ) -> Result<(), Rejection> {
        let schedules = jobs.view().all::<ScheduleKey>()?;
        // Any run can have the label `schedule`, so only the schedule's record is trusted.
        let mut scheduled = HashMap::new();
        for (key, schedule) in &schedules {
            let is_alone = schedule.policy.overlap != Overlap::Allow && schedule.active_jobs().count() == 1;
            scheduled.extend(schedule.active_jobs().map(|job| (job, (key.name.as_str(), is_alone))));
        }
        // A process that waits for its first node is not down. A held job would have the labels of the one that it follows.
        let started: HashMap<&JobId, &Job> = jobs
            .iter()
            .filter(|(_, job)| job.attempt > 0 && !job.state.is_terminal() && !job.kind.holds_job_back())
            .filter(|(_, job)| audience.shows(&job.value))
            .map(|(id, job)| (id, &job.value))
            .collect();
        for (id, job) in jobs.iter().filter(|(id, job)| job.is_application() && started.contains_key(id)) {
            let (membership, run) = (job.membership.clone(), job.trigger.to_string());
            let (name, mut labels) = match (&membership, scheduled.get(id)) {
                (Some(member), _) => (&*member.deployment, vec![("deployment", &*member.deployment)]),
                // Successive runs share their series, as the generations of a deployment do.
                (None, Some((schedule, true))) => (*schedule, vec![("schedule", *schedule)]),
                (None, Some((schedule, false))) => (&*run, vec![("schedule", *schedule), ("run", &*run)]),
                (None, None) => (&*run, vec![("run", &*run)]),
            };
            labels.extend(job.team().map(|team| ("team", team)));
            let mut processes = vec![("jobmanager".to_owned(), id.clone())];
            for (_, member) in job.task_manager_jobs(id) {
                let Some(own) = started.get(&member).and_then(|job| job.task_manager()) else { continue };
                let process = format!("taskmanager-{}", own.series_number());
                // A replacement takes over the series when the TaskManager before it has left the list.
                if processes.iter().all(|(name, _)| *name != process) {
                    processes.push((process, member));
                }
            }
            for (process, id) in &processes {
                labels.push(("process", process));
                let url = format!("{}/metrics/jobs/{id}", public.absolute());
                self.add(&url, "flink", &format!("{name}/{process}"), &labels);
                labels.pop();
            }
        }
        Ok(())
    }
}
