//! Checks the objects that `helm template` renders from the Helm chart, without a cluster: the rejection of invalid
//! values, update strategies, backups to S3, pod users, network policies and the DNS names in certificates.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::conformance::deployment::manifests::{
    ALL_OPTIONS, CHART, NAMESPACE, RELEASE, S3, find, helm, render,
};
use crate::conformance::deployment::{certificates, items, scratch, text};
use crate::tools;

/// Runs `helm lint`. Checks that the error for each invalid value names its cause, and that the alert rules are rendered.
pub(crate) fn lint() -> anyhow::Result<()> {
    for values in ["", ALL_OPTIONS] {
        tools::output(&mut helm(&["lint", "--strict", CHART], values))?;
    }
    for (values, cause) in [
        ("replica.count=4", "count"), // An even number.
        ("replicas=3", "replicas"),   // An unknown key.
        ("fullnameOverride=1st", "starting with a letter"),
        ("monitoring.podMonitor=true", "networkPolicy.metricsFrom"),
        ("restore.enabled=true", "backup.existingClaim"),
        ("backup.url=s3://b,backup.existingClaim=c", "choose S3 or a volume"),
        ("backup.url=https://b", "url"),
        ("backup.recipients[0]=AGE-SECRET-KEY-1", "recipients"), // A private key instead of a public one.
    ] {
        let error = render(values).err().with_context(|| format!("the chart accepts {values}"))?.to_string();
        let message = error.split_once("Error:").unwrap_or_default().1;
        ensure!(message.contains(cause), "the error for {values} does not name {cause}: {error}");
    }
    let objects = render(ALL_OPTIONS)?;
    let rules = find(&objects, "PrometheusRule", &RELEASE.into())?;
    ensure!(items(&rules["spec"]["groups"]).count() > 0, "the PrometheusRule has no rules");
    Ok(())
}

pub(crate) fn check(binaries: &Path) -> anyhow::Result<()> {
    // `jobEgress` restricts the jobs' outgoing traffic. `admits_openshift_dns` checks that DNS is still allowed.
    let objects = render("networkPolicy.jobEgress[0].to[0].ipBlock.cidr=192.0.2.0/24")?;
    let results = [
        only_the_rollout_pod_restarts_servers(&objects),
        rejects_rollback_to_restore(),
        backs_up_to_s3(),
        requires_user_namespaces(),
        notes_mention_landlock(),
        lets_the_platform_choose_user_ids(),
        admits_openshift_dns(&objects),
        certificates_have_all_dns_names(&objects),
        secrets_script_issues_all_dns_names(binaries),
    ];
    let failures: Vec<_> =
        results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn rendered<'a>(objects: &'a [Value], kind: &str, suffix: &str) -> anyhow::Result<&'a Value> {
    find(objects, kind, &format!("{RELEASE}-{suffix}").into())
}

/// The chart's *rollout pod* replaces outdated pods. Its role must name each resource, and must not allow `patch`.
fn only_the_rollout_pod_restarts_servers(objects: &[Value]) -> anyhow::Result<()> {
    for role in ["replica", "dispatcher"] {
        let strategy = &rendered(objects, "StatefulSet", role)?["spec"]["updateStrategy"];
        ensure!(strategy["type"] == "OnDelete", "Kubernetes would restart a {role} while another is down");
    }
    for rule in items(&rendered(objects, "Role", "rollout")?["rules"]) {
        let is_narrow =
            items(&rule["resourceNames"]).count() > 0 && items(&rule["verbs"]).all(|verb| verb != "patch");
        ensure!(is_narrow, "the rollout pod may do too much: {rule}");
    }
    Ok(())
}

