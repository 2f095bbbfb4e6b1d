//! Implements `metactl endpoint`: the status, health and keyspace hash of individual replicas.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use ctl_client::{
    cli::{Globals, duration},
    client::{
        members::Members,
        quorum::{Census, local_members, status_of},
    },
    exit::{CommandResult, Failure, OK, UNAVAILABLE},
    show,
    store::Store,
};
use etcd_api::{convert::range_request_to_wire, pb::etcdserverpb as pb, socket_url::preferred_url};
use futures_util::future::join_all;
use kv_types::RangeRequest;
use retry_policy::Policy;
use serde_json::{Value, json};

const EXAMPLES: &str = "Examples:
  metactl --endpoints 127.0.0.1:2379,127.0.0.1:3379 endpoint status
  metactl endpoint health --cluster
  metactl endpoint health --cluster --wait 1m    between two steps of a rolling restart
  metactl endpoint hashkv --cluster

Exits 3 if any endpoint does not respond. health then prints a verdict on the cluster: degraded (it still has a
quorum), no quorum, unavailable (a majority responds but does not serve) or unreachable.";

/// The intervals between health checks with `--wait`.
const CHECKS: Policy = Policy::new(Duration::from_millis(20), Duration::from_millis(200));

/// Query individual replicas for their status, health or keyspace hash.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Endpoint {
    /// Show each replica's version, database size, leadership and Raft progress.
    Status(Replicas),
    /// Check that each replica serves a linearizable read.
    Health {
        #[command(flatten)]
        replicas: Replicas,
        /// Retry for up to this long, until all replicas are healthy.
        #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration)]
        wait: Duration,
    },
    /// Print each replica's keyspace hash at one revision. Replicas with the same compact revision must agree.
    #[command(name = "hashkv")]
    HashKv {
        #[command(flatten)]
        replicas: Replicas,
        /// Revision to hash; 0 selects the latest revision that all the replicas have.
        #[arg(long, value_name = "REVISION", default_value_t = 0)]
        rev: i64,
    },
}

/// The flag that selects the replicas to query.
#[derive(Debug, Args)]
pub(crate) struct Replicas {
    /// Use every member of the cluster, not only those in --endpoints.
    #[arg(long)]
    cluster: bool,
}

impl Endpoint {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Status(replicas) => status(globals, &replicas.endpoints(globals).await?).await,
            Self::Health { replicas, wait } => health(globals, &replicas, wait).await,
            Self::HashKv { replicas, rev } => {
                hash_kv(globals, &replicas.endpoints(globals).await?, rev).await
            }
        }
    }
}

impl Replicas {
    pub(super) async fn endpoints(&self, globals: &Globals) -> Result<Vec<String>, Failure> {
        if !self.cluster {
            return Ok(globals.endpoints.clone());
        }
        let members = match Members::load(globals).await {
            Ok(members) => members.all,
            // Without a quorum only a replica's own list is available.
            Err(failure) if failure.code == UNAVAILABLE => local_members(globals).await?,
            Err(failure) => return Err(failure),
        };
        let address = |url: &String| globals.member_endpoint(url);
        Ok(members.iter().filter_map(|member| preferred_url(&member.client_ur_ls)).map(address).collect())
    }
}

async fn status(globals: &Globals, endpoints: &[String]) -> CommandResult {
    let (mut rows, mut objects, mut failed) = (Vec::new(), Vec::new(), false);
    for endpoint in endpoints {
        match status_of(globals, endpoint).await {
            Ok(status) => {
                rows.push(status_row(endpoint, &status));
                objects.push(status_json(endpoint, &status));
            }
            Err(failure) => {
                failed = true;
                crate::errors::print(&failure, globals.json());
            }
        }
    }
    if globals.json() {
        show::json_line(&Value::Array(objects))?;
    } else if !rows.is_empty() {
        let columns = [
            "endpoint", "id", "version", "db-size", "leader", "learner", "term", "index", "applied",
            "revision", "errors",
        ];
        show::table(&columns, &rows)?;
    }
    Ok(if failed { UNAVAILABLE } else { OK })
}

fn status_row(endpoint: &str, status: &pb::StatusResponse) -> Vec<String> {
    let header = status.header.unwrap_or_default();
    vec![
        endpoint.to_owned(),
        format!("{:x}", header.member_id),
        status.version.clone(),
        status.db_size.to_string(),
        (status.leader == header.member_id && status.leader != 0).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        header.revision.to_string(),
        status.errors.join(", "),
    ]
}

fn status_json(endpoint: &str, status: &pb::StatusResponse) -> Value {
    json!({
        "Endpoint": endpoint,
        "Status": {
            "header": show::header(status.header.as_ref()),
            "version": status.version,
            "dbSize": status.db_size,
            "leader": status.leader,
            "raftIndex": status.raft_index,
            "raftTerm": status.raft_term,
            "raftAppliedIndex": status.raft_applied_index,
            "dbSizeInUse": status.db_size_in_use,
            "isLearner": status.is_learner,
            "errors": status.errors,
        },
    })
}

