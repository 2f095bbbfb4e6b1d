//! Turns the flags of `metactl run submit` for labels, resources and secrets into the run's options.

use std::collections::BTreeMap;

use clap::Args;
use ctl_client::exit::Failure;
use records::record::{Cpus, Labels, Memory, Mode, RunOptions, TimeLimit};

use super::derived_flags::DerivedFlags;

/// The flags that are fields of [`RunOptions`].
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Label the run, so that lists can filter by it. May be repeated, up to 16 times.
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    /// With `application`, the nodes start a JobManager and TaskManagers for this Flink job. --memory and --cpus are then
    /// those of each TaskManager.
    #[arg(long, value_name = "session|application")]
    mode: Option<Mode>,
    /// The Flink version of an application, such as 1.20 [default: that of engine.flink.home]
    #[arg(long, value_name = "VERSION")]
    flink_version: Option<String>,
    /// Spare TaskManagers of an application, which take over when one fails. Any also adds a standby JobManager [default: 0]
    #[arg(long, value_name = "N")]
    standby: Option<u32>,
    /// Memory to reserve for the job, such as 2GiB. The job is killed if it uses more.
    #[arg(long, value_name = "SIZE")]
    memory: Option<Memory>,
    /// CPUs to reserve for the job, such as 1.5. The job is throttled if it uses more.
    #[arg(long, value_name = "N")]
    cpus: Option<Cpus>,
    /// Stop the job and fail the run this long after its first start, such as 2h.
    #[arg(long, value_name = "TIME")]
    time_limit: Option<TimeLimit>,
    /// Run the job only on a node with this label. May be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    require: Vec<String>,
    /// Priority among waiting jobs, from 1 to 100; a higher one starts first [default: 50]
    #[arg(long, value_name = "N")]
    priority: Option<u32>,
    /// Set an environment variable of main() to a secret's value. May be repeated.
    #[arg(long, value_name = "VAR=SECRET")]
    secret_env: Vec<String>,
    /// Put a secret's value in a file in the working directory of main(). May be repeated.
    #[arg(long, value_name = "FILE=SECRET")]
    secret_file: Vec<String>,
    #[command(flatten)]
    derived: DerivedFlags,
}

impl Options {
    /// Returns the options. They are validated here, so that an error comes before the JAR's upload.
    pub(crate) fn parse(&self) -> Result<RunOptions, Failure> {
        let mut options = RunOptions::from(Labels::parse(&self.labels)?);
        (options.mode, options.flink_version) = (self.mode, self.flink_version.clone());
        options.standby = self.standby;
        (options.memory, options.cpus) = (self.memory, self.cpus);
        (options.time_limit, options.priority) = (self.time_limit, self.priority);
        options.require = Labels::of_field("require", Labels::split("require", &self.require)?)?.into();
        options.secret_env = references("--secret-env", "VAR", &self.secret_env)?;
        options.secret_files = references("--secret-file", "FILE", &self.secret_file)?;
        self.derived.apply(&mut options)?;
        Ok(options.validated()?)
    }
}

/// Parses `TARGET=SECRET` items. No error quotes an item, which may be a value in the wrong place.
fn references(flag: &str, target: &str, items: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut references = BTreeMap::new();
    for item in items {
        let (key, name) = item.split_once('=').ok_or_else(|| {
            Failure::usage(format!("{flag}: expected {target}=SECRET, with a name from metactl secret list"))
        })?;
        if references.insert(key.trim().to_owned(), name.trim().to_owned()).is_some() {
            return Err(Failure::usage(format!("{flag}: the same {target} is given twice")));
        }
    }
    Ok(references)
}
