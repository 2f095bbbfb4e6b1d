//! Runs and queries a Prometheus, with the example configurations and alert rules of `deploy/monitoring` or with others.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::cluster::Cluster;
use super::files::{self, items};

const GLOBAL: &str = "global: { scrape_interval: 1s, evaluation_interval: 1s }\nrule_files: [alerts.yml]\n";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Prometheus {
    process: Child,
    address: String,
}

impl Prometheus {
    /// Starts in `dir`. Each pair is the file name of an example configuration, and the cluster that it should scrape.
    ///
    /// It removes the rules' `for` clauses, so that an alert fires as soon as its condition holds.
    pub(crate) fn start(dir: &Path, examples: [(&str, &Cluster); 2]) -> anyhow::Result<Self> {
        let mut jobs = String::new();
        for (example, cluster) in examples {
            jobs += &retarget(&files::read(example)?, cluster)?;
        }
        let rules = files::read("alerts.yml")?;
        let rules: Vec<_> = rules.lines().filter(|line| !line.trim_start().starts_with("for: ")).collect();
        Self::start_with(dir, &jobs, &rules.join("\n"))
    }

    /// Starts in `dir`, with a YAML list of scrape jobs and the text of a rule file.
    pub(crate) fn start_with(dir: &Path, jobs: &str, rules: &str) -> anyhow::Result<Self> {
        fs::write(dir.join("prometheus.yml"), format!("{GLOBAL}scrape_configs:\n{jobs}"))?;
        fs::write(dir.join("alerts.yml"), rules)?;
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.args(["--web.listen-address", &address]);
        command.current_dir(dir).stderr(File::create(dir.join("prometheus.log"))?);
        Ok(Self { process: command.spawn().context("starting prometheus")?, address })
    }

    pub(crate) fn query(&self, query: &str) -> anyhow::Result<Vec<Value>> {
        let encoded: Vec<_> = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data =
            self.get(&format!("query?query={}", encoded.concat())).with_context(|| query.to_owned())?;
        Ok(items(&data["result"]).cloned().collect())
    }

    /// Returns every rule with its query, its health and its active alerts.
    pub(crate) fn rules(&self) -> anyhow::Result<Vec<Value>> {
        Ok(items(&self.get("rules")?["groups"]).flat_map(|group| items(&group["rules"])).cloned().collect())
    }

    fn get(&self, path: &str) -> anyhow::Result<Value> {
        let mut stream = TcpStream::connect(&self.address).context("connecting to Prometheus")?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(format!("GET /api/v1/{path} HTTP/1.0\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        let mut json: Value = serde_json::from_str(body).unwrap_or_default();
        ensure!(json["status"] == "success", "Prometheus responded with {response}");
        Ok(json["data"].take())
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the scrape jobs of an example, with the addresses of `cluster` and with frequent discovery.
fn retarget(example: &str, cluster: &Cluster) -> anyhow::Result<String> {
    let (_, jobs) = example.split_once("scrape_configs:\n").context("an example has no scrape_configs")?;
    ensure!(
        jobs.lines().all(|line| line.trim() != "static_configs:"),
        "an example has a static target, which fires an alert wherever it is not served"
    );
    // Uncomments the job for backups, whose lines start with `#-` or `#  `.
    let jobs = jobs.replace("\n  #-", "\n  -").replace("\n  #  ", "\n    ");
    let between = |start: &str, end: &str| Some(jobs.split_once(start)?.1.split_once(end)?.0);
    let example_url = between("- url: ", "/metrics/targets").context("an example does not use discovery")?;
    let backup = between("targets: [\"", "\"]").context("an example has no target for backups")?;
    let backups = format!("{:?}", Vec::from_iter(cluster.backup_address())); // `["HOST:PORT"]` or `[]`.
    let jobs =
        jobs.replace(example_url, &cluster.dispatcher_url()?).replace(&format!("[{backup:?}]"), &backups);
    Ok(jobs.replace("refresh_interval: 15s", "refresh_interval: 1s"))
}
