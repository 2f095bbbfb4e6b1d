//! Renders the Helm chart, and parses Kubernetes manifests.

use std::process::Command;

use anyhow::Context as _;
use serde_json::Value;
use yaml_rust2::{Yaml, YamlLoader};

use crate::tools;

pub(crate) const CHART: &str = "deploy/helm/metastore";
pub(crate) const RELEASE: &str = "metastore"; // The Helm release's name.
pub(crate) const NAMESPACE: &str = "jobs";

/// Values that enable every optional object.
pub(crate) const ALL_OPTIONS: &str = "replica.count=5,backup.enabled=true,monitoring.podMonitor=true,monitoring.rules=true,\
    networkPolicy.metricsFrom[0].namespaceSelector.matchLabels.team=monitoring,\
    networkPolicy.jobEgress[0].to[0].ipBlock.cidr=192.0.2.0/24,image.pullSecrets[0]=registry,\
    replica.storage.className=ssd,replica.nodeSelector.disk=ssd,node.tolerations[0].operator=Exists,\
    node.extraEnv[0].name=TZ,node.extraEnv[0].value=UTC,node.extraVolumes[0].name=shared,\
    node.extraVolumes[0].persistentVolumeClaim.claimName=shared,node.extraVolumeMounts[0].name=shared,\
    node.extraVolumeMounts[0].mountPath=/mnt/shared,dispatcher.service.type=NodePort,bindAddress=[::]";

/// Values for encrypted backups in S3. The age recipient is the public key of `crates/programs/backup/testdata/backup-v2.key`.
pub(crate) const S3: &str = "backup.enabled=true,backup.url=s3://backups/site/,backup.credentialsSecret=aws,\
    backup.serviceAccountName=backup,backup.extraEnv[0].name=AWS_REGION,backup.extraEnv[0].value=us-east-1,\
    backup.recipients[0]=age1nlp2cqu3lku3hnuqg8ntxaef482lz07qum033wyezr5j9dfxc90qxz5nt0,\
    restore.identitySecret=age-key";

/// Returns a helm command with an empty kubeconfig. `values` has the syntax of `--set`.
pub(crate) fn helm(args: &[&str], values: &str) -> Command {
    let mut command = tools::program("helm", args);
    command.args(["--set", values]).env("KUBECONFIG", "/dev/null");
    command
}

pub(crate) fn render(values: &str) -> anyhow::Result<Vec<Value>> {
    parse(&tools::output(&mut helm(&["template", RELEASE, CHART, "--namespace", NAMESPACE], values))?)
}

/// Parses a stream of YAML documents. A duplicate key is an error.
pub(crate) fn parse(yaml: &str) -> anyhow::Result<Vec<Value>> {
    Ok(YamlLoader::load_from_str(yaml)?.iter().map(to_json).filter(Value::is_object).collect())
}

fn to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::String(text) | Yaml::Real(text) => text.as_str().into(),
        Yaml::Integer(number) => (*number).into(),
        Yaml::Boolean(flag) => (*flag).into(),
        Yaml::Array(items) => items.iter().map(to_json).collect(),
        Yaml::Hash(fields) => {
            fields.iter().map(|(key, value)| (key.as_str().unwrap_or_default(), to_json(value))).collect()
        }
        Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => Value::Null,
    }
}

pub(crate) fn find<'a>(objects: &'a [Value], kind: &str, name: &Value) -> anyhow::Result<&'a Value> {
    let found = objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == *name);
    found.with_context(|| format!("there is no {kind} named {name}"))
}
