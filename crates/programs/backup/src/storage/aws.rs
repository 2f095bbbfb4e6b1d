//! Configures the S3 client from the `AWS_*` variables and from a profile in AWS's `config` and `credentials` files.
//!
//! object_store reads no files and accepts any value, so this module adds the profile and validates the settings.

use std::{collections::BTreeMap, fs, io, path::PathBuf, time::Duration};

use ctl_client::exit::Failure;
use object_store::{
    BackoffConfig, Certificate, ClientOptions, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, Checksum},
};
use reqwest::Url;

/// Timeout of one request with its body, unless `AWS_TIMEOUT` is set. It allows a part to take 28 KiB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// The retries of one request, and the time after which none starts.
const RETRIES: (usize, Duration) = (8, Duration::from_secs(360));

/// The first delay before a retry. With it, the retries outlast a short restart of the server.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);

/// Any of these selects a source of credentials other than the instance metadata service.
const CREDENTIALS: [&str; 5] = [
    "access_key_id",
    "secret_access_key",
    "web_identity_token_file",
    "container_credentials_relative_uri",
    "container_credentials_full_uri",
];
/// The keys of a profile that only AWS's own tools can turn into credentials.
const UNSUPPORTED: [&str; 4] = ["role_arn", "credential_process", "sso_session", "sso_start_url"];

/// The setting with which AWS's own tools turn checksums off.
const CHECKSUMS: &str = "request_checksum_calculation";

/// Settings by their names in lower case, without the prefix `aws_`.
type Settings = BTreeMap<String, String>;

pub(crate) fn client(bucket: &str) -> Result<AmazonS3, Failure> {
    let settings = with_profile(s3_client::variables(), std::env::var_os("HOME").map(PathBuf::from))?;
    validate(&settings)?;
    let endpoint =
        ["endpoint_url_s3", "endpoint_url", "endpoint"].iter().find_map(|name| settings.get(*name));
    let is_plain = endpoint.is_some_and(|url| url.to_ascii_lowercase().starts_with("http://"));
    let mut options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_allow_http(is_plain);
    if let Some(path) = settings.get("ca_bundle") {
        let invalid = |why: String| Failure::usage(format!("AWS_CA_BUNDLE {path}: {why}"));
        let pem = fs::read(path).map_err(|error| invalid(error.to_string()))?;
        let bundle = Certificate::from_pem_bundle(&pem).ok().filter(|bundle| !bundle.is_empty());
        let bundle = bundle.ok_or_else(|| invalid("expected certificates in PEM format".to_owned()))?;
        options = bundle.into_iter().fold(options, ClientOptions::with_root_certificate);
    }
    let backoff = BackoffConfig { init_backoff: FIRST_BACKOFF, ..BackoffConfig::default() };
    let retry = RetryConfig { max_retries: RETRIES.0, retry_timeout: RETRIES.1, backoff };
    let mut builder = AmazonS3Builder::new().with_client_options(options).with_retry(retry);
    // A bucket with Object Lock rejects an upload without a checksum. Some other servers reject one that has it.
    if !settings.get(CHECKSUMS).is_some_and(|when| when.eq_ignore_ascii_case("when_required")) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    s3_client::connect(s3_client::configure(builder, &settings), bucket).map_err(|error| {
        Failure::usage(format!("invalid AWS settings: {}", ctl_client::store::innermost(&error)))
    })
}

fn has_credentials(settings: &Settings) -> bool {
    CREDENTIALS.iter().any(|name| settings.contains_key(*name))
}

/// Fills in from the selected profile what no variable has set.
fn with_profile(mut settings: Settings, home: Option<PathBuf>) -> Result<Settings, Failure> {
    let name = settings.get("profile").map_or("default", String::as_str).to_owned();
    let mut profile = Settings::new();
    for (variable, file) in [("config_file", ".aws/config"), ("shared_credentials_file", ".aws/credentials")]
    {
        let path = settings.get(variable).map(PathBuf::from).or_else(|| Some(home.as_ref()?.join(file)));
        let Some(path) = path else { continue };
        match syntax::text::read(&path) {
            Ok(text) => profile.extend(section(&text, &name)),
            // A service may inherit a home directory that it cannot enter.
            Err(error) if error.kind() == io::ErrorKind::NotFound || !path.exists() => {}
            Err(error) => return Err(Failure::usage(format!("{}: {error}", path.display()))),
        }
    }
    if profile.is_empty() && name != "default" {
        return Err(Failure::usage(format!("AWS_PROFILE: no profile {name:?} in the files under ~/.aws")));
    }
    if let Some(region) = settings.remove("default_region") {
        settings.entry("region".to_owned()).or_insert(region);
    }
    let mut wanted = vec!["region", "endpoint_url", "ca_bundle", CHECKSUMS];
    if !has_credentials(&settings) {
        if let Some(key) = UNSUPPORTED.iter().find(|key| profile.contains_key(**key)) {
            return Err(Failure::usage(format!(
                "the AWS profile {name:?} uses {key}, which is not supported: set the variables that \
                 `aws configure export-credentials --format env` prints"
            )));
        }
        wanted.extend(["access_key_id", "secret_access_key", "session_token"]);
    }
    for (key, value) in profile.into_iter().filter(|(key, _)| wanted.contains(&key.as_str())) {
        settings.entry(key).or_insert(value);
    }
    Ok(settings)
}

