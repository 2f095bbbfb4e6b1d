//! Upgrades and rolls back a Helm release under Kubernetes' own controllers, and checks which pods are replaced.
//!
//! The chart's `rollout.sh` replaces outdated pods, at most one in each pass of its loop. These checks run one pass at a
//! time, with the service account and the environment of the script's pod. No Metastore server runs: the checks set each
//! pod's readiness, and [`FAKE_SERVERS`] responds to the script's requests.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::rollout::with_functions;
use crate::conformance::deployment::containers::SUBNET;
use crate::conformance::deployment::control_plane::{ControlPlane, PORT, path};
use crate::conformance::deployment::manifests::{CHART, RELEASE};
use crate::conformance::deployment::{eventually, items, text};
use crate::releases::LATEST;
use crate::tools::{self, step};

const APPS_API: &str = "apis/apps/v1";
/// The pods that `rollout.sh` replaces, in its order.
const SERVERS: [&str; 5] = ["replica-2", "replica-1", "replica-0", "dispatcher-1", "dispatcher-0"];
/// Replaces the script's `request ROLE ORDINAL`. Pods in `$SILENT` do not respond; the others report `$VOTERS` voters.
const FAKE_SERVERS: &str =
    r#"request() { [[ ${SILENT-} != *"$1-$2"* ]] && printf '\nmetastore_raft_voters %s\n' "${VOTERS-3}"; }"#;
/// The number of passes in which the script must replace no pod. One is too few: it may only switch the update strategy.
const IDLE_PASSES: usize = 3;

type EnvVars<'a> = &'a [(&'a str, &'a str)];

/// Runs the scenarios on one release, each from the state that the previous one left.
pub(crate) fn run(binaries: &Path) -> anyhow::Result<()> {
    let mut release = Release { plane: ControlPlane::start(binaries)?, uids: BTreeMap::new() };
    step("an upgrade of the released chart while a replica is down", || {
        upgrade_released_chart(&mut release)
    })?;
    step("a broken revision and its rollback", || roll_back_broken(&mut release))?;
    step("an upgrade repairs replicas that cannot start", || repair(&mut release))?;
    step("back to Kubernetes' rolling update", || return_to_rolling_update(&release.plane))?;
    step("a rollback after a restore", || roll_back_restore(&release.plane))?;
    step("the API server keeps the full sandbox's fields", || keep_sandbox_fields(&release.plane))
}

/// The script must replace the unready replica first, and then each other pod only after the previous one is ready.
fn upgrade_released_chart(release: &mut Release) -> anyhow::Result<()> {
    let dir = release.plane.dir.display();
    let unpack = format!("git archive {} deploy/helm deploy/monitoring | tar -xC '{dir}'", LATEST.commit);
    tools::output(&mut tools::program("sh", &["-c", &unpack]))?;
    // Without the script, the StatefulSets use `RollingUpdate`, so the script must also switch them to `OnDelete`.
    release
        .plane
        .helm("install", &[&format!("{dir}/{CHART}"), "--set", "tls.source=none,rollout.enabled=false"])?;
    release.replaced_pods()?; // Records the first uids.
    SERVERS.iter().try_for_each(|pod| release.set_ready(pod, *pod != "replica-0"))?;
    release.upgrade("image.tag=next,rollout.enabled=true")?;
    release.expect_replaced(&[], "replica-0")?;
    release.expect_no_change(&[], "the new replica is not ready")?;
    release.set_ready("replica-0", true)?;
    release.expect_no_change(
        &[("SILENT", "replica-0")],
        "a replica that Kubernetes reports as ready is silent",
    )?;
    release.expect_no_change(&[("VOTERS", "5")], "two voters have no pod")?;
    for pod in ["replica-2", "replica-1", "dispatcher-1", "dispatcher-0"] {
        release.expect_replaced(&[], pod)?;
        release.expect_no_change(&[("SILENT", pod)], "the last pod has not started")?;
        ensure!(!release.run_pass(&[])?, "the rollout is complete before {pod} is ready");
        release.set_ready(pod, true)?;
    }
    release.expect_complete()
}

/// Once an upgraded replica fails to start, the script must replace no other pod. A rollback must replace that replica.
fn roll_back_broken(release: &mut Release) -> anyhow::Result<()> {
    release.upgrade("replica.imageTag=broken")?;
    release.expect_replaced(&[], "replica-2")?;
    release.set_ready("replica-2", false)?;
    release.set_ready("replica-0", false)?;
    release.expect_no_change(&[("SILENT", "replica-0 replica-2")], "the new revision does not start")?;
    release.set_ready("replica-0", true)?;
    release.plane.helm("rollback", &[])?;
    release.expect_replaced(&[("SILENT", "replica-2")], "replica-2")?;
    release.set_ready("replica-2", true)?;
    release.expect_complete()
}

