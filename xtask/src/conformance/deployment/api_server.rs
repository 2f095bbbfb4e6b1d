//! Validates the Helm chart against a real kube-apiserver, which keeps its objects in `metastored etcd`. The server must
//! accept each variant of the chart under its Pod Security Standard. It must also accept `helm install` and `upgrade`.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};

use super::control_plane::ControlPlane;
use super::manifests::{ALL_OPTIONS, CHART, NAMESPACE, RELEASE};
use super::{Outcome, certificates, containers};
use crate::shipped::prebuilt_or_debug;
use crate::tools::{self, step};

pub(crate) fn run() -> anyhow::Result<Outcome> {
    if let Some(skipped) = containers::skip_reason(&["helm", "kube-apiserver", "kubectl", "openssl"]) {
        return Ok(skipped);
    }
    let binaries = prebuilt_or_debug()?;
    let server = ControlPlane::without_controllers(&binaries, "api-server")?;
    step("strict validation and Pod Security Standards", || {
        for (values, standard) in [
            ("node.sandbox=namespaces", "privileged"),
            ("node.sandbox=user,tls.source=secrets", "baseline"),
            ("tls.source=none,backup.enabled=true", "restricted"),
            ("backup.enabled=true,restore.enabled=true", "restricted"),
            (ALL_OPTIONS, "restricted"),
            ("", "restricted"),
        ] {
            validate(&server, values, standard).with_context(|| format!("values {values:?}"))?;
        }
        let rejected = validate(&server, "node.sandbox=user", "restricted");
        ensure!(
            rejected.is_err_and(|error| error.to_string().contains("PodSecurity")),
            "the restricted standard must reject node.sandbox=user, which runs as root"
        );
        Ok(())
    })?;
    step("helm install and upgrade", || install(&server, &binaries))?;
    Ok(Outcome::Passed)
}

fn install(server: &ControlPlane, binaries: &Path) -> anyhow::Result<()> {
    let secrets = server.dir.join("secrets.yaml");
    fs::write(&secrets, certificates::run_secrets_script(binaries, &server.dir.join("secure"), 3)?)?;
    run_as_admin(server, &["kubectl", "apply", "--server-side", "--filename", &secrets.to_string_lossy()])?;
    let helm = |verb: &str, values: &str| {
        let values = format!("tls.source=secrets,backup.enabled=true,{values}");
        run_as_admin(server, &["helm", verb, RELEASE, CHART, "--namespace", NAMESPACE, "--set", &values])
    };
    let uninstall = || run_as_admin(server, &["helm", "uninstall", RELEASE, "--namespace", NAMESPACE]);
    helm("install", "replica.count=3")?;
    let secrets_key = || {
        let name = format!("{RELEASE}-secrets-key");
        run_as_admin(server, &["kubectl", "get", "secret", &name, "--output=jsonpath={.data}"])
    };
    let first_key = secrets_key()?; // The key that encrypts jobs' secrets. It must never change.
    // The server would reject this upgrade if it changed an immutable field of a StatefulSet.
    helm("upgrade", "replica.count=5,node.count=4,image.tag=next,replica.config.quota=4GiB")?;
    // A restore from a backup must be rejected as an upgrade, and accepted as a new installation.
    ensure!(helm("upgrade", "restore.enabled=true").is_err(), "a restore replaced a running cluster");
    uninstall()?;
    helm("install", "restore.enabled=true")?;
    helm("upgrade", "restore.enabled=false")?;
    uninstall()?;
    ensure!(secrets_key()? == first_key, "an upgrade or a new installation replaced the key for secrets");
    let claims = run_as_admin(server, &["kubectl", "get", "persistentvolumeclaims", "--output=name"])?;
    // One claim holds the backups. The restore created the other two, for the first replica and the first node.
    ensure!(claims.lines().count() == 3, "the backup's and the restored claims must remain: {claims}");
    Ok(())
}

fn run_as_admin(server: &ControlPlane, args: &[&str]) -> anyhow::Result<String> {
    tools::output(&mut server.client("root", args))
}

/// Submits the chart's built-in objects as a dry run. An unknown field or a violation of `standard` is an error.
fn validate(server: &ControlPlane, values: &str, standard: &str) -> anyhow::Result<()> {
    let label = format!("pod-security.kubernetes.io/warn={standard}");
    run_as_admin(server, &["kubectl", "label", "--overwrite", "namespace", NAMESPACE, &label])?;
    let template = ["helm", "template", RELEASE, CHART, "--namespace", NAMESPACE, "--set", values];
    let manifest = run_as_admin(server, &template)?;
    let is_custom = |object: &&str| object.contains("cert-manager.io/v1") || object.contains("coreos.com/v1");
    let built_in: Vec<_> = manifest.split("\n---\n").filter(|object| !is_custom(object)).collect();
    let file = server.dir.join("manifest.yaml");
    fs::write(&file, built_in.join("\n---\n"))?;
    let flags = ["--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename"];
    tools::output(server.client("root", &["kubectl", "create"]).args(flags).arg(file)).map(drop)
}
