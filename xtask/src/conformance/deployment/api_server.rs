//! Validates the chart against a real kube-apiserver, which keeps its objects in `metastored etcd`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::json;

use super::containers::{self, Network, Process, SUBNET};
use super::manifests::{CHART, EVERYTHING, NAMESPACE, RELEASE};
use super::{Ended, binaries, certificates, eventually, scratch};
use crate::tools::{self, step};

/// The server is reachable only inside the check's own network namespace.
const TOKEN: &str = "conformance";

/// Submits each variant of the chart, then installs and upgrades a release.
pub fn run() -> anyhow::Result<Ended> {
    if let Some(lacks) = containers::unavailable(&["helm", "kube-apiserver", "kubectl", "openssl"]) {
        return Ok(lacks);
    }
    let binaries = binaries()?;
    let server = Server::start(&binaries)?;
    server.kubectl(&["create", "namespace", NAMESPACE])?;
    step("strict validation and Pod Security Standards", || {
        for (values, standard) in [
            ("node.sandbox=namespaces", "privileged"),
            ("node.sandbox=user,tls.source=secrets", "baseline"),
            ("tls.source=none,backup.enabled=true", "restricted"),
            ("backup.enabled=true,restore.enabled=true", "restricted"),
            (EVERYTHING, "restricted"),
            ("", "restricted"),
        ] {
            server.validate(values, standard).with_context(|| format!("values {values:?}"))?;
        }
        let rejected = server.validate("node.sandbox=user", "restricted");
        ensure!(
            rejected.is_err_and(|error| error.to_string().contains("PodSecurity")),
            "no standard is checked"
        );
        Ok(())
    })?;
    step("helm install and upgrade", || install(&server, &binaries))?;
    Ok(Ended::Passed)
}

fn install(server: &Server, binaries: &Path) -> anyhow::Result<()> {
    let secrets = server.dir.join("secrets.yaml");
    fs::write(&secrets, certificates::script_output(binaries, &server.dir.join("secure"), 3)?)?;
    server.kubectl(&["apply", "--server-side", "--filename", &secrets.to_string_lossy()])?;
    let helm = |verb: &str, values: &str| {
        let values = format!("tls.source=secrets,backup.enabled=true,{values}");
        tools::output(&mut server.client(&[
            "helm",
            verb,
            RELEASE,
            CHART,
            "--namespace",
            NAMESPACE,
            "--set",
            &values,
        ]))
    };
    let uninstall =
        || tools::output(&mut server.client(&["helm", "uninstall", RELEASE, "--namespace", NAMESPACE]));
    helm("install", "replica.count=3")?;
    // The server rejects a change of a StatefulSet's immutable fields.
    helm("upgrade", "replica.count=5,node.count=4,image.tag=next,replica.config.quota=4GiB")?;
    ensure!(helm("upgrade", "restore.enabled=true").is_err(), "a restore replaced a running cluster");
    uninstall()?;
    helm("install", "restore.enabled=true")?;
    helm("upgrade", "restore.enabled=false")?;
    uninstall()?;
    let claims = server.kubectl(&["get", "persistentvolumeclaims", "--output=name"])?;
    ensure!(claims.lines().count() == 3, "the backup's and the restored claims must remain: {claims}");
    Ok(())
}

struct Server {
    _processes: [Process; 2],
    network: Network,
    dir: PathBuf,
}

impl Server {
    fn start(binaries: &Path) -> anyhow::Result<Self> {
        let dir = scratch("api-server")?;
        let network = Network::new(&dir, Path::new("/"))?;
        tools::output(
            tools::program("openssl", &["genrsa", "-out", "accounts.key", "2048"]).current_dir(&dir),
        )?;
        fs::write(dir.join("tokens.csv"), format!("{TOKEN},admin,admin,system:masters\n"))?;
        let cluster =
            json!({"server": format!("https://{SUBNET}.1:6443"), "certificate-authority": "apiserver.crt"});
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "check",
            "clusters": [{"name": "check", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": TOKEN}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "admin", "namespace": NAMESPACE}}],
        });
        fs::write(dir.join("kubeconfig"), config.to_string())?;
        let mut store = network.hub.command(&[&binaries.join("metastored").to_string_lossy(), "etcd"]);
        let mut api = network.hub.command(&[
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            &format!("--advertise-address={SUBNET}.1"),
            "--cert-dir=.",
            "--token-auth-file=tokens.csv",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--service-cluster-ip-range=10.78.0.0/24",
        ]);
        let processes = [
            Process::logged(store.current_dir(&dir), &dir.join("store.log"))?,
            Process::logged(api.current_dir(&dir), &dir.join("kube-apiserver.log"))?,
        ];
        let server = Self { _processes: processes, network, dir };
        eventually("kube-apiserver is ready", || server.kubectl(&["get", "--raw", "/readyz"]))?;
        Ok(server)
    }

    fn client(&self, args: &[&str]) -> Command {
        let mut command = self.network.hub.command(args);
        command.env("KUBECONFIG", self.dir.join("kubeconfig")).env("KUBECACHEDIR", self.dir.join("cache"));
        command.env("NO_PROXY", "*");
        command
    }

    fn kubectl(&self, args: &[&str]) -> anyhow::Result<String> {
        tools::output(self.client(&["kubectl"]).args(args))
    }

    /// Submits the chart's built-in objects as a dry run. An unknown field or a violation of `standard` is an error.
    fn validate(&self, values: &str, standard: &str) -> anyhow::Result<()> {
        let label = format!("pod-security.kubernetes.io/warn={standard}");
        self.kubectl(&["label", "--overwrite", "namespace", NAMESPACE, &label])?;
        let template = ["helm", "template", RELEASE, CHART, "--namespace", NAMESPACE, "--set", values];
        let manifest = tools::output(&mut self.client(&template))?;
        let is_custom =
            |object: &&str| object.contains("cert-manager.io/v1") || object.contains("coreos.com/v1");
        let built_in: Vec<_> = manifest.split("\n---\n").filter(|object| !is_custom(object)).collect();
        let file = self.dir.join("manifest.yaml");
        fs::write(&file, built_in.join("\n---\n"))?;
        let flags = ["--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename"];
        tools::output(self.client(&["kubectl", "create"]).args(flags).arg(file)).map(drop)
    }
}
