//! Builds the S3 client for backups and for Flink's state.
//!
//! It is object_store's client, with an HTTP layer that adds what AWS's SDKs do: it follows a bucket to its region
//! (`region`), retries the errors that they retry (`transport`), and reads token files as editors save them (`token`).

mod region;
mod token;
mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};

use self::region::Bucket;
use self::token::TokenFile;
use self::transport::Connector;

/// The region of a client whose settings name none.
const DEFAULT_REGION: &str = "us-east-1";

/// Returns the `AWS_*` variables that have a value, by their names in lower case and without that prefix.
///
/// The values are trimmed, because one that was filled from a file often ends with a line break.
pub fn variables() -> BTreeMap<String, String> {
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str()?.strip_prefix("AWS_")?.to_ascii_lowercase();
        Some((name, syntax::text::trim(value.to_str()?).to_owned()))
    });
    variables.filter(|(_, value)| !value.is_empty()).collect()
}

/// Applies settings that are named like [`variables`], and ignores those that object_store does not know.
pub fn configure(mut builder: AmazonS3Builder, settings: &BTreeMap<String, String>) -> AmazonS3Builder {
    for (name, value) in settings {
        let name = if name == "ec2_metadata_service_endpoint" { "metadata_endpoint" } else { name };
        if let Ok(key) = format!("aws_{name}").parse() {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// Creates the client of a bucket. Sends no request.
pub fn connect(builder: AmazonS3Builder, bucket: &str) -> object_store::Result<AmazonS3> {
    let setting = |key| builder.get_config_value(&key);
    let endpoint = setting(AmazonS3ConfigKey::S3Endpoint).or_else(|| setting(AmazonS3ConfigKey::Endpoint));
    let region = setting(AmazonS3ConfigKey::Region)
        .or_else(|| region::of_endpoint(&endpoint?))
        .unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let (builder, token_file) = TokenFile::take_over(builder)
        .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
    let builder = builder.with_bucket_name(bucket).with_region(&region);
    let bucket = Arc::new(Bucket::new(bucket, region));
    let client = builder.with_http_connector(Connector { bucket: bucket.clone(), token_file }).build()?;
    bucket.sign_with(client.credentials());
    Ok(client)
}

/// Returns the code and the message of the server's error. The rest of its response can name the access key.
pub fn server_error(error: &object_store::Error) -> Option<(String, String)> {
    let text = error.to_string();
    Some((element(&text, "Code")?.to_owned(), element(&text, "Message")?.to_owned()))
}

/// Returns the text of the first XML element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

#[cfg(test)]
mod tests;
