//! Keeps the module paths of earlier releases resolvable. Nothing in the workspace may use them.
//!
//! `admission` and `limits` are not listed because they did not move.

#![allow(deprecated)]

pub(crate) mod adapters;
pub(crate) mod schemas;

#[deprecated(note = "internal to the dispatcher")]
pub mod api_error {
    pub use crate::error::{ApiError, no_server_node, of_refusal, of_store, outcome_unknown, retry_later};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod checkpoint_handlers {
    pub use crate::api::jobs::checkpoints::{checkpoints, config, details};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod cluster_handlers {
    pub use crate::api::cluster::overview::{config, nodes, overview, task_managers};
    pub use crate::api::cluster::version::{COMMIT, VERSION};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod delete_jar_run_async_handler {
    pub use crate::api::run_async::delete::delete;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod deploy {
    pub use super::adapters::deploy_jar;
    pub use crate::services::jar_deploy::{
        JAR_PATH, JAR_VERSION, JarPackage, jar_unit, random_uuid, text_of,
    };
}

#[deprecated(note = "import it from the crate root")]
pub mod dispatcher {
    pub use crate::server::{Dispatcher, StartError};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod flink_disposal {
    pub use crate::flink_proxy::disposal::{begin, read};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod flink_front {
    pub use super::adapters::merge_job_list as with_flinks;
    pub use crate::flink_proxy::{fallback, merge_overview as with_flinks_overview, refused, route};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod flink_notes {
    pub use super::adapters::whole_request;
    pub use crate::flink_proxy::journal::{in_progress, kept, note, noted, put, repeat, whole_answer};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod flink_operations {
    pub use crate::flink_proxy::operations::Operation;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod flink_routes {
    pub use crate::api::flink_routes::routes;
    pub use crate::error::needs_flink;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod front {
    pub use crate::state::{AppState as Front, Freshness};
    pub use cluster_member::now_ms;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod icp_check_handler {
    pub use crate::api::packages::check::check;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod icp_handlers {
    pub use crate::api::packages::coordinator::{created, reachable_server};
    pub use crate::api::packages::lifecycle::{create, list, remove, status, versions};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod icp_node_handlers {
    pub use crate::api::packages::copies::{on_node, pull, refs};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod icp_register_handler {
    pub use crate::api::packages::register::register;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod icp_upload {
    pub use crate::api::packages::coordinator::{begin, path_of, unknown};
    pub use crate::api::packages::upload::{missing, put_file};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod jar_handlers {
    pub use crate::api::jars::lifecycle::{delete, list, plan, upload};
    pub use crate::error::of_failure;
    pub use crate::services::jar_deploy::inspect;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod jar_run_handler {
    pub use crate::api::jars::errors::missing_jar;
    pub use crate::api::jars::run::run;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod job_detail_handlers {
    pub use crate::api::jobs::details::{
        accumulators, config, exceptions, job_manager_config, metrics, no_vertex, plan,
    };
    pub use crate::api::settings::pairs;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod job_handlers {
    pub use crate::api::jobs::lifecycle::{cancel, details, execution_result, status, stop};
    pub use crate::api::jobs::list::{list, overview};
    pub use crate::api::jobs::lookup::facts;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod job_manager_handlers {
    pub use crate::api::cluster::job_manager::{config, datasets, environment, logs, no_log};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod job_master_dispatcher {
    pub use super::adapters::start;
    pub use crate::server::hosting::{Hosting, node_options};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod job_master_primary_dispatcher {
    pub use crate::reconcilers::placement::PlacementReconciler as JobMasterPrimaryDispatcher;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod known_jobs {
    pub use crate::state::job_cache::{JobCache as LastJobs, JobSnapshot as KnownJobs};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod list_jar_run_async_handler {
    pub use crate::api::run_async::list::list;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod log_handlers {
    pub use crate::api::jobs::output::output;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod log_stream {
    pub use crate::services::output::stream::whole;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod metrics {
    pub use crate::state::metrics::{DispatcherMetrics as FrontMetrics, Outcome, Reconciler};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod mirror {
    pub use cluster_member::watch_cache::WatchCache as Mirror;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod node_client {
    pub use cluster_member::node_api::{
        Deploy, ForwardError as PassError, NodeClient, NodeError, NodeResponse as NodeAnswer,
    };
}

#[deprecated(note = "use `dispatcher::openapi_json`")]
pub mod openapi {
    pub use crate::api::openapi::finish;
    pub use crate::api::router::document::{get_openapi as openapi, openapi_route as route};
    pub use crate::api::router::openapi_json as text;

    pub use self::bodies::*;
    pub use self::run_bodies::*;

    pub mod bodies {
        pub use crate::api::openapi::inputs::{FilesForm, UnitPath};
        pub use crate::compat::schemas::{
            Begun, Checked, FileList, FileRow, ListedFile, Missing, MissingFile, NodePackages, NodeRow,
            Nodes, Packages, Pulled, Received, ReconcilerRow, Reconcilers, Refused, Registered, Removal,
            Removed, RepairRow, RoundDone, RoundError, Unreachable,
        };
    }

    pub mod run_bodies {
        pub use crate::compat::schemas::{
            Cancelling, QueueStatus, RunFacts, RunForm, RunGone, RunRequest, RunRow, RunStatus, Triggered,
        };
    }
}

#[deprecated(note = "import the options from the crate root")]
pub mod options {
    pub use crate::config::{DispatcherOptions, JobDefaults, engine};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod package_reconciler {
    pub use crate::reconcilers::packages::PackageReconciler;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod queue {
    pub use crate::state::run_queue::{Permit as Place, RunCount as Counted, RunQueue as Queue};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod receive {
    pub use cluster_member::body::{Spool, SpooledFile, form_error as broken, is_multipart};

    pub use crate::body::{json_body, text_part};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod reconcile {
    #![allow(missing_docs)]

    use std::time::Duration;

    use cluster_member::reconciler as shared;
    pub use cluster_member::reconciler::skip_unreadable as name_unreadable;
    use process_kit::{RoundReport, Shutdown};
    use records::View;
    use tokio::sync::watch;

    use crate::error::ApiError;
    pub use crate::reconcilers::runner::skip_record as leave_aside;
    use crate::state::AppState;

    pub trait Reconciler: Send + 'static {
        const NAME: &'static str;

        fn round(
            &mut self,
            view: &View,
            did: &mut RoundReport,
        ) -> impl Future<Output = Result<(), ApiError>> + Send;

        fn next_due(&self) -> Duration {
            shared::RECONCILE_EVERY
        }
    }

    impl<R: shared::Reconciler<Error = ApiError>> Reconciler for R {
        const NAME: &'static str = <R as shared::Reconciler>::NAME;

        fn round(
            &mut self,
            view: &View,
            did: &mut RoundReport,
        ) -> impl Future<Output = Result<(), ApiError>> + Send {
            shared::Reconciler::round(self, view, did)
        }

        fn next_due(&self) -> Duration {
            shared::Reconciler::next_due(self)
        }
    }

    struct Adapter<R>(R);

    impl<R: Reconciler> shared::Reconciler for Adapter<R> {
        const NAME: &'static str = R::NAME;

        type Error = ApiError;

        fn round(
            &mut self,
            view: &View,
            did: &mut RoundReport,
        ) -> impl Future<Output = Result<(), ApiError>> + Send {
            self.0.round(view, did)
        }

        fn next_due(&self) -> Duration {
            self.0.next_due()
        }
    }

    pub async fn run<R: Reconciler>(
        front: AppState,
        reconciler: R,
        views: watch::Receiver<View>,
        shutdown: Shutdown,
    ) {
        crate::reconcilers::runner::run(front, Adapter(reconciler), views, shutdown).await;
    }
}

#[deprecated(note = "internal to the dispatcher")]
pub mod reconciler_handlers {
    pub use crate::api::cluster::reconcilers::reconcilers;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod request {
    pub use super::adapters::header_of;
    pub use crate::params::{
        above_zero, check_ids, fallback, flag_of, freshness_of, jar_id_in_path, job_id_in_path, no_route,
        number_of, parameters_of, query_of, raw_path, revision_of, stale_of, timeout_of, wait_of,
    };
}

#[deprecated(note = "internal to the dispatcher")]
pub mod retention {
    pub use crate::state::retention::{Retention, Retentions};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod run_reconciler {
    pub use crate::reconcilers::runs::RunReconciler;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod run_submission {
    pub use crate::admission::submission::{IDEMPOTENCY_KEY, Submission, parse_trigger, stated_of};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod session {
    pub use cluster_member::session::{LEASE_NOT_FOUND as NOT_FOUND, Session};

    pub use crate::server::registrar::Registrar;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod status_jar_run_async_handler {
    pub use super::adapters::queue_status;
    pub use crate::api::run_async::response::not_found;
    pub use crate::api::run_async::status::status;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod submit_jar_run_async_handler {
    pub use crate::api::run_async::submit::{IDEMPOTENCY_REPLAYED, submit};
}

#[deprecated(note = "internal to the dispatcher")]
pub mod task_manager_handlers {
    pub use crate::api::cluster::task_manager::details;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod wait {
    pub use crate::services::wait::wait_until;
}

#[deprecated(note = "internal to the dispatcher")]
pub mod warning {
    pub use super::adapters::{holders_in, holders_of};
    pub use crate::services::holders::warn_if_under_replicated as if_few_hold;
}

#[deprecated(note = "use `dispatcher::RestService` and `dispatcher::openapi_json`")]
pub mod web_submission_extension {
    pub use super::adapters::service;
    pub use crate::api::router::{RestService as FrontService, openapi};
}
