//! Implements `metactl run submit`: deploys local class path files and sends `POST /run-async`.

use std::path::{Path, PathBuf};

use clap::Args;
use records::{
    TriggerId,
    jobs::LaunchSettings,
    record::{Capability, Labels},
};
use reqwest::{
    Method, Response,
    multipart::{Form, Part},
};
use serde_json::{Value, json};

use super::{
    super::icp::deploy_file,
    EXAMPLES,
    progress::Events,
    settings::Settings,
    wait::{follow, wait},
};
use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    rest::{self, Dispatchers, JarUpload},
    show,
};

/// The response header that marks a request which an earlier, equal one has already admitted.
const REPLAYED: &str = "idempotency-replayed";

/// The flags of `run submit`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Submit {
    /// Local JAR file to upload, or the id of an uploaded JAR.
    jar: String,
    /// Arguments to pass to main(). Everything from the first of them on goes to main(), flags too.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
    /// Class whose main() to run [default: from the JAR's manifest]
    #[arg(short, long = "class", value_name = "CLASS")]
    class: Option<String>,
    /// Add a package to the class path. `NAME` or `NAME:latest` selects its latest release at submission. A local file is
    /// first deployed as a package, which is removed when no job needs it. May be repeated.
    #[arg(short = 'C', long = "classpath", value_name = "NAME:VERSION|FILE.jar")]
    class_path: Vec<String>,
    /// Parallelism of the job, which is also the number of slots that it occupies. On Flink, the default is Flink's.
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
    /// Label the run, so that lists can filter by it. May be repeated, up to 16 times. Must come before the JAR.
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    /// Idempotency key of the run; reuse it to retry safely [default: a random id]
    #[arg(long, value_name = "ID")]
    trigger_id: Option<TriggerId>,
    /// Wait until the job ends. Exits 0 if it finished, 10 if it failed, and 11 if it was cancelled.
    #[arg(long)]
    wait: bool,
    /// Like --wait, but stream the stdout and stderr of every attempt instead of printing the status. Must come before
    /// the JAR.
    #[arg(long)]
    follow: bool,
}

impl Submit {
    pub(super) fn program_arguments(&self) -> &[String] {
        &self.args
    }

    pub async fn run(self, globals: &Globals) -> CommandResult {
        let trigger = self.trigger_id.clone().unwrap_or_else(|| TriggerId::from_random(rand::random()));
        let file = file_of(&self.jar)?;
        let configuration = self.settings.configuration()?;
        let labels = Labels::parse(&self.labels)?;
        let packages = self.packages(globals).await?;
        let mut body = self.body(&trigger, file.is_none(), &packages);
        let dispatchers = if !self.labels.is_empty() {
            // Every dispatcher with this capability also has `placement`.
            Dispatchers::find_upgraded(globals, Capability::INDEXES, "labels").await?
        } else if configuration.keys().any(|key| LaunchSettings::is_key(key)) {
            Dispatchers::find_upgraded(
                globals,
                Capability::PLACEMENT,
                "JVM options and environment variables",
            )
            .await?
        } else {
            Dispatchers::find(globals).await?
        };
        if !configuration.is_empty() {
            body["flinkConfiguration"] = json!(configuration);
        }
        if !self.labels.is_empty() {
            body["labels"] = json!(labels.as_map());
        }
        let sent = send(globals, &dispatchers, &body, file.as_deref()).await;
        let response =
            sent.map_err(|failure| failure.with_check_command(&format!("run status {trigger}")))?;
        // A random trigger id can only have been repeated by this command's own retry.
        let is_replay = self.trigger_id.is_some() && response.headers().contains_key(REPLAYED);
        let response = rest::json(response).await?;
        if is_replay {
            eprintln!("run {trigger} was already submitted; this request is a replay and starts no new job");
        } else if self.wait || self.follow {
            eprintln!("run {trigger} is accepted; waiting for its job to end");
        }
        if self.follow {
            return follow(globals, &trigger).await;
        }
        if self.wait {
            return wait(globals, &trigger, None, if is_replay { Events::New } else { Events::All }).await;
        }
        if globals.json() {
            show::json_line(&response)?;
        } else {
            show::line(trigger)?;
        }
        Ok(OK)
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

/// Sends the request, with the JAR if it is a file. The trigger id makes it idempotent, so it can be retried on another
/// dispatcher.
async fn send(
    globals: &Globals,
    dispatchers: &Dispatchers,
    body: &Value,
    file: Option<&Path>,
) -> Result<Response, Failure> {
    let Some(upload) = file.map(JarUpload::new) else {
        let with_body =
            async |request: reqwest::RequestBuilder| Ok(request.timeout(globals.command_timeout).json(body));
        return dispatchers.call(Method::POST, "/run-async", true, with_body).await;
    };
    dispatchers.check_access(globals.command_timeout).await?;
    let sent = dispatchers.call(Method::POST, "/run-async", true, async |request| {
        let fields = Part::text(body.to_string()).mime_str("application/json");
        let fields = fields.map_err(|error| Failure::failed(error.to_string()))?;
        Ok(request.multipart(Form::new().part("request", fields).part("jarfile", upload.part().await?)))
    });
    upload.supervise(sent).await
}
