//! Implements `metactl jar`: lists, uploads and deletes the JARs of Flink's `/jars` routes.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use flink_rest::upload::{check_name, jar_id};
use records::keys::encode_segment;
use reqwest::{Method, multipart::Form};
use serde::Deserialize;
use serde_json::json;

use super::selection::Selection;
use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, OK, USAGE},
    rest::{self, Dispatchers, JarUpload},
    show::{self, Frame},
};

const EXAMPLES: &str = "Examples:
  jar=$(metactl jar upload target/job.jar)
  metactl run submit --wait \"$jar\" --date 2025-01-01
  metactl jar list job.jar --limit 5
  metactl jar delete \"$jar\"";

/// Manage uploaded JARs. An uploaded JAR stays until it is deleted, and any number of runs can use its id.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Jar {
    /// List the uploaded JARs, newest first.
    List(Selection),
    /// Upload a JAR and print its id. Each upload gets a new id.
    Upload {
        /// Local JAR file.
        file: PathBuf,
    },
    /// Delete an uploaded JAR. Jobs that use it keep running.
    Delete {
        /// Id of the JAR.
        id: String,
    },
}

impl Jar {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::List(selection) => {
                selection.watch.run(globals, async || list(globals, &selection).await).await
            }
            Self::Upload { file } => upload(globals, &file).await,
            Self::Delete { id } => delete(globals, jar_id(&id)).await,
        }
    }
}

/// The response to `GET /jars`.
#[derive(Deserialize)]
struct Listing {
    files: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    id: String,
    name: String,
    uploaded: u64,
    entry: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    name: String,
}

impl Listed {
    fn entry_classes(&self) -> Vec<&str> {
        self.entry.iter().map(|entry| entry.name.as_str()).collect()
    }
}

async fn list(globals: &Globals, selection: &Selection) -> Result<Frame, Failure> {
    let response =
        Dispatchers::find(globals).await?.simple(Method::GET, "/jars", globals.command_timeout).await?;
    let mut jars = rest::parse::<Listing>(response).await?.files;
    // An id ends with the file name.
    jars.retain(|jar| selection.matches(&jar.id));
    if globals.json() {
        let object = |jar: &Listed| {
            json!({
                "id": jar.id, "name": jar.name, "entryClasses": jar.entry_classes(),
                "uploadedAt": show::time(jar.uploaded),
            })
        };
        return Ok(Frame::Json(selection.limited(&jars).iter().map(object).collect()));
    }
    let cells = |jar: &Listed| vec![jar.id.clone(), jar.entry_classes().join(","), show::age(jar.uploaded)];
    Ok(Frame::Table(selection.table(&["jar", "entry-class", "age"], &jars, cells).optional(&["entry-class"])))
}

async fn upload(globals: &Globals, file: &Path) -> CommandResult {
    let (shown, upload) = (file.display(), JarUpload::new(file));
    if !file.is_file() {
        return Err(Failure::usage(format!("there is no file {shown}")));
    }
    check_name(upload.name()).map_err(|_| {
        Failure::usage(format!("{shown}: the name of a JAR ends with .jar and has at most 200 bytes"))
    })?;
    let dispatchers = Dispatchers::find(globals).await?;
    dispatchers.check_access(globals.command_timeout).await?;
    let sent = dispatchers.call(Method::POST, "/jars/upload", false, async |request| {
        Ok(request.multipart(Form::new().part("jarfile", upload.part().await?)))
    });
    let response = upload.supervise(sent).await.map_err(|failure| failure.with_check_command("jar list"))?;
    let response = rest::json(response).await?;
    let id = response["filename"].as_str().map(jar_id);
    let id = id.ok_or_else(|| Failure::failed("invalid response from the dispatcher: it has no filename"))?;
    if globals.json() {
        show::json_line(&json!({ "id": id, "name": upload.name() }))?;
    } else {
        show::line(id)?;
    }
    Ok(OK)
}

async fn delete(globals: &Globals, id: &str) -> CommandResult {
    let missing = || Failure::not_found(format!("there is no JAR \"{id}\": see metactl jar list"));
    // Other text, such as `..`, could select another route.
    if !id.ends_with(".jar") {
        return Err(missing());
    }
    let path = format!("/jars/{}", encode_segment(id));
    match Dispatchers::find(globals).await?.simple(Method::DELETE, &path, globals.command_timeout).await {
        Ok(_) => show::done(globals, format!("JAR {id} is deleted")),
        // Flink's API responds with 400 for an unknown id.
        Err(failure) if failure.code == USAGE && failure.to_string().contains("does not exist") => {
            Err(missing())
        }
        Err(failure) => Err(failure.with_check_command("jar list")),
    }
}