/// A Helm revision that restores a backup has no servers, so its pre-rollback hook must fail. Runs the hook's command.
fn rejects_rollback_to_restore() -> anyhow::Result<()> {
    let objects = render("backup.enabled=true,restore.enabled=true")?;
    let hook = objects.iter().find(|obj| obj["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback");
    let hook = hook.context("a rollback to a restore's revision would delete the StatefulSets")?;
    let container = &hook["spec"]["template"]["spec"]["containers"][0];
    let argv: Vec<_> = items(&container["command"]).chain(items(&container["args"])).map(text).collect();
    let (program, args) = argv.split_first().context("the hook has no command")?;
    let output = tools::program(program, args).output()?;
    ensure!(
        !output.status.success() && output.stderr.starts_with(b"rollback rejected"),
        "the hook does not reject the rollback: {output:?}"
    );
    Ok(())
}

fn backs_up_to_s3() -> anyhow::Result<()> {
    for (kind, role) in [("Deployment", "backup"), ("Job", "restore")] {
        let objects = render(&format!("{S3},restore.enabled={}", role == "restore"))?;
        ensure!(
            rendered(&objects, "PersistentVolumeClaim", "backup").is_err(),
            "the chart creates a backup volume although backups go to S3"
        );
        let pod = &rendered(&objects, kind, role)?["spec"]["template"]["spec"];
        let container = &pod["containers"][0];
        let is_configured = container["args"][0] == "s3://backups/site"
            && container["envFrom"][0]["secretRef"]["name"] == "aws"
            && items(&container["env"]).any(|var| var["name"] == "AWS_REGION")
            && pod["serviceAccountName"] == "backup";
        ensure!(is_configured, "the {role} pod lacks a setting for S3: {pod}");
        ensure!(
            pod.to_string().contains("age-key") == (role == "restore"),
            "only the restore pod may get the age identity, which decrypts backups"
        );
    }
    Ok(())
}

fn requires_user_namespaces() -> anyhow::Result<()> {
    let render_for = |version: &str, values: &str| {
        let values = format!("node.sandbox=namespaces{values}");
        tools::output(&mut helm(&["template", RELEASE, CHART, "--kube-version", version], &values))
    };
    ensure!(
        render_for("v1.32.9-eks-1", "")
            .is_err_and(|error| error.to_string().contains("UserNamespacesSupport")),
        "the chart accepts node.sandbox=namespaces on Kubernetes 1.32, which drops hostUsers and procMount"
    );
    render_for("v1.32.9-eks-1", ",node.hasUserNamespaceGates=true")?;
    render_for("v1.33.0-gke.1", "").map(drop)
}

fn notes_mention_landlock() -> anyhow::Result<()> {
    let notes = fs::read_to_string(tools::root().join(CHART).join("templates/NOTES.txt"))?;
    ensure!(notes.contains("Landlock"), "the installation's notes do not say that nodes need Landlock");
    Ok(())
}

fn lets_the_platform_choose_user_ids() -> anyhow::Result<()> {
    for is_restore in [false, true] {
        let objects = render(&format!("podUser=platform,backup.enabled=true,restore.enabled={is_restore}"))?;
        for object in objects.iter().filter(|object| object["spec"]["template"].is_object()) {
            let (name, pod) = (&object["metadata"]["name"], &object["spec"]["template"]["spec"]);
            ensure!(pod["securityContext"]["runAsNonRoot"] == true, "{name} could run as root");
            for field in ["runAsUser", "runAsGroup", "fsGroup"] {
                ensure!(!pod.to_string().contains(&format!("\"{field}\"")), "{name} sets {field}");
            }
        }
    }
    let as_root = render("podUser=platform,node.sandbox=user");
    ensure!(as_root.is_err_and(|err| err.to_string().contains("as root")), "sandbox=user must need root");
    Ok(())
}

fn admits_openshift_dns(objects: &[Value]) -> anyhow::Result<()> {
    let rules = items(&rendered(objects, "NetworkPolicy", "node")?["spec"]["egress"]);
    let mut ports = rules.flat_map(|rule| items(&rule["ports"]));
    ensure!(
        ports.any(|port| *port == json!({"port": 5353, "protocol": "UDP"})),
        "jobEgress blocks OpenShift's DNS, which uses port 5353"
    );
    Ok(())
}

/// Returns `name` with each DNS suffix under which a pod can resolve it.
fn dns_names_of(name: &str) -> [String; 4] {
    let qualified = format!("{name}.{NAMESPACE}");
    [name.to_owned(), format!("{qualified}.svc"), format!("{qualified}.svc.cluster.local"), qualified]
}

fn certificates_have_all_dns_names(objects: &[Value]) -> anyhow::Result<()> {
    let replica = format!("{RELEASE}-replica-1.{RELEASE}-replica");
    for (certificate, name) in [("dispatcher", RELEASE), ("replica-1", &replica)] {
        let names = &rendered(objects, "Certificate", certificate)?["spec"]["dnsNames"];
        for name in dns_names_of(name) {
            ensure!(items(names).any(|dns| *dns == name), "the certificate of {certificate} lacks {name}");
        }
    }
    Ok(())
}

fn secrets_script_issues_all_dns_names(binaries: &Path) -> anyhow::Result<()> {
    let dir = scratch("chart-names")?;
    certificates::write_secrets(&certificates::run_secrets_script(binaries, &dir.join("secure"), 3)?, &dir)?;
    let file = dir.join(format!("{RELEASE}-dispatcher-tls/{RELEASE}-dispatcher-0.crt"));
    let mut openssl = tools::program("openssl", &["x509", "-noout", "-ext", "subjectAltName", "-in"]);
    let names = tools::output(openssl.arg(file))?;
    for name in dns_names_of(RELEASE) {
        let has_name = names.split([',', ' ', '\n']).any(|entry| entry.strip_prefix("DNS:") == Some(&name));
        ensure!(has_name, "the dispatcher's certificate from secrets.sh lacks {name}");
    }
    Ok(())
}
