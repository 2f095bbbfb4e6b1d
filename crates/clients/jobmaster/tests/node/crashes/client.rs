//! Sends a client's package requests to a node.

use std::time::Duration;

use package_files::Digest;
use package_files::transport::Transport;
use records::PackageId;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::checks::{FILES, TIMEOUT};

/// The node that receives a request.
#[derive(Clone)]
pub(crate) struct Target {
    pub transport: Transport,
    /// HOST:PORT of the node's API.
    pub address: String,
}

impl Target {
    fn client(&self) -> reqwest::Client {
        self.transport.client().build().expect("an HTTP client")
    }

    /// Returns the URL of the package, followed by `route`, such as `/pull`.
    fn url(&self, package: &PackageId, route: &str) -> String {
        self.transport.url(&self.address, &format!("/packages/{}/{}{route}", package.name, package.version))
    }
}

/// Creates the package on `nodes`. Returns the response's status, or `None` if the request failed.
pub(crate) async fn create_on(package: PackageId, node: Target, nodes: &str) -> Option<u16> {
    let files = FILES.map(|(path, text)| (path, text.as_bytes()));
    let url = format!("{}?nodes={nodes}", node.url(&package, ""));
    let sent = put_form(&node.client(), &url, &files, TIMEOUT).await;
    sent.ok().map(|(status, _)| status)
}

/// Creates the package on all live nodes.
pub(crate) async fn create(package: PackageId, node: Target) -> Option<u16> {
    create_on(package, node, "all").await
}

/// Creates the package in two phases: posts the list of files, and then uploads each file. It never retries, and
/// returns `None` as soon as a request fails.
pub(crate) async fn create_listed(app: PackageId, node: Target) -> Option<()> {
    let files: Vec<_> = FILES
        .iter()
        .map(|(path, bytes)| json!({ "path": path, "size": bytes.len(), "blake3": Digest::of(bytes.as_bytes()) }))
        .collect();
    let (client, package_url) = (node.client(), node.url(&app, ""));
    let response =
        client.post(&package_url).json(&json!({ "files": files })).timeout(TIMEOUT).send().await.ok()?;
    let response: Value = response.json().await.ok()?;
    let op = response["op"].as_str()?;
    for (_, bytes) in FILES {
        let file = format!("{package_url}/files/{}?op={op}&offset=0", Digest::of(bytes.as_bytes()));
        client.put(file).body(bytes).timeout(TIMEOUT).send().await.ok()?;
    }
    Some(())
}

/// Posts to one of the package's routes. Returns the response's status, or `None` if the request failed.
pub(crate) async fn post(package: PackageId, node: Target, route: &str) -> Option<u16> {
    let sent = node.client().post(node.url(&package, route)).timeout(TIMEOUT).send().await;
    sent.ok().map(|response| response.status().as_u16())
}

/// Creates the package, and retries while the node or the store is unavailable.
pub(crate) async fn create_again(package: &PackageId, node: &Target) -> Result<(), String> {
    let retries = async {
        loop {
            match create(package.clone(), node.clone()).await {
                Some(200) => return Ok(()),
                Some(503) | None => sleep(Duration::from_millis(50)).await,
                Some(other) => return Err(format!("the retry failed with status {other}")),
            }
        }
    };
    timeout(TIMEOUT, retries).await.map_err(|_| "the retry timed out".to_owned())?
}

/// Uploads a package to a node as a form, with each file's path and content. Returns the response's status and body.
pub(crate) async fn put_form(
    client: &reqwest::Client,
    url: &str,
    files: &[(&str, &[u8])],
    timeout: Duration,
) -> reqwest::Result<(u16, Value)> {
    let mut form = reqwest::multipart::Form::new();
    for (path, bytes) in files {
        // A stream has no declared length, so the node learns the size only by reading.
        let chunks = futures_util::stream::iter([Ok::<_, std::io::Error>(bytes.to_vec())]);
        let part = reqwest::multipart::Part::stream(reqwest::Body::wrap_stream(chunks));
        form = form.part("file", part.file_name((*path).to_owned()));
    }
    let response = client.put(url).timeout(timeout).multipart(form).send().await?;
    let status = response.status().as_u16();
    let text = response.text().await?;
    Ok((status, serde_json::from_str(&text).unwrap_or(text.into())))
}
