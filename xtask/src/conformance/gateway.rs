//! Sends the same requests to the JSON gateways of etcd and of a replica, and compares the responses. The requests are in
//! `raft-tests/conformance/gateway`. The head of `requests.txt` there explains their syntax and what must be equal.

use std::{collections::HashMap, fs, path::Path};

use anyhow::{Context as _, bail};

use super::{Outcome, on_path, output_dir, scripts};
use crate::{
    servers::{Servers, issue_certificates},
    shipped,
    tools::{self, etcd},
};

/// Fields whose values differ between any two clusters, or with the time.
const MASKED: &str = "cluster_id member_id memberID raft_term raftTerm raftIndex raftAppliedIndex dbSize dbSizeInUse \
                      hash token peerURLs clientURLs";
/// Fields that are masked only in the responses of one route.
const MASKED_BY_ROUTE: [(&str, &str); 3] =
    [("member/list", "ID"), ("maintenance/status", "leader version"), ("timetolive", "TTL")];
/// Fields that a later request can use as `$NAME`.
const CAPTURED: [&str; 4] = ["token", "member_id", "key", "rev"];
const SHOWN_CHARS: usize = 1000; // Of a response that differs.

/// Compares plain HTTP/1.1, and then HTTP/2 with mutual TLS.
pub(crate) fn run() -> anyhow::Result<Outcome> {
    if let Some(missing) = ["curl", "openssl"].into_iter().find(|program| !on_path(program)) {
        return Ok(Outcome::Skipped(format!("no {missing}")));
    }
    let etcd = match etcd(tools::ETCD) {
        Ok(dir) => dir.join("etcd"),
        Err(reason) => return Ok(Outcome::Skipped(reason)),
    };
    let binaries = shipped::prebuilt_or_debug()?;
    let dir = output_dir().join("gateway");
    let certificates = dir.join("certificates");
    issue_certificates(&certificates)?;
    let mut differences = 0;
    for (file, tls) in [("requests.txt", None), ("client-certificates.txt", Some(&*certificates))] {
        let start = |name: &str, program: &Path, args: &[&str]| {
            let command = || tools::program(&program.to_string_lossy(), args);
            let servers = Servers::start_with(1, command, &dir.join(name), tls)?;
            anyhow::Ok(Client { servers, captured: HashMap::new() })
        };
        let mut etcd_client = start("etcd", &etcd, &[])?;
        let mut our_client = start("metastore", &binaries.join("metastored"), &["etcd"])?;
        differences += compare(file, &mut etcd_client, &mut our_client)?;
    }
    if differences > 0 {
        bail!("{differences} responses differ from etcd's");
    }
    Ok(Outcome::Passed)
}

/// Sends the requests of `file` to both servers. Prints and counts the unintended differences.
fn compare(file: &str, etcd_client: &mut Client, our_client: &mut Client) -> anyhow::Result<usize> {
    let text = fs::read_to_string(scripts().join("gateway").join(file))?;
    let (mut equal, mut same_code, mut intended, mut unexpected) = (0, 0, 0, 0);
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (expectation, request) =
            line.split_once(" | ").with_context(|| format!("{file}: no path in {line:?}"))?;
        let (expected, actual) = (etcd_client.send(request)?, our_client.send(request)?);
        let code = |response: &Response| field(&response.body, "code").map(str::to_owned);
        match expectation {
            // "=" requires equal bodies, and "code" only equal gRPC codes.
            "=" if expected.head == actual.head && expected.body == actual.body => equal += 1,
            "code" if expected.head == actual.head && code(&expected) == code(&actual) => same_code += 1,
            // Any other expectation is the HTTP status with which Metastore intentionally differs from etcd.
            status if actual.head.starts_with(status) && !expected.head.starts_with(status) => intended += 1,
            _ => {
                println!("{line}");
                for (name, Response { head, body }) in [("etcd", expected), ("metastore", actual)] {
                    println!("  {name:9} {head} {body:.SHOWN_CHARS$}");
                }
                unexpected += 1;
            }
        }
    }
    println!(
        "{file}: {equal} equal, {same_code} with the same code, {intended} intended differences, {unexpected} others"
    );
    Ok(unexpected)
}

