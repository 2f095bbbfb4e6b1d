//! Validates the `engine.flink.*` keys.

use flink_rest::cluster::Cluster;
use process_kit::ConfigError;

use super::HostConfig;

/// The validated settings of a node that submits jobs to a Flink cluster.
pub(crate) struct FlinkSettings {
    pub cluster: Cluster,
    /// Whether a job is submitted again when the outcome of its submission is unknown.
    pub resubmits: bool,
}

impl FlinkSettings {
    /// Returns `None` if no cluster is configured.
    pub fn of(config: &HostConfig) -> Result<Option<Self>, ConfigError> {
        let resubmits = resubmits(&config.flink_on_unknown)?;
        if config.flink_rest.is_empty() {
            return Ok(None);
        }
        let cluster = Cluster::new(&config.flink_rest);
        let cluster = cluster.map_err(|why| ConfigError::invalid("engine.flink.rest", why))?;
        if config.flink_submissions == 0 {
            let why = "0: no job could be submitted";
            return Err(ConfigError::invalid("engine.flink.submissions", why.to_owned()));
        }
        Ok(Some(Self { cluster, resubmits }))
    }
}

/// Parses `engine.flink.on-unknown`.
fn resubmits(text: &str) -> Result<bool, ConfigError> {
    match text {
        "fail" => Ok(false),
        "resubmit" => Ok(true),
        other => {
            let why = format!("\"{other}\": wants fail or resubmit");
            Err(ConfigError::invalid("engine.flink.on-unknown", why))
        }
    }
}
