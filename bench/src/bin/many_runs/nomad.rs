//! Measures how many short JVM jobs per second Metastore, Nomad and `xargs` complete, four at a time. `xargs` is the upper
//! bound. Also starts the Nomad servers with which submissions and status queries are compared.
//!
//! In the job comparison, Metastore and Nomad are single processes that keep their state on disk. Each job requests 1 CPU and
//! 512 MiB. Nomad runs in a network namespace of its own, so it can reach no other address.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hyper::{HeaderMap, Method};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::Rest;
use tokio::process::{Child, Command};

use crate::clients::{self, Client, Throughput};
use crate::load::hello_jar;
use crate::report;

const SERVERS_URL: &str = "http://127.0.0.1:4646/v1";
const JOBS: usize = 200;
/// The options that Metastore gives such a job's JVM. They select the garbage collector, so Nomad and xargs get them too.
const JVM_OPTIONS: [&str; 2] = ["-Xmx128m", "-XX:ActiveProcessorCount=1"];
const TIMEOUT: Duration = Duration::from_secs(600);
/// The environment variable that tells this program that [`isolate`] has started it in a network namespace.
const ISOLATED_ENV: &str = "MANY_RUNS_ISOLATED";

/// Repeats the comparison `rounds` times. For each baseline, reports the round with the median ratio.
pub(crate) async fn measure(bin: &Path, rounds: usize) -> Result<()> {
    let jar = hello_jar();
    let has_nomad = is_installed().await;
    let mut rates = Vec::new();
    for _ in 0..rounds.max(1) {
        let (xargs_time, our_time) = (time_xargs(&jar).await?, time_metastore(bin, &jar).await?);
        let times = [xargs_time, our_time, if has_nomad { time_nomad(&jar).await? } else { Duration::MAX }];
        let [xargs_rate, our_rate, nomad_rate] = times.map(|time| JOBS as f64 / time.as_secs_f64());
        eprintln!("jobs per second: xargs {xargs_rate:.1}, this build {our_rate:.1}, Nomad {nomad_rate:.1}");
        rates.push((our_rate, [nomad_rate, xargs_rate]));
    }
    let baselines = [("Nomad", "at least 6"), ("`xargs -P4`", "at least 0.9")];
    // Without Nomad, its rate is a placeholder, and its baseline is skipped.
    for (index, (name, target)) in baselines.into_iter().enumerate().skip(usize::from(!has_nomad)) {
        rates.sort_by(|a, b| (a.0 / a.1[index]).total_cmp(&(b.0 / b.1[index]))); // By our rate / baseline.
        let (our_rate, baseline_rates) = rates[rates.len() / 2];
        let label = format!("short JVM jobs per second, compared with {name}");
        report(&label, baseline_rates[index], our_rate, target);
    }
    Ok(())
}

pub(crate) async fn is_installed() -> bool {
    let is_installed = Command::new("nomad").arg("version").output().await.is_ok();
    if !is_installed {
        eprintln!("skipped the comparison with Nomad: put nomad on PATH");
    }
    is_installed
}