/// Without a quorum, the script must replace only silent replicas, because those that respond may still vote.
fn repair(release: &mut Release) -> anyhow::Result<()> {
    let replicas = &SERVERS[..3];
    replicas.iter().try_for_each(|pod| release.set_ready(pod, false))?;
    release.upgrade("replica.imageTag=repaired")?;
    release.expect_no_change(&[], "the replicas run without a quorum")?;
    for (repaired, pod) in replicas.iter().enumerate() {
        release.expect_replaced(&[("SILENT", &replicas[repaired..].join(" "))], pod)?;
    }
    replicas.iter().try_for_each(|pod| release.set_ready(pod, true))?;
    release.expect_complete()
}

/// A rollback to the first revision, or `rollout.enabled=false`, removes the script, so each must restore `RollingUpdate`.
fn return_to_rolling_update(plane: &ControlPlane) -> anyhow::Result<()> {
    let expect_rolling = || {
        for set in plane.list(APPS_API, "statefulsets")? {
            let strategy = &set["spec"]["updateStrategy"];
            let partition = strategy["rollingUpdate"]["partition"].as_u64().unwrap_or(0);
            ensure!(strategy["type"] == "RollingUpdate" && partition == 0, "the strategy is {strategy}");
        }
        Ok(())
    };
    plane.helm("rollback", &["1"])?;
    expect_rolling()?;
    plane.helm("upgrade", &[CHART, "--reuse-values", "--set", "rollout.enabled=true"])?;
    eventually("the strategy is OnDelete", || {
        run_pass(plane, &[])?;
        let set = plane.get(&path(APPS_API, &format!("statefulsets/{RELEASE}-replica")))?;
        ensure!(set["spec"]["updateStrategy"]["type"] == "OnDelete", "see rollout.log");
        Ok(())
    })?;
    // The script's patch conflicts with Helm 4's server-side apply. Helm 3 has neither the conflict nor the flag.
    let disable = [CHART, "--reuse-values", "--set", "rollout.enabled=false"];
    if plane.helm("upgrade", &disable).is_err() {
        plane.helm("upgrade", &[&disable[..], &["--force-conflicts"]].concat())?;
    }
    expect_rolling()
}

/// A hook must reject a rollback to a revision that restored a backup, before Helm changes any object.
fn roll_back_restore(plane: &ControlPlane) -> anyhow::Result<()> {
    plane.helm("uninstall", &[])?;
    // The uninstalled release left its volume claims. A new name prefix keeps the restore's claims apart from them.
    let values = "fullnameOverride=restored,tls.source=none,backup.enabled=true";
    plane.helm("install", &[CHART, "--set", values, "--set", "restore.enabled=true"])?;
    plane.helm("upgrade", &[CHART, "--set", values])?;
    let rollback = plane.helm("rollback", &[]);
    ensure!(plane.list(APPS_API, "statefulsets")?.len() == 3, "the rollback deleted StatefulSets");
    ensure!(plane.list("apis/batch/v1", "jobs")?.is_empty(), "the rollback left a Job");
    ensure!(
        rollback.as_ref().is_err_and(|error| error.to_string().contains("rollback-rejected")),
        "the hook did not reject the rollback: {rollback:?}"
    );
    // As the manual advises, deletes Helm's records of the failed rollback and of revision 1, which was the restore.
    let pending = format!("secrets?labelSelector=owner=helm,name={RELEASE},status=pending-rollback");
    plane.send("DELETE", &path("api/v1", &pending), &json!({}))?;
    plane.send("DELETE", &path("api/v1", &format!("secrets/sh.helm.release.v1.{RELEASE}.v1")), &json!({}))?;
    ensure!(plane.helm("rollback", &["1"]).is_err(), "Helm still has the restore's revision");
    plane.helm("upgrade", &[CHART, "--set", values]).map(drop)
}

/// The chart must reject `node.sandbox=namespaces`, or else the API server must keep `hostUsers` and `procMount`.
fn keep_sandbox_fields(plane: &ControlPlane) -> anyhow::Result<()> {
    if let Err(error) = plane.helm("upgrade", &[CHART, "--reuse-values", "--set", "node.sandbox=namespaces"])
    {
        ensure!(error.to_string().contains("needs Kubernetes 1.33"), "{error}");
        return Ok(());
    }
    let pod = &plane.get(&path(APPS_API, "statefulsets/restored-node"))?["spec"]["template"]["spec"];
    let proc_mount = &pod["containers"][0]["securityContext"]["procMount"];
    ensure!(
        pod["hostUsers"] == false && proc_mount == "Unmasked",
        "the server dropped hostUsers or procMount"
    );
    Ok(())
}