/// Returns the settings under `[NAME]` or `[profile NAME]` in an INI file.
fn section(text: &str, name: &str) -> Settings {
    let (mut found, mut is_selected) = (Settings::new(), false);
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_selected = header.strip_prefix("profile ").unwrap_or(header).trim() == name;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_selected) {
            let key = key.trim().to_ascii_lowercase();
            found.insert(key.trim_start_matches("aws_").to_owned(), value.trim().to_owned());
        }
    }
    found.retain(|_, value| !value.is_empty());
    found
}

/// Rejects the values that cannot be part of a URL or a header. No message quotes a value.
fn validate(settings: &Settings) -> Result<(), Failure> {
    for (name, value) in settings {
        let is_word = value.bytes().all(|byte| byte.is_ascii_graphic());
        let is_url = |url: Url| {
            matches!(url.scheme(), "http" | "https") && url.username().is_empty() && url.query().is_none()
        };
        let expected = match name.as_str() {
            "endpoint" | "endpoint_url" | "endpoint_url_s3"
                if !(is_word
                    && syntax::address::has_scheme(value)
                    && Url::parse(value).is_ok_and(is_url)) =>
            {
                "a URL such as https://s3.example.com:9000"
            }
            "region" if !value.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) => {
                "a name such as eu-west-1"
            }
            "access_key_id" | "session_token" if !is_word => "one word of ASCII characters",
            _ => continue,
        };
        return Err(Failure::usage(format!("AWS_{}: expected {expected}", name.to_ascii_uppercase())));
    }
    let is_disabled = settings.get("ec2_metadata_disabled").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    let has = |name: &str| settings.contains_key(name);
    // With half of one of these pairs, object_store would fall back to the instance metadata service.
    for (first, second) in [
        ("web_identity_token_file", "role_arn"),
        ("container_credentials_full_uri", "container_authorization_token_file"),
    ] {
        if has(first) && !has(second) && !has("access_key_id") {
            let [first, second] = [first, second].map(str::to_ascii_uppercase);
            return Err(Failure::usage(format!("AWS_{first} requires AWS_{second}")));
        }
    }
    if is_disabled && !has_credentials(settings) {
        return Err(Failure::usage(
            "no AWS credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &str) -> Settings {
        let pairs = pairs.split(',').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn variables_override_the_profile_and_credentials_are_never_mixed() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join(".aws")).unwrap();
        let config =
            "[default]\nregion = a\n[profile ops]\nregion=b\n# region = c\n[profile sso]\nsso_session = x";
        let credentials =
            "\u{feff}[ops]\r\naws_access_key_id = id\r\naws_secret_access_key = a=b\r\naws_session_token = t";
        fs::write(home.path().join(".aws/config"), config).unwrap();
        fs::write(home.path().join(".aws/credentials"), credentials).unwrap();
        let resolve = |given| with_profile(settings(given), Some(home.path().to_owned()));
        for (given, expected) in [
            ("", "region=a"),
            ("default_region=z", "region=z"),
            ("profile=ops", "profile=ops,region=b,access_key_id=id,secret_access_key=a=b,session_token=t"),
            ("profile=ops,access_key_id=own", "profile=ops,region=b,access_key_id=own"),
        ] {
            assert_eq!(resolve(given).unwrap(), settings(expected));
        }
        assert!(resolve("profile=sso").unwrap_err().to_string().contains("export-credentials"));
        assert!(resolve("profile=typo").unwrap_err().to_string().contains("no profile \"typo\""));
    }

    #[test]
    fn invalid_settings_are_named_and_not_quoted() {
        for (given, text) in [
            ("endpoint_url=sesame:9000", "AWS_ENDPOINT_URL: expected a URL"),
            ("endpoint_url=https://user:sesame@host", "AWS_ENDPOINT_URL: expected a URL"),
            ("region=sesame/", "AWS_REGION"),
            ("access_key_id=open\nsesame", "AWS_ACCESS_KEY_ID"),
            ("web_identity_token_file=sesame", "requires AWS_ROLE_ARN"),
            ("ec2_metadata_disabled=true", "no AWS credentials"),
        ] {
            let error = validate(&settings(given)).unwrap_err().to_string();
            assert!(error.contains(text) && !error.contains("sesame"), "{error}");
        }
    }
}
