//! Implements `metactl run submit`: deploys local class path files and sends `POST /run-async`.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use clap::Args;
use futures_util::StreamExt as _;
use records::{TriggerId, jobs::LaunchSettings};
use reqwest::{Method, multipart::Part};
use serde_json::{Value, json};
use tokio::{sync::Notify, time::timeout};
use tokio_util::io::ReaderStream;

use super::{super::icp::deploy_file, EXAMPLES, settings::Settings, wait};
use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    rest::{self, Dispatchers},
    show,
};

/// How long the upload may stall. It also bounds the wait for the response, while the dispatcher deploys the JAR.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The flags of `run submit`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Submit {
    /// Local JAR file to upload, or the id of an uploaded JAR.
    jar: String,
    /// Arguments to pass to main().
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
    /// Class whose main() to run [default: from the JAR's manifest]
    #[arg(short, long = "class", value_name = "CLASS")]
    class: Option<String>,
    /// Add a package to the class path. `NAME` or `NAME:latest` selects its latest release at submission. A local file is
    /// first deployed as a package, which is removed when no job needs it. May be repeated.
    #[arg(short = 'C', long = "classpath", value_name = "NAME:VERSION|FILE.jar")]
    class_path: Vec<String>,
    /// Parallelism of the job, which is also the number of slots that it occupies.
    #[arg(short, long)]
    parallelism: Option<u32>,
    /// Savepoint to restore the job from.
    #[arg(short, long, value_name = "PATH")]
    savepoint: Option<String>,
    /// Skip savepoint state that cannot be mapped to the job.
    #[arg(short = 'n', long)]
    allow_non_restored_state: bool,
    #[command(flatten)]
    settings: Settings,
    /// Idempotency key of the run; reuse it to retry safely [default: a random id]
    #[arg(long, value_name = "ID")]
    trigger_id: Option<TriggerId>,
    /// Wait until the job ends. Exits 0 if it finished, 10 if it failed, and 11 if it was cancelled.
    #[arg(long)]
    wait: bool,
}

impl Submit {
    pub(super) fn has_program_arguments(&self) -> bool {
        !self.args.is_empty()
    }

    pub async fn run(self, globals: &Globals) -> CommandResult {
        let trigger = self.trigger_id.clone().unwrap_or_else(|| TriggerId::from_random(rand::random()));
        let file = file_of(&self.jar)?;
        let configuration = self.settings.configuration()?;
        let packages = self.packages(globals).await?;
        let mut body = self.body(&trigger, file.is_none(), &packages);
        let dispatchers = match configuration.keys().any(|key| LaunchSettings::is_key(key)) {
            true => Dispatchers::find_upgraded(globals, "JVM options and environment variables").await?,
            false => Dispatchers::find(globals).await?,
        };
        if file.is_some() {
            dispatchers.check_access(globals.command_timeout).await?;
        }
        if !configuration.is_empty() {
            body["flinkConfiguration"] = json!(configuration);
        }
        // The trigger id makes the request idempotent, so it can be retried on another dispatcher.
        let activity = UploadActivity::default();
        let sent = dispatchers.send(Method::POST, "/run-async", true, async |request| match &file {
            None => Ok(request.timeout(globals.command_timeout).json(&body)),
            Some(path) => Ok(request.multipart(form(path, &body, &activity).await?)),
        });
        let sent = tokio::select! {
            sent = sent => sent,
            () = activity.stalled_for(STALL_TIMEOUT) => {
                Err(Failure::unknown(format!("no response for {} s", STALL_TIMEOUT.as_secs())))
            }
        };
        let with_hint = |failure: Failure| failure.with_check_command(&format!("run status {trigger}"));
        let response = rest::json(rest::success(sent.map_err(with_hint)?).await?).await?;
        if !self.wait {
            if globals.json() {
                show::json_line(&response)?;
            } else {
                show::line(trigger)?;
            }
            return Ok(OK);
        }
        eprintln!("run {trigger} is accepted; waiting for its job to end");
        wait(globals, &trigger, None).await
    }

    /// Returns the packages of the class path. All entries are checked before any file is deployed.
    async fn packages(&self, globals: &Globals) -> Result<Vec<String>, Failure> {
        let files: Vec<_> = self.class_path.iter().map(|text| file_of(text)).collect::<Result<_, _>>()?;
        let mut packages = Vec::new();
        for (text, file) in self.class_path.iter().zip(files) {
            packages.push(match file {
                Some(file) => deploy_file(globals, &file).await?.to_string(),
                None => text.clone(),
            });
        }
        Ok(packages)
    }

    fn body(&self, trigger: &TriggerId, by_id: bool, packages: &[String]) -> Value {
        let mut body = json!({ "triggerId": trigger });
        let mut state = |name: &str, value: Value| body[name] = value;
        if by_id {
            state("jarId", json!(self.jar));
        }
        if !self.args.is_empty() {
            state("programArgsList", json!(self.args));
        }
        if let Some(class) = &self.class {
            state("entryClass", json!(class));
        }
        if !packages.is_empty() {
            state("packages", json!(packages));
        }
        if let Some(parallelism) = self.parallelism {
            state("parallelism", json!(parallelism));
        }
        if let Some(savepoint) = &self.savepoint {
            state("savepointPath", json!(savepoint));
        }
        if self.allow_non_restored_state {
            state("allowNonRestoredState", json!(true));
        }
        body
    }
}

/// Returns the path if `text` names a local file, or `None` if it is an id.
fn file_of(text: &str) -> Result<Option<PathBuf>, Failure> {
    if Path::new(text).is_file() {
        return Ok(Some(text.into()));
    }
    // Except in an upload's `filename`, a slash means that a file was meant.
    if flink_rest::upload::jar_id(text).contains('/') {
        return Err(Failure::usage(format!("there is no file {text}")));
    }
    Ok(None)
}

async fn form(
    path: &Path,
    body: &Value,
    activity: &UploadActivity,
) -> Result<reqwest::multipart::Form, Failure> {
    let name = path.file_name().map_or_else(|| "job.jar".into(), |name| name.to_string_lossy().into_owned());
    let request = reqwest::multipart::Part::text(body.to_string())
        .mime_str("application/json")
        .map_err(|error| Failure::failed(error.to_string()))?;
    let jar = file_part(path, name, activity).await?;
    Ok(reqwest::multipart::Form::new().part("request", request).part("jarfile", jar))
}

/// Creates a form part that streams the file from disk, so that a large JAR is never held in memory.
async fn file_part(path: &Path, name: String, activity: &UploadActivity) -> Result<Part, Failure> {
    let shown = path.display();
    let file =
        tokio::fs::File::open(path).await.map_err(|error| Failure::failed(format!("{shown}: {error}")))?;
    let length = file.metadata().await?.len();
    let sent = activity.0.clone();
    let chunks = ReaderStream::new(file).inspect(move |_| sent.notify_one());
    Ok(Part::stream_with_length(reqwest::Body::wrap_stream(chunks), length).file_name(name))
}

/// Detects a stalled upload. It is notified of each chunk that is sent.
#[derive(Default)]
struct UploadActivity(Arc<Notify>);

impl UploadActivity {
    /// Returns when no chunk has been sent for `limit`.
    async fn stalled_for(&self, limit: Duration) {
        while timeout(limit, self.0.notified()).await.is_ok() {}
    }
}