/// The result of one replica's health check.
struct EndpointHealth {
    endpoint: String,
    took: Duration,
    error: Option<String>,
}

async fn health(globals: &Globals, replicas: &Replicas, wait: Duration) -> CommandResult {
    let (deadline, mut backoff) = (Instant::now() + wait, CHECKS.start());
    let all = loop {
        // The member list is read again each time, because the replica that served it may be the one that is down.
        let found = check_health(globals, replicas).await;
        let is_healthy = found.as_ref().is_ok_and(|all| all.iter().all(|one| one.error.is_none()));
        if is_healthy || Instant::now() >= deadline {
            break found?;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    };
    let (verdict, problem) = verdict(globals, &all).await;
    let took = |one: &EndpointHealth| format!("{:.1}ms", one.took.as_secs_f64() * 1000.0);
    if globals.json() {
        let object = |one: &EndpointHealth| {
            let mut object = json!({ "endpoint": one.endpoint, "health": one.error.is_none(), "took": took(one), "verdict": verdict });
            if let Some(error) = &one.error {
                object["error"] = json!(error);
            }
            object
        };
        show::json_line(&Value::Array(all.iter().map(object).collect()))?;
    } else {
        let row = |one: &EndpointHealth| {
            let error = one.error.clone().unwrap_or_default();
            vec![one.endpoint.clone(), one.error.is_none().to_string(), took(one), error]
        };
        show::table(&["endpoint", "health", "took", "error"], &all.iter().map(row).collect::<Vec<_>>())?;
    }
    problem.map_or(Ok(OK), |problem| Err(Failure::unavailable(problem)))
}

/// Returns the verdict in a word and, if an endpoint is unhealthy, in a sentence.
async fn verdict(globals: &Globals, all: &[EndpointHealth]) -> (&'static str, Option<String>) {
    let healthy = all.iter().filter(|one| one.error.is_none()).count();
    if healthy == all.len() {
        return ("healthy", None);
    }
    let degraded =
        || format!("degraded: {healthy} of {} endpoints are healthy; the cluster has a quorum", all.len());
    match Census::take(globals).await.map(|census| census.verdict(healthy > 0)) {
        Ok(verdict) if !verdict.is_healthy() => (verdict.as_str(), Some(verdict.to_string())),
        Err(failure) if healthy == 0 => (
            "unreachable",
            Some(format!("unreachable: cannot determine whether the cluster has a quorum: {failure}")),
        ),
        _ => ("degraded", Some(degraded())),
    }
}

async fn check_health(globals: &Globals, replicas: &Replicas) -> Result<Vec<EndpointHealth>, Failure> {
    let check = async |endpoint: String| {
        let start = Instant::now();
        let error = linearizable_read(globals, &endpoint).await.err().map(|failure| failure.to_string());
        EndpointHealth { endpoint, took: start.elapsed(), error }
    };
    Ok(join_all(replicas.endpoints(globals).await?.into_iter().map(check)).await)
}

/// Performs a linearizable read, which needs a leader and a quorum. The key need not exist.
async fn linearizable_read(globals: &Globals, endpoint: &str) -> Result<(), Failure> {
    let store = Store::connect_to(endpoint, globals).await?;
    let request = range_request_to_wire(RangeRequest { limit: 1, ..RangeRequest::get("health") });
    match store.kv().range(request).await {
        Ok(_) => Ok(()),
        Err(status) => Err(store.diagnosed(globals, &status).await),
    }
}

async fn hash_kv(globals: &Globals, endpoints: &[String], revision: i64) -> CommandResult {
    let mut revision = revision;
    if revision == 0 {
        // Replicas apply entries at different times, so only the lowest revision exists on all of them.
        for endpoint in endpoints {
            let at = status_of(globals, endpoint).await?.header.unwrap_or_default().revision;
            revision = if revision == 0 { at } else { revision.min(at) };
        }
    }
    let (mut rows, mut objects) = (Vec::new(), Vec::new());
    for endpoint in endpoints {
        let store = Store::connect_to(endpoint, globals).await?;
        let mut reply = store.call("", store.maintenance().hash_kv(pb::HashKvRequest { revision })).await?;
        // Before the first compaction, the store returns -1, as etcd does.
        reply.compact_revision = reply.compact_revision.max(0);
        let numbers = [i64::from(reply.hash), reply.compact_revision, reply.hash_revision];
        rows.push([endpoint.clone()].into_iter().chain(numbers.map(|number| number.to_string())).collect());
        objects.push(json!({
            "Endpoint": endpoint,
            "HashKV": {
                "header": show::header(reply.header.as_ref()), "hash": reply.hash,
                "compact_revision": reply.compact_revision, "hash_revision": reply.hash_revision,
            },
        }));
    }
    show::rows(globals, &objects, &["endpoint", "hash", "compacted", "revision"], &rows)
}
