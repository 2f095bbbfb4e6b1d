//! Implements `metactl jar`: lists, uploads and deletes the JARs of Flink's `/jars` routes.

use std::path::PathBuf;

use clap::Subcommand;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure},
    show::{self, Frame},
};
use flink_api::{answers::JarFile, upload::jar_id};
use serde_json::json;

use super::selection::Selection;

const EXAMPLES: &str = "Examples:
  jar=$(metactl jar upload target/job.jar)
  metactl run submit --wait \"$jar\" --date 2025-01-01
  metactl jar list job.jar --limit 5
  metactl jar delete \"$jar\"";

/// Manage uploaded JARs. An uploaded JAR stays until it is deleted, and any number of runs can use its id.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Jar {
    /// List the uploaded JARs, newest first.
    List(Selection),
    /// Upload a JAR and print its id. Each upload gets a new id.
    Upload {
        /// Local JAR file.
        file: PathBuf,
    },
    /// Delete an uploaded JAR. Jobs, schedules and deployments that use it keep working.
    Delete {
        /// Id of the JAR.
        id: String,
    },
}

impl Jar {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::List(selection) => {
                selection.watch.run(globals, async || list(globals, &selection).await).await
            }
            Self::Upload { file } => {
                let (id, name) = globals.client().upload_jar(&file).await?;
                show::result(globals, &json!({ "id": id, "name": name }), &id)
            }
            Self::Delete { id } => {
                let id = jar_id(&id);
                globals.client().delete_jar(id).await?;
                show::done(globals, format!("JAR {id} is deleted"))
            }
        }
    }
}

async fn list(globals: &Globals, selection: &Selection) -> Result<Frame, Failure> {
    let mut jars = globals.client().jars().await?;
    // An id ends with the file name.
    jars.retain(|jar| selection.matches(&jar.id));
    let classes = |jar: &JarFile| jar.entry.iter().map(|entry| entry.name.clone()).collect::<Vec<_>>();
    if globals.json() {
        let object = |jar: &JarFile| json!({ "id": jar.id, "name": jar.name, "entryClasses": classes(jar), "uploadedAt": show::time(jar.uploaded) });
        return Ok(Frame::Json(selection.limited(&jars).iter().map(object).collect()));
    }
    let cells = |jar: &JarFile| vec![jar.id.clone(), classes(jar).join(","), show::age(jar.uploaded)];
    Ok(Frame::Table(selection.table(&["jar", "entry-class", "age"], &jars, cells).optional(&["entry-class"])))
}
