//! Reaches a state directory in S3, with the settings of the node's Flink installation.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path as Key;
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _};
use reqwest::Url;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::storage::{Found, Storage, Visitor, interrupted};

/// Flink's two S3 file systems accept each setting under these prefixes.
const PREFIXES: [&str; 4] = ["s3.", "s3a.", "fs.s3a.", "presto.s3."];
/// The settings with which a client has credentials without an instance metadata service.
const CREDENTIALS: [AmazonS3ConfigKey; 4] = [
    AmazonS3ConfigKey::AccessKeyId,
    AmazonS3ConfigKey::WebIdentityTokenFile,
    AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
    AmazonS3ConfigKey::ContainerCredentialsFullUri,
];

pub(super) struct Bucket {
    client: AmazonS3,
    /// Empty, or a key prefix that ends with a slash.
    prefix: String,
    runtime: Handle,
    end: CancellationToken,
}

impl Bucket {
    /// `location` is `BUCKET[/PREFIX]`. Sends no request.
    pub(crate) fn open(
        location: &str,
        flink: &BTreeMap<String, String>,
        end: CancellationToken,
    ) -> io::Result<Self> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if setting(flink, &["entropy.key"]).is_some_and(|marker| prefix.contains(marker)) {
            let text = "s3.entropy.key spreads its files over random paths";
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        let client = s3_client::connect(builder(flink)?, bucket).map_err(describe)?;
        let prefix =
            prefix.split('/').filter(|part| !part.is_empty()).map(|part| format!("{part}/")).collect();
        Ok(Self { client, prefix, runtime: Handle::current(), end })
    }

    fn key(&self, path: &str) -> io::Result<Key> {
        Key::parse(format!("{}{path}", self.prefix)).map_err(io::Error::other)
    }

    fn wait<T>(&self, request: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
        self.runtime
            .block_on(self.end.run_until_cancelled(request))
            .ok_or_else(interrupted)?
            .map_err(describe)
    }
}

fn setting<'a>(flink: &'a BTreeMap<String, String>, names: &[&str]) -> Option<&'a str> {
    let mut keys = PREFIXES.iter().flat_map(|prefix| names.iter().map(move |name| format!("{prefix}{name}")));
    keys.find_map(|key| flink.get(&key).map(|value| value.trim()).filter(|value| !value.is_empty()))
}

/// Like Flink, it takes from the `AWS_*` variables what the settings lack. No message quotes a value.
fn builder(flink: &BTreeMap<String, String>) -> io::Result<AmazonS3Builder> {
    let invalid = |text: &str| Err(io::Error::other(format!("in Flink's configuration, {text}")));
    let keys = (setting(flink, &["access-key", "access.key"]), setting(flink, &["secret-key", "secret.key"]));
    let variables = s3_client::variables();
    let mut builder = s3_client::configure(AmazonS3Builder::new(), &variables);
    match keys {
        (Some(id), Some(secret)) => {
            // A session token or an endpoint in the environment belongs to other keys.
            let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
            builder = AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(secret);
            builder = region.into_iter().fold(builder, AmazonS3Builder::with_region);
            builder =
                setting(flink, &["session.token"]).into_iter().fold(builder, AmazonS3Builder::with_token);
        }
        (None, None) => {}
        _ => return invalid("s3.access-key and s3.secret-key must be set together"),
    }
    if let Some(region) = setting(flink, &["region", "endpoint.region"]) {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = setting(flink, &["endpoint"]) {
        let is_plain = setting(flink, &["ssl.enabled", "connection.ssl.enabled"]) == Some("false");
        let scheme = if is_plain { "http" } else { "https" };
        let is_valid = |url: &Url| matches!(url.scheme(), "http" | "https") && url.username().is_empty();
        let Some(url) = syntax::address::url(endpoint, scheme).filter(is_valid) else {
            return invalid("s3.endpoint is not a URL such as https://s3.example.com:9000");
        };
        builder =
            builder.with_allow_http(url.scheme() == "http").with_endpoint(url.as_str().trim_end_matches('/'));
    }
    // These values are sent in headers.
    let in_headers = [AmazonS3ConfigKey::AccessKeyId, AmazonS3ConfigKey::Token, AmazonS3ConfigKey::Region];
    let mut values = in_headers.iter().filter_map(|key| builder.get_config_value(key));
    if !values.all(|value| value.bytes().all(|byte| byte.is_ascii_graphic())) {
        return invalid("the access key, the session token and the region must each be one word of ASCII");
    }
    let has_no_service =
        variables.get("ec2_metadata_disabled").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    if has_no_service && CREDENTIALS.iter().all(|key| builder.get_config_value(key).is_none()) {
        return invalid("s3.access-key is not set, and the node's environment has no AWS credentials");
    }
    Ok(builder)
}

/// Shortens an error to the server's code and message, because the rest of a response can name the access key.
fn describe(error: Error) -> io::Error {
    let kind = match error {
        Error::NotFound { .. } => ErrorKind::NotFound,
        Error::PermissionDenied { .. } => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    };
    match s3_client::server_error(&error) {
        Some((code, message)) => io::Error::new(kind, format!("{code}: {message}")),
        None => io::Error::new(kind, error.to_string()),
    }
}

impl Storage for Bucket {
    fn walk(&self, path: &str, visit: &mut Visitor<'_>) -> io::Result<()> {
        let mut objects = self.client.list(Some(&self.key(path)?));
        while let Some(object) = self.wait(objects.try_next())? {
            // Hadoop marks a directory with an empty object whose key ends with a slash. object_store drops that slash,
            // so it cannot delete the marker, which would be listed for ever.
            if let Some(path) =
                object.location.as_ref().strip_prefix(&self.prefix).filter(|_| object.size > 0)
            {
                let modified_ms = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
                visit(path, Found::File { bytes: object.size, modified_ms })?;
            }
        }
        Ok(())
    }

    fn children(&self, path: &str) -> io::Result<Vec<String>> {
        let listed = self.wait(self.client.list_with_delimiter(Some(&self.key(path)?)))?;
        Ok(listed.common_prefixes.iter().filter_map(Key::filename).map(Into::into).collect())
    }

    fn read(&self, path: &str, consume: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut chunks = self.wait(self.client.get(&self.key(path)?))?.into_stream();
        while let Some(chunk) = self.wait(chunks.try_next())? {
            consume(&chunk)?;
        }
        Ok(())
    }

    fn delete_file(&self, path: &str) -> io::Result<()> {
        self.wait(self.client.delete(&self.key(path)?))
    }

    fn delete_tree(&self, path: &str) -> io::Result<()> {
        let keys = self.client.list(Some(&self.key(path)?)).map_ok(|object| object.location).boxed();
        self.wait(self.client.delete_stream(keys).try_for_each(async |_| Ok(())))
    }
}
