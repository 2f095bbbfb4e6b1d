//! Keeps the public paths of release 0.1.0 resolving. Nothing in the workspace uses them.

#![allow(deprecated, missing_docs)]

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod adoption {
    pub use crate::supervisor::orphans::adopt_orphans;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod attempt {
    pub use crate::supervisor::attempt::Attempt;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod blob_api {
    pub use crate::api::blobs::blob;
    pub use crate::transfer::fan_out::FanOut as Given;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod changes {
    pub use cluster_member::watch_cache::change_after;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod claims {
    pub use crate::job::claims::Claims;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod container_runner {
    pub use crate::node::Node;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod deploy_coordinator {
    use std::sync::Arc;

    use icp_store::Manifest;
    use process_kit::Form;
    use records::{ownership::Actor, packages::PackageStatus};

    pub use crate::packages::deploy::{Create, Listed, take_over};
    use crate::packages::deploy::{create_from_form, create_from_list};
    use crate::packages::modes::FileModes;
    use crate::state::Host;
    pub use crate::transfer::error::{CreateError, reason_of};
    pub use crate::transfer::upload::{MissingFile, Upload, UploadError, Uploads};

    pub async fn create(host: Arc<Host>, params: Create, body: Form) -> Result<PackageStatus, CreateError> {
        create_from_form(host, params, body, Actor::ANONYMOUS).await
    }

    pub async fn create_listed(
        host: Arc<Host>,
        params: Create,
        manifest: Manifest,
    ) -> Result<Listed, CreateError> {
        let modes = if manifest.modes().is_empty() { FileModes::Omitted } else { FileModes::Recorded };
        create_from_list(host, params, manifest, modes, Actor::ANONYMOUS).await
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod engines {
    pub use crate::engine::failure;

    pub mod flink {
        pub use crate::engine::flink::{Flink, JobsPoll as Look};
        pub type Jobs = std::sync::Arc<std::collections::HashMap<String, String>>;

        impl Flink {
            pub async fn watch(
                self: std::sync::Arc<Self>,
                views: tokio::sync::watch::Receiver<records::View>,
            ) {
                self.poll(crate::engine::flink::cancelled::CancelledJobs::InView(views)).await;
            }
        }
    }

    pub mod process {
        pub use crate::engine::process::{
            LaunchError as Obstacle, Start, find_program, judge, lost_its_container,
            poll_interval as look_pause, was_created,
        };
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod error {
    pub use crate::node_error::NodeError;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod gates {
    pub use crate::state::locks::OperationLocks as Turns;
    pub use crate::state::usage::{PendingUse as Waiting, UsageCounts as Gates, UsageGuard as Hold};
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod halt {
    pub use crate::job::stop_reason::StopReason as Halt;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod host {
    use records::{Plan, Rejection, Scope, View};

    pub use crate::blocking::blocking;
    pub use cluster_member::now_ms;

    pub use crate::state::Host;

    impl Host {
        pub async fn insist<T: Send>(
            &self,
            tenure: &super::session::Tenure,
            scope: &Scope,
            planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
        ) -> Result<T, Rejection> {
            self.commit(tenure, scope, planner).await
        }
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod job_master {
    pub struct JobMaster {
        pub host: std::sync::Arc<crate::state::Host>,
        pub tenure: super::session::Tenure,
        pub id: records::JobId,
        pub epoch: meta_types::Revision,
        pub stop: tokio_util::sync::CancellationToken,
    }

    impl JobMaster {
        pub async fn run(self, left: Option<super::kept::Running>) -> bool {
            let Self { host, tenure, id, epoch, stop } = self;
            let retention = host.job_retention();
            let owner = crate::job::owner::Owner::new(host, tenure, id, epoch, stop);
            let master = crate::job::master::JobMaster { owner, retention: retention.into() };
            Box::pin(master.run(left, None)).await
        }
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod kept {
    pub use crate::job::running::right_to_run;
    pub use crate::state::kept::{KeptAttempts as Kept, RunningAttempt as Running};
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod leftovers {
    pub use crate::packages::gc::run;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod limits {
    pub use crate::config::limits::{
        ALIVE_AFTER, ATTEMPTS_KEPT, CAUSE_BYTES, CAUSE_LINES, COALESCE, CREATE_DEADLINE, CREATE_DEADLINE_MAX,
        CREATED_POLL as CREATED_LOOK, CREATED_POLL_MAX as CREATED_LOOK_MAX, LAST_WRITES, LEFTOVERS_EVERY,
        LEFTOVERS_PAUSE, LOG_RESPONSE_BYTES as LOG_ANSWER_BYTES, MAX_FALSE_STARTS, MAX_REQUEST_ID,
        PULL_DEADLINE, RELEASE_PAUSE, RENEWAL_POLL as RENEWAL_LOOK, REQUEST_KEPT, RESCAN_EVERY, SAY_STOPPING,
        SUCCESSOR_PAUSE, TAKE_OVER_GRACE, UNDO_WAIT, UPLOAD_ABANDONED, VERIFY_ROWS,
    };
    pub use cluster_member::node_api::MAX_FILE_LIST_BYTES;
    pub use cluster_member::session::DRAIN_WITHIN;
    pub use job_guard::TAKE_OVER_WITHIN;

    pub const FETCH_RETRY: std::time::Duration = crate::config::limits::FETCH_BACKOFF.first();

    pub const STORE_RETRY: std::time::Duration = retry_policy::Policy::UNAVAILABLE.cap();

    pub const UNREADABLE_RETRY: std::time::Duration = retry_policy::Policy::BACKGROUND.cap();
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod metrics {
    pub use crate::state::metrics::{End, NodeMetrics};
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod mirror {
    pub async fn run(
        kv: std::sync::Arc<dyn meta_client::Kv>,
        views: tokio::sync::watch::Sender<records::View>,
        readiness: process_kit::Readiness,
        shutdown: process_kit::Shutdown,
    ) {
        use cluster_member::watch_cache::{CacheOptions, WatchCache};
        use records::keys::{CopyKey, PinKey, UnitKey};

        let kept = records::Scope::jobs().and_all::<UnitKey>().and_all::<CopyKey>().and_all::<PinKey>();
        let mut options = CacheOptions::default();
        options.kept = kept.ranges().to_vec();
        options.watched = meta_types::KeyRange::between("/icp/", "/node0");
        options.coalesce = crate::config::limits::COALESCE;
        options.notify_on_progress = true;
        options.retry = retry_policy::Policy::UNAVAILABLE;
        options.back_off_after_end = true;
        let mut cached = WatchCache::start_with(kv, options, readiness, &shutdown).views();
        while cached.changed().await.is_ok() {
            views.send_replace(cached.borrow_and_update().clone());
        }
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod node_api {
    pub use crate::api::create_query::PutQuery;
    pub use crate::api::error::{ApiError as Failed, bad_request, disk_failed, not_found};
    pub use crate::api::routes;
    pub use cluster_member::node_api::{LOG_OFFSET, LOG_SIZE};
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod operation {
    use records::{Plan, Rejection, Scope, View};

    pub use crate::packages::operation::Operation;
    use crate::packages::retry::{RetryOn, retry};
    use crate::transfer::error::CreateError;

    impl Operation {
        #[deprecated = "internal to the node"]
        pub async fn write<T: Send>(
            &self,
            scope: &Scope,
            retry_transient: bool,
            planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
        ) -> Result<T, CreateError> {
            let call = || async { Ok(records::commit(&*self.host.kv, scope, &planner).await?.result) };
            retry(if retry_transient { RetryOn::Both } else { RetryOn::StoreErrors }, self.deadline, call)
                .await
        }

        #[deprecated = "internal to the node"]
        pub async fn next<T>(
            &self,
            check: impl FnMut(&View) -> Result<Option<T>, Rejection>,
        ) -> Result<Option<T>, CreateError> {
            self.wait_for(check).await
        }

        #[deprecated = "internal to the node"]
        pub async fn until_ready(&self) -> Result<(), CreateError> {
            self.wait_and_mark_ready().await
        }

        #[deprecated = "internal to the node"]
        pub async fn undo(&self, reason: &str) {
            self.roll_back(reason).await;
        }
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod options {
    pub use crate::config::NodeOptions;
    pub use cluster_member::CreatedBy;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod package_agent {
    pub use crate::packages::agent::PackageAgent;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod package_copy {
    pub use crate::packages::copy::{
        CopyError as Trouble, EnsureError, Requester as For, drop_copy, ensure, forget, load, manifest_of,
        report, to_record,
    };
    pub use cluster_member::node_api::sources;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod package_handlers {
    pub use crate::api::maintenance::{PullQuery, VerifyQuery, pull, verify};
    pub use cluster_member::node_api::{Repair, Verified, VerifiedFile, WHOLE};
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod package_repair {
    pub use crate::packages::repair::{describe_damage as in_words, mark_corrupt as condemn};
    pub use crate::state::locks::OperationLock as Turn;

    pub struct Suspect<'a> {
        pub host: &'a crate::state::Host,
        pub tenure: &'a super::session::Tenure,
        pub view: &'a records::View,
        pub found: &'a records::record::Unit,
        pub report: &'a records::packages::CopyReport,
        pub turn: Turn,
    }

    impl Suspect<'_> {
        pub async fn settle(self) -> Result<(), super::package_copy::EnsureError> {
            let Self { host, tenure, view, found, report, turn } = self;
            crate::packages::repair::UnverifiedCopy { host, session: tenure, view, found, report, turn }
                .settle()
                .await
        }
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod package_tasks {
    pub use crate::packages::agent::tasks::{Outcome, Task, execute as carry};
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod receive {
    pub use crate::transfer::multipart::ReceiveError;

    pub async fn receive(
        host: &crate::state::Host,
        op: &str,
        body: process_kit::Form,
    ) -> Result<icp_store::Sealed, ReceiveError> {
        crate::transfer::multipart::receive(&host.store, op, body).await
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod register_coordinator {
    use std::sync::Arc;

    use records::ownership::Actor;

    use crate::packages::register::register_package;
    pub use crate::packages::register::{Register, RegisterError, Registered};
    use crate::state::Host;

    pub async fn register(host: Arc<Host>, params: Register) -> Result<Registered, RegisterError> {
        register_package(host, params, Actor::ANONYMOUS).await
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod register_report {
    pub use crate::packages::register::report::{
        FailureKind as Blame, Findings, MAX_ROWS, Report, Row, WHOLE, compare, unexpected,
    };
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod register_target {
    pub use crate::packages::register::target::{adopt_late, confirm, is_due, register_roots, take_part};
    pub use crate::state::inspections::Inspections;

    /// Returns the digest of the files in `from` on this node, without their modes.
    pub async fn digest_of(
        host: &crate::state::Host,
        unit: &records::UnitId,
        from: String,
    ) -> Result<String, records::Rejection> {
        let package = records::record::PackageRef { unit: unit.clone(), op: "compare".into() };
        let modes = crate::packages::modes::FileModes::Omitted;
        let found = crate::packages::register::target::inspect(host, &package, Some(from), modes).await;
        found
            .map(|found| found.digest().to_string())
            .map_err(|e| records::Rejection::bad_request(e.to_string()))
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod registration {
    pub use cluster_member::session::until_free;
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod session {
    pub use crate::node::registrar::{LeaseTiming as Pace, Registrar};
    pub use crate::supervisor::pipes::{GuardPipe, GuardPipes, RightToRun};
    pub use cluster_member::session::{ActiveSession as Tenure, Session, until_drained};
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod take_over {
    use crate::node_error::NodeError;
    use crate::supervisor::work_dir::each_attempt;
    pub use crate::supervisor::work_dir::{Leftover, WorkDir, attempts_of, kill_left};
    use job_guard::spec::AttemptDir;

    impl WorkDir {
        /// Kills the processes of an earlier run, and returns its attempts. Blocks, usually for at most a few seconds.
        #[deprecated(note = "a `Node` kills them when it starts")]
        pub fn kill_leftovers(&self) -> Result<Vec<Leftover>, NodeError> {
            self.kill_processes()?;
            Ok(each_attempt(&self.jobs()).filter_map(|(job, dir)| Leftover::read(job, dir)).collect())
        }
    }

    /// Every attempt's directory, by job and number.
    pub fn attempts_below(jobs: &std::path::Path) -> Vec<(records::JobId, AttemptDir)> {
        each_attempt(jobs).collect()
    }
}

#[deprecated = "internal; use the crate root or `cluster_member`"]
pub mod upload_api {
    pub use crate::api::uploads::{UploadQuery, begin, have, missing, put_file};
    pub use rest_model::FileList;
}

/// The paths below `guard` that have moved to the crate `job-guard`.
pub(crate) mod guard_paths {
    pub use job_guard::{TAKE_OVER_WITHIN, cgroup, control, spec, tree};

    pub mod logs {
        pub use job_guard::logs::{LogChunk as LogPiece, *};
    }
}

#[deprecated(note = "renamed to `LogChunk`")]
pub use job_guard::logs::LogChunk as LogPiece;

/// No public call returns a `Host`, so a program can depend only on the signatures of these adapters.
#[cfg(test)]
#[test]
fn the_package_adapters_keep_their_signatures() {
    use std::sync::Arc;

    use deploy_coordinator::{Create, CreateError, Listed, create, create_listed};
    use register_coordinator::{Register, RegisterError, Registered, register};

    fn creates<Body, T>(_: impl AsyncFn(Arc<host::Host>, Create, Body) -> Result<T, CreateError>) {}
    fn registers(_: impl AsyncFn(Arc<host::Host>, Register) -> Result<Registered, RegisterError>) {}
    creates::<process_kit::Form, records::packages::PackageStatus>(create);
    creates::<icp_store::Manifest, Listed>(create_listed);
    registers(register);
}

impl crate::state::kept::KeptAttempts {
    #[deprecated = "a node does this by itself"]
    pub async fn mind(
        &self,
        views: tokio::sync::watch::Receiver<records::View>,
        grace: std::time::Duration,
    ) -> ! {
        self.enforce(views, || Some(cluster_member::now_ms().into()), grace).await
    }
}
