//! Declares the responses about a cluster: its settings, TaskManagers, metrics and JARs.

use super::{Status, responses};

responses! {
    /// The body of every error.
    struct Errors {
        errors: Vec<String>,
    }

    /// `GET /config`.
    #[serde(rename_all = "kebab-case")]
    struct WebConfig {
        flink_version: Option<String>,
        /// For how many milliseconds the JobManager caches a job's details and statistics.
        refresh_interval: Option<u64>,
    }

    /// An item of `GET /jobmanager/config`.
    struct Setting {
        key: String,
        value: String,
    }

    /// `GET /overview`.
    #[serde(rename_all = "kebab-case")]
    struct ClusterOverview {
        slots_available: Option<u32>,
    }

    /// `GET /taskmanagers`.
    struct TaskManagers {
        taskmanagers: Option<Vec<TaskManager>>,
    }

    struct TaskManager {
        id: String,
    }

    /// An item of a route for metrics. It has only the values that the query has asked for.
    struct Metric {
        id: String,
        value: Option<String>,
        sum: Option<f64>,
        min: Option<f64>,
        max: Option<f64>,
    }

    /// `GET /applications/overview`, since Flink 2.3.
    struct Applications {
        applications: Vec<Status>,
    }

    /// `GET /jars`.
    struct Jars {
        files: Vec<UploadedJar>,
    }

    struct UploadedJar {
        id: String,
        name: String,
    }

    /// `POST /jars/upload`.
    struct Upload {
        filename: Option<String>,
    }
}