/// Starts this program again in a new network namespace. Returns only if it is already in that namespace, or fails.
pub(crate) fn isolate() -> Result<()> {
    if std::env::var_os(ISOLATED_ENV).is_some() {
        return Ok(());
    }
    let mut unshare = std::process::Command::new("unshare");
    unshare.args(["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
    unshare.arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    Err(unshare.env(ISOLATED_ENV, "1").exec()).context("failed to start unshare")
}

async fn time_xargs(jar: &Path) -> Result<Duration> {
    let script = format!(r#"seq {JOBS} | xargs -P4 -I@ java {} -jar "$0" 0"#, JVM_OPTIONS.join(" "));
    let started = Instant::now();
    let status = Command::new("sh").arg("-c").arg(script).arg(jar).stdout(Stdio::null()).status().await?;
    ensure!(status.success(), "xargs failed with {status}");
    Ok(started.elapsed())
}

async fn time_metastore(bin: &Path, jar: &Path) -> Result<Duration> {
    let (dir, rest) = (tempfile::tempdir()?, Rest::new("http://127.0.0.1:8081"));
    let mut command = Command::new(bin.join("metastored"));
    command.args(["standalone", "--set", "dispatcher.slots=4"]);
    command.args(["--set", "node.cpus=4", "--set", "node.memory=4GiB"]);
    let server = start(&mut command, dir.path())?;
    poll_until(&rest, "/overview", |overview| overview["slots-total"] == 4).await?;
    let jar = rest.upload("hello.jar", std::fs::read(jar)?).await;
    let started = Instant::now();
    for number in 0..JOBS {
        let trigger = format!("t{number}");
        let run = json!({ "jarId": jar, "triggerId": trigger, "programArgsList": ["0"], "cpus": 1, "memory": "512MiB" });
        ensure!(rest.post("/run-async", &run).await?.0 == 200, "run {trigger} was rejected");
    }
    poll_until(&rest, "/overview", |overview| overview["jobs-finished"] == JOBS).await?;
    stop(server, started.elapsed()).await
}

async fn time_nomad(jar: &Path) -> Result<Duration> {
    let (dir, rest) = (tempfile::tempdir()?, Rest::new(SERVERS_URL));
    let options = json!({
        "fingerprint.denylist": "env_aws,env_gce,env_azure,env_digitalocean,consul,vault",
        "driver.allowlist": "raw_exec",
    });
    let config = json!({
        "server": { "enabled": true, "bootstrap_expect": 1 },
        "client": {
            "enabled": true, "servers": ["127.0.0.1"], "network_interface": "lo", "cpu_total_compute": 4000,
            "gc_max_allocs": 10_000, "options": options,
        },
        "plugin": [{ "raw_exec": { "config": { "enabled": true } } }],
    });
    let server = start_agent(config, dir.path())?;
    poll_until(&rest, "/nodes", |nodes| nodes[0]["Status"] == "ready").await?;
    let java = Command::new("sh").args(["-c", "command -v java"]).output().await?.stdout;
    let config = json!({ "command": String::from_utf8(java)?.trim(), "args": [JVM_OPTIONS[0], JVM_OPTIONS[1], "-jar", jar, "0"] });
    let task = json!({ "Name": "t", "Driver": "raw_exec", "Config": config, "Resources": { "CPU": 1000, "MemoryMB": 512 } });
    let started = Instant::now();
    for number in 0..JOBS {
        let job = json!({ "ID": format!("t{number}"), "Type": "batch", "TaskGroups": [{ "Name": "g", "Tasks": [task] }] });
        ensure!(rest.post("/jobs", &json!({ "Job": job })).await?.0 == 200, "Nomad rejected a job");
    }
    let is_complete = |job: &&Value| job["JobSummary"]["Summary"]["g"]["Complete"] == 1;
    let count_complete = |jobs: &Value| jobs.as_array().into_iter().flatten().filter(is_complete).count();
    poll_until(&rest, "/jobs", |jobs| count_complete(jobs) == JOBS).await?;
    stop(server, started.elapsed()).await
}

/// Whether a dispatch has an idempotency token, which is Nomad's counterpart of a trigger id.
#[derive(Clone, Copy)]
pub(crate) enum Token {
    Without,
    Unique,
}

/// Three Nomad servers without clients, TLS or ACLs, which have one parameterized job. Call [`isolate`] first.
pub(crate) struct Servers {
    processes: Vec<(Child, TempDir)>,
    addresses: Vec<String>,
}

impl Servers {
    pub(crate) async fn start() -> Result<Self> {
        let (mut processes, mut addresses) = (Vec::new(), Vec::new());
        for port in [4646, 4656, 4666] {
            let join = json!({ "retry_join": ["127.0.0.1:4648"], "retry_interval": "1s" });
            let config = json!({
                "name": format!("server-{port}"), "ports": { "http": port, "rpc": port + 1, "serf": port + 2 },
                "server": { "enabled": true, "bootstrap_expect": 3, "server_join": join },
            });
            let dir = tempfile::tempdir()?;
            processes.push((start_agent(config, dir.path())?, dir));
            addresses.push(format!("127.0.0.1:{port}"));
        }
        let rest = Rest::new(SERVERS_URL);
        poll_until(&rest, "/status/peers", |peers| peers[2].is_string()).await?; // All three have joined.
        let task = json!({ "Name": "t", "Driver": "raw_exec", "Config": { "command": "/bin/true" } });
        let job = json!({ "ID": "t", "Type": "batch", "ParameterizedJob": {}, "TaskGroups": [{ "Name": "g", "Tasks": [task] }] });
        ensure!(rest.post("/jobs", &json!({ "Job": job })).await?.0 == 200, "Nomad rejected the job");
        Ok(Self { processes, addresses })
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().filter_map(|(process, _)| process.id()).collect()
    }

    pub(crate) async fn connect(&self) -> Result<Vec<Client>> {
        Client::connect_all(&self.addresses, None, &HeaderMap::new()).await
    }

    pub(crate) async fn dispatch(&self, count: usize, token: Token) -> Result<Throughput> {
        let dispatch = async |client: &mut Client, _| {
            let path = match token {
                Token::Without => "/v1/job/t/dispatch".to_owned(),
                Token::Unique => format!("/v1/job/t/dispatch?idempotency_token={:x}", rand::random::<u64>()),
            };
            client.send(Method::POST, &path, "{}".into()).await
        };
        clients::measure(&mut self.connect().await?, count, dispatch).await
    }

    /// Dispatches `count` jobs, and returns the paths of their summaries.
    pub(crate) async fn summary_paths(&self, count: usize) -> Result<Vec<String>> {
        self.dispatch(count, Token::Without).await?;
        let (_, jobs) =
            Rest::new(SERVERS_URL).get(&format!("/jobs?prefix=t/dispatch&per_page={count}")).await?;
        let ids = jobs.as_array().into_iter().flatten().filter_map(|job| job["ID"].as_str());
        let paths: Vec<String> =
            ids.map(|id| format!("/v1/job/{}/summary", id.replace('/', "%2F"))).collect();
        ensure!(paths.len() == count, "Nomad lists only {} dispatched jobs", paths.len());
        Ok(paths)
    }

    /// Waits until the servers have exited, so that their ports are free.
    pub(crate) async fn stop(self) -> Result<()> {
        for (mut process, _dir) in self.processes {
            process.kill().await?;
        }
        Ok(())
    }
}

/// Starts an agent that listens on loopback and contacts no other service.
fn start_agent(mut config: Value, dir: &Path) -> Result<Child> {
    config["data_dir"] = json!(dir.join("data"));
    config["bind_addr"] = json!("127.0.0.1");
    config["advertise"] = json!({ "http": "127.0.0.1", "rpc": "127.0.0.1", "serf": "127.0.0.1" });
    config["disable_update_check"] = json!(true);
    config["consul"] =
        json!({ "auto_advertise": false, "server_auto_join": false, "client_auto_join": false });
    std::fs::write(dir.join("agent.json"), config.to_string())?;
    start(Command::new("nomad").args(["agent", "-config=agent.json"]), dir)
}

/// Starts a server in `dir`. Dropping the result kills it.
pub(crate) fn start(command: &mut Command, dir: &Path) -> Result<Child> {
    Ok(command.current_dir(dir).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?)
}

/// Stops a server gracefully, and returns `time` unchanged.
async fn stop(mut server: Child, time: Duration) -> Result<Duration> {
    testkit::send_signal(server.id().context("the server has exited")?, testkit::Signal::TERM);
    server.wait().await?;
    Ok(time)
}

pub(crate) async fn poll_until(rest: &Rest, path: &str, condition: impl Fn(&Value) -> bool) -> Result<()> {
    let started = Instant::now();
    while !rest.get(path).await.is_ok_and(|(_, body)| condition(&body)) {
        ensure!(started.elapsed() <= TIMEOUT, "timed out polling {path}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
