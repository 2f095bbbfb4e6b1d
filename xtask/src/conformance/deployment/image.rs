//! Builds the Dockerfile with Buildah, and runs the services of `deploy/compose.yaml` on the image's file system. It uses
//! no container engine: `docker-compose` only parses the file, and `containers` starts each service in Linux namespaces.
//! The cluster must run a job, and must not repeat it when its trigger id (idempotency key) is resubmitted after a restart.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::containers::{self, Container, Mount, Network, Spec};
use super::{HELLO_JAR, Outcome, eventually, expect_hidden_from_jobs, items, run_hello, scratch, text};
use crate::flink_plugin;
use crate::shipped::{BINARIES, prebuilt_or_debug};
use crate::tools::{self, step};

const TAG: &str = "localhost/metastore-conformance";

/// Builds only the Dockerfile's last stage, with locally built binaries. The base image must be in Buildah's storage.
pub(crate) fn run() -> anyhow::Result<Outcome> {
    if let Some(skipped) = containers::skip_reason(&["buildah", "docker-compose", "mvn"]) {
        return Ok(skipped);
    }
    let dockerfile = fs::read_to_string(tools::root().join("Dockerfile"))?;
    let base = dockerfile.lines().rev().find_map(|line| line.strip_prefix("FROM ")).context("no FROM")?;
    if buildah(&["inspect", "--type=image", base]).is_err() {
        return Ok(Outcome::Skipped(format!("no base image: run buildah pull {base}")));
    }
    let (dir, binaries) = (scratch("image")?, prebuilt_or_debug()?);
    step("buildah build", || {
        fs::create_dir(dir.join("binaries"))?;
        for name in BINARIES {
            fs::copy(binaries.join(name), dir.join("binaries").join(name))?;
        }
        let context = format!("--build-context=binaries={}", dir.join("binaries").display());
        fs::create_dir(dir.join("plugin"))?;
        for jar in flink_plugin::build()? {
            fs::copy(&jar, dir.join("plugin").join(jar.file_name().context("a JAR has a name")?))?;
        }
        let plugin = format!("--build-context=flink-plugin={}", dir.join("plugin").display());
        let build =
            ["build", "--layers", "--pull-never", "--isolation=chroot", &context, &plugin, "--tag", TAG, "."];
        buildah(&build).map(drop)
    })?;
    let image: Value = serde_json::from_str(&buildah(&["inspect", "--type=image", TAG])?)?;
    let container = WorkingContainer(buildah(&["from", "--pull-never", TAG])?);
    let root = buildah(&["mount", &container.0])?;
    let compose = ["--file", "deploy/compose.yaml", "--profile", "tools", "config", "--format", "json"];
    let compose: Value =
        serde_json::from_str(&tools::output(&mut tools::program("docker-compose", &compose))?)?;
    let network = Network::new(&dir, Path::new(&root))?;
    let (services, image) = (compose["services"].clone(), image["OCIv1"]["config"].clone());
    let mut project = ComposeProject { services, image, dir, network, last_host: 1 };
    step("the compose file's services", || project.run())?;
    Ok(Outcome::Passed)
}

fn buildah(args: &[&str]) -> anyhow::Result<String> {
    Ok(tools::output(&mut tools::program("buildah", args))?.trim().to_owned())
}

struct WorkingContainer(String);

impl Drop for WorkingContainer {
    fn drop(&mut self) {
        let _ = buildah(&["rm", &self.0]);
    }
}

struct ComposeProject {
    services: Value,
    image: Value, // The image's OCI configuration.
    dir: PathBuf,
    network: Network,
    last_host: u8, // The last byte of the IP address that was assigned most recently.
}

