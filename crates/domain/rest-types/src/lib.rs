//! Defines the bodies of Metastore's own REST routes. Flink's are in `flink-api`.
//!
//! Dispatchers and nodes send these types, `metactl` parses them, and the OpenAPI document is generated from
//! them. A type's name and doc comments are those of its schema. A body that only shows what `records` derives, such as a
//! timeline or the references to a package, is that crate's type.

mod caller;
mod deployments;
mod error;
mod flink;
mod lists;
mod nodes;
mod outage;
mod packages;
mod promises;
mod run_request;
mod runs;
mod schedules;
mod sharing;
mod sso;
mod state;
mod store;
mod targets;
mod teams;
mod uploads;
mod work_files;

pub use caller::WhoAmI;
pub use deployments::{
    DeploymentDetails, DeploymentMetrics, DeploymentRequest, DeploymentRow, Deployments, GenerationOutcome,
    GenerationResult, GenerationRow,
};
pub use error::{ErrorCode, ErrorResponse};
pub use flink::{FlinkClusterRow, FlinkClusters};
pub use lists::{JobSummary, MatchingJobIds, RecordChanges, RunRow, RunSummary};
pub use nodes::{NodePackages, NodeRow, Nodes, ReconcilerRow, Reconcilers, Unreachable};
pub use outage::{ACCEPT_STALE_HEADER, DeclaredDead, NodeJobs, OutageReport, RunningJob, STALE_HEADER};
pub use packages::{
    Checked, FileRow, PackageDetails, Packages, Pulled, Registered, Removal, Removed, RepairRow,
};
pub use promises::{PromiseRequest, Promised};
pub use run_request::{RunRequest, Triggered};
pub use runs::{Cancelling, ExpiredRun, JobCreator, OutputPaths, QueueStatus, RunFacts, RunGone, RunStatus};
pub use schedules::{ScheduleDetails, SchedulePreview, ScheduleRequest, ScheduleRow, Schedules};
pub use sharing::{QuotaRow, Quotas, Reencrypted, SecretRow, Secrets};
pub use sso::{
    Exchange, LoginProgress, LoginProof, LoginRequest, LoginStarted, People, PersonRow, SessionRow,
    SessionToken, Sessions, SsoSettings,
};
pub use state::StateReport;
pub use store::{
    ClockOffset, StoreAlarm, StoreClocks, StoreMember, StoreMembers, StorePage, StorePages, StoreRange,
    StoreRanges,
};
pub use targets::ScrapeTarget;
pub use teams::{TEAM_HEADER, TeamList, TeamRow, Transferred};
pub use uploads::{Begun, FileList, ListedFile, Missing, MissingFile, Received, ReceivedFiles, WantedFiles};
pub use work_files::{WorkFile, WorkFileKind, WorkFiles, WorkPath};
