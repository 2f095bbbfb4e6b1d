//! Lists, uploads and deletes the JARs of Flink's `/jars` routes.

use std::path::Path;

use flink_api::{
    answers::{JarFile, JarList},
    upload::{check_name, jar_id},
};
use records::keys::encode_segment;
use reqwest::{Method, multipart::Form};
use rest_types::ErrorCode;
use serde::Deserialize;

use super::{
    Client,
    rest::{JarUpload, parse},
};
use crate::exit::Failure;

impl Client<'_> {
    /// Returns the uploaded JARs, newest first.
    pub async fn jars(self) -> Result<Vec<JarFile>, Failure> {
        Ok(self.fetch::<JarList>(Method::GET, "/jars").await?.files)
    }

    /// Uploads a JAR. Returns its id and its file name.
    pub async fn upload_jar(self, file: &Path) -> Result<(String, String), Failure> {
        #[derive(Deserialize)]
        struct Uploaded {
            filename: String,
        }
        let (shown, upload) = (file.display(), JarUpload::new(file));
        if !file.is_file() {
            return Err(Failure::usage(format!("there is no file {shown}")));
        }
        let name = check_name(upload.name()).map_err(|_| {
            Failure::usage(format!("{shown}: the name of a JAR ends with .jar and has at most 200 bytes"))
        })?;
        let dispatchers = self.dispatchers().await?;
        dispatchers.check_access(self.timeout()).await?;
        let dispatchers = dispatchers.uploading(upload.sent());
        let sent = dispatchers.call(Method::POST, "/jars/upload", false, async |request| {
            Ok(request.multipart(Form::new().part("jarfile", upload.part().await?)))
        });
        let uploaded = async { parse::<Uploaded>(upload.showing_progress(sent).await?).await };
        let uploaded = uploaded.await.map_err(|failure| failure.with_check_command("jar list"))?;
        Ok((jar_id(&uploaded.filename).to_owned(), name))
    }

    /// Deletes a JAR's id.
    pub async fn delete_jar(self, id: &str) -> Result<(), Failure> {
        let missing = || Failure::not_found(format!("there is no JAR \"{id}\": see metactl jar list"));
        // Other text, such as `..`, could select another route.
        if !id.ends_with(".jar") {
            return Err(missing());
        }
        match self.call(Method::DELETE, &format!("/jars/{}", encode_segment(id))).await {
            Err(failure) if failure.has_code(ErrorCode::NoSuchJar.code()) => Err(missing()),
            deleted => deleted.map(drop).map_err(|failure| failure.with_check_command("jar list")),
        }
    }
}