impl ComposeProject {
    /// Starts the project twice on the same volumes, with a job each time.
    fn run(&mut self) -> anyhow::Result<()> {
        let mut jobs = Vec::new();
        for trigger in ["first", "second"] {
            let servers = self.up()?;
            // This container only sleeps, so that each metactl command can run in it.
            let idle = Spec { command: vec!["sleep".into(), "infinity".into()], ..self.spec("metactl")? };
            let tool = self.start("metactl", idle)?;
            let metactl = |args: &[&str]| tool.exec("metactl", args);
            eventually("the cluster is healthy", || {
                tools::output(&mut metactl(&["cluster", "status", "--check"]))
            })?;
            // Both passes submit the id "first", which must give the same job. The second pass then runs a new job too.
            jobs.push(run_hello(&metactl, Path::new(HELLO_JAR), "first")?);
            run_hello(&metactl, Path::new(HELLO_JAR), trigger)?;
            // Checks the sandbox: a job must not read its node's files. The config file has the same path on every node.
            expect_hidden_from_jobs(&metactl, "/var/lib/metastore/config.toml")?;
            // Stops all servers at once, as when the host shuts down.
            servers.values().try_for_each(|server| server.signal("TERM"))?;
            servers.into_values().try_for_each(Container::wait)?;
        }
        ensure!(jobs[0] == jobs[1], "a used trigger id made a second job");
        Ok(())
    }

    /// Runs the `init` service to its end. Then starts the servers, which are the services with a health check.
    fn up(&mut self) -> anyhow::Result<BTreeMap<String, Container>> {
        self.start("init", self.spec("init")?)?.wait()?;
        let services = self.services.as_object().context("no services")?.clone();
        let mut servers = BTreeMap::new();
        for (name, _) in services.iter().filter(|(_, service)| service["healthcheck"].is_object()) {
            servers.insert(name.clone(), self.start(name, self.spec(name)?)?);
        }
        self.network.publish(servers.iter().map(|(name, server)| (name.clone(), server.host)))?;
        for (name, server) in &mut servers {
            // A health check is `["CMD", PROGRAM, ARGUMENTS...]`.
            let probe: Vec<_> = items(&services[name]["healthcheck"]["test"]).map(text).collect();
            eventually(&format!("{name} is healthy"), || {
                server.check_running()?;
                tools::output(&mut server.exec(probe[1], &probe[2..]))
            })?;
        }
        Ok(servers)
    }

    fn start(&mut self, name: &str, spec: Spec) -> anyhow::Result<Container> {
        self.last_host += 1;
        self.network.start(name, self.last_host, spec)
    }

    fn spec(&self, name: &str) -> anyhow::Result<Spec> {
        let service = &self.services[name];
        let or_image = |field: &str, default: &str| {
            if service[field].is_null() { &self.image[default] } else { &service[field] }
        };
        let (uid, gid) = text(or_image("user", "User")).split_once(':').context("the user is not UID:GID")?;
        let mut spec = Spec { uid: uid.parse()?, gid: gid.parse()?, ..Spec::default() };
        ensure!(
            service["read_only"] == true && (name == "init" || spec.uid != 0),
            "{name} needs a read-only root file system, and only init may run as root"
        );
        spec.capabilities = items(&service["cap_add"]).map(|name| text(name).to_owned()).collect();
        let argv = items(or_image("entrypoint", "Entrypoint")).chain(items(&service["command"]));
        // `docker-compose config` keeps `$` escaped.
        spec.command = argv.map(|arg| text(arg).replace("$$", "$")).collect();
        let inherited = items(&self.image["Env"]).filter_map(|entry| text(entry).split_once('='));
        let overrides = service["environment"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, value)| (name.as_str(), text(value)));
        spec.env =
            inherited.chain(overrides).map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut mount = |source: PathBuf, mode: Option<u32>, target: &str, is_writable: bool| {
            fs::create_dir_all(&source)?;
            mode.map_or(Ok(()), |mode| fs::set_permissions(&source, Permissions::from_mode(mode)))?;
            spec.mounts.push(Mount { source, target: target.to_owned(), is_writable });
            anyhow::Ok(())
        };
        for volume in items(&service["volumes"]) {
            let source = self.dir.join("volumes").join(text(&volume["source"]));
            mount(source, None, text(&volume["target"]), volume["read_only"] != true)?;
        }
        for target in items(&service["tmpfs"]).filter_map(|entry| text(entry).split(':').next()) {
            mount(self.dir.join(format!("tmpfs/{name}{target}")), Some(0o1777), target, true)?;
        }
        Ok(spec)
    }
}