/// Runs one pass of the script, appends its output to `rollout.log`, and returns true if the rollout is complete.
fn run_pass(plane: &ControlPlane, env: EnvVars<'_>) -> anyhow::Result<bool> {
    let deployment = plane.get(&path(APPS_API, &format!("deployments/{RELEASE}-rollout")))?;
    let pod = &deployment["spec"]["template"]["spec"];
    let account = path("api/v1", &format!("serviceaccounts/{}/token", text(&pod["serviceAccountName"])));
    fs::write(plane.dir.join("token"), text(&plane.send("POST", &account, &json!({}))?["status"]["token"]))?;
    let program = with_functions(&format!("{FAKE_SERVERS}\npass >> \"$ACCOUNT_DIR/rollout.log\" 2>&1"));
    let mut bash = plane.command(&["bash", "-c", &program]);
    bash.envs(items(&pod["containers"][0]["env"]).map(|var| (text(&var["name"]), text(&var["value"]))));
    bash.env("KUBERNETES_SERVICE_HOST", format!("{SUBNET}.1")).env("KUBERNETES_SERVICE_PORT", PORT);
    Ok(bash.env("ACCOUNT_DIR", &plane.dir).envs(env.iter().copied()).status()?.success())
}

struct Release {
    plane: ControlPlane,
    /// The uid of each of [`SERVERS`] when it was last read.
    uids: BTreeMap<&'static str, Value>,
}

impl Release {
    fn run_pass(&self, env: EnvVars<'_>) -> anyhow::Result<bool> {
        run_pass(&self.plane, env)
    }

    /// Waits until the controller has seen every StatefulSet, and returns the pods that are new since the last call.
    fn replaced_pods(&mut self) -> anyhow::Result<Vec<&'static str>> {
        let uids = eventually("the controller has created all pods", || {
            for set in self.plane.list(APPS_API, "statefulsets")? {
                ensure!(
                    set["status"]["observedGeneration"] == set["metadata"]["generation"],
                    "a status is stale"
                );
            }
            let pods = self.plane.list("api/v1", "pods")?;
            let uid = |name| {
                let pod = pods.iter().find(|pod| pod["metadata"]["name"] == format!("{RELEASE}-{name}"));
                Ok((name, pod.with_context(|| format!("no pod {name}"))?["metadata"]["uid"].clone()))
            };
            SERVERS.into_iter().map(uid).collect::<anyhow::Result<BTreeMap<_, _>>>()
        })?;
        let before = std::mem::replace(&mut self.uids, uids);
        Ok(SERVERS.into_iter().filter(|name| before.get(name) != self.uids.get(name)).collect())
    }

    /// Writes a running pod's status, with a time long enough ago for `minReadySeconds`.
    fn set_ready(&self, pod: &str, is_ready: bool) -> anyhow::Result<()> {
        let status = if is_ready { "True" } else { "False" };
        let condition =
            json!({"type": "Ready", "status": status, "lastTransitionTime": "2020-01-01T00:00:00Z"});
        let patch = json!({"status": {"phase": "Running", "conditions": [condition]}});
        self.plane.send("PATCH", &path("api/v1", &format!("pods/{RELEASE}-{pod}/status")), &patch).map(drop)
    }

    /// Upgrades the release, which by itself must replace no pod.
    fn upgrade(&mut self, values: &str) -> anyhow::Result<()> {
        self.plane.helm("upgrade", &[CHART, "--reuse-values", "--set", values])?;
        let replaced = self.replaced_pods()?;
        ensure!(replaced.is_empty(), "Kubernetes replaced {replaced:?} without regard to the other pods");
        Ok(())
    }

    fn expect_replaced(&mut self, env: EnvVars<'_>, pod: &str) -> anyhow::Result<()> {
        let replaced = eventually(&format!("{pod} is replaced"), || {
            self.run_pass(env)?;
            Some(self.replaced_pods()?).filter(|pods| !pods.is_empty()).context("see rollout.log")
        })?;
        ensure!(replaced == [pod], "expected {pod} to be replaced, not {replaced:?}");
        Ok(())
    }

    fn expect_no_change(&mut self, env: EnvVars<'_>, reason: &str) -> anyhow::Result<()> {
        (0..IDLE_PASSES).try_for_each(|_| self.run_pass(env).map(drop))?;
        let replaced = self.replaced_pods()?;
        ensure!(replaced.is_empty(), "{replaced:?} was replaced although {reason}");
        Ok(())
    }

    fn expect_complete(&mut self) -> anyhow::Result<()> {
        eventually("the rollout is complete", || {
            self.run_pass(&[])?.then_some(()).context("see rollout.log")
        })?;
        self.expect_no_change(&[], "none is outdated")
    }
}
