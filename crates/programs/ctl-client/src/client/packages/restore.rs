//! Sends all files of a package that exists in the records but has no intact copy left.

use std::{fs::File, time::Duration};

use futures_util::{TryStreamExt as _, stream};
use package_files::read_chunks;
use records::{PackageId, packages::PackageStatus};
use reqwest::{
    Body, Method,
    multipart::{Form, Part},
};

use super::{files::ListedFile, path_of};
use crate::{
    client::rest::{Dispatchers, parse},
    exit::Failure,
};

/// Restores the package from `files` and returns its status.
pub(crate) async fn restore(
    dispatchers: &Dispatchers,
    package: &PackageId,
    files: &[ListedFile],
    query: &str,
    timeout: Duration,
) -> Result<PackageStatus, Failure> {
    eprintln!("no node has an intact copy of {package}; restoring it from the local files");
    let path = format!("{}?{query}", path_of(package));
    let response = dispatchers
        .call(Method::PUT, &path, true, async |request| Ok(request.multipart(form(files)).timeout(timeout)));
    parse(response.await?).await
}

/// Builds the upload form. Files are opened lazily, because a package may have more files than the open file limit.
fn form(files: &[ListedFile]) -> Form {
    files.iter().fold(Form::new(), |form, file| {
        let (at, size) = (file.at.clone(), file.size);
        let chunks = stream::once(async move { File::open(at).map(|opened| read_chunks(opened, 0..size)) })
            .try_flatten();
        form.part(
            "file",
            Part::stream_with_length(Body::wrap_stream(chunks), file.size).file_name(file.path.clone()),
        )
    })
}