/// A curl client of one server. `captured` holds the last value that this server returned for each `CAPTURED` field.
struct Client {
    servers: Servers,
    captured: HashMap<&'static str, String>,
}

struct Response {
    /// The status, the content type and the authentication challenge.
    head: String,
    body: String, // After masking.
}

impl Client {
    /// `request` has the form `[METHOD] PATH | BODY | HEADER | ...`.
    fn send(&mut self, request: &str) -> anyhow::Result<Response> {
        let request = self.expand(request)?;
        let mut parts = request.split('|').map(str::trim);
        let target = parts.next().unwrap_or_default();
        let (method, path) = target.split_once(' ').unwrap_or(("POST", target));
        let body = tempfile::NamedTempFile::new()?;
        fs::write(&body, parts.next().unwrap_or_default())?;
        let mut curl =
            tools::program("curl", &["--silent", "--show-error", "--noproxy", "*", "--max-time", "60"]);
        curl.args(["--write-out", "\n%{http_code} [%{content_type}] [%header{www-authenticate}]"]);
        curl.args(["--request", method, "--data-binary", &format!("@{}", body.path().display())]);
        curl.args(parts.flat_map(|header| ["--header", header]));
        if let Some(dir) = &self.servers.tls {
            curl.current_dir(dir).args(["--cacert", "ca.crt", "--cert", "client.crt", "--key", "client.key"]);
        }
        let scheme = if self.servers.tls.is_some() { "https" } else { "http" };
        let output = tools::output(curl.arg(format!("{scheme}://{}{path}", self.servers.addresses[0])))?;
        let (body, head) = output.rsplit_once('\n').context("curl printed no status")?;
        // Some builds of etcd put a space after each comma.
        let body = body.replace(", \"", ",\"").replace("}, {", "},{");
        // etcd's text for an expired stream depends on whether its gateway or its gRPC server notices first.
        let body = body
            .replace("stream terminated by RST_STREAM with error code: CANCEL", "context deadline exceeded");
        for name in CAPTURED {
            self.captured.extend(field(&body, name).map(|value| (name, value.trim_matches('"').to_owned())));
        }
        let by_route =
            MASKED_BY_ROUTE.iter().filter(|(route, _)| path.ends_with(route)).map(|(_, names)| *names);
        let names = by_route.chain([MASKED]).flat_map(str::split_whitespace);
        Ok(Response { head: head.to_owned(), body: names.fold(body, |body, name| mask(&body, name)) })
    }

    /// Replaces `$NAME` with the last value of that field from this server, and `<N>` with N times the letter A.
    fn expand(&self, request: &str) -> anyhow::Result<String> {
        let replace = |text: String, (name, value): (_, &String)| text.replace(&format!("${name}"), value);
        let request = self.captured.iter().fold(request.to_owned(), replace);
        let Some((before, rest)) = request.split_once('<') else { return Ok(request) };
        let (count, after) = rest.split_once('>').context("a < without a >")?;
        Ok(format!("{before}{}{after}", "A".repeat(count.parse()?)))
    }
}

/// Returns the text of the first field called `name`, whose value must have no comma.
fn field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    json.split_once(&format!("\"{name}\":"))?.1.split([',', '}']).next()
}

/// Masks the value of every field called `name`, but keeps its type visible: `"abc"` becomes `"*`, and `12` becomes `0*`.
fn mask(json: &str, name: &str) -> String {
    let label = format!("\"{name}\":");
    let mut parts = json.split(&label);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |masked, part| {
        let (value, rest) = part.split_at(part.find([',', '}']).unwrap_or(part.len()));
        let kind = value.chars().next().filter(|first| !first.is_ascii_digit()).unwrap_or('0');
        format!("{masked}{label}{kind}*{rest}")
    })
}
