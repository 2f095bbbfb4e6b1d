//! Runs the pods of the rendered Helm chart without Kubernetes, as a kubelet would: with their commands, environment
//! variables, volumes, users and probes. Each pod is one container, with an address in `SUBNET`.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};

use super::containers::{Container, Mount, Network, SUBNET, Spec};
use super::manifests::{NAMESPACE, RELEASE, find, render};
use super::{HELLO_JAR, certificates, eventually, items, scratch, text};
use crate::shipped::BINARIES;
use crate::tools;

struct Pod {
    spec: Value,
    dns_name: Option<String>, // Only the pods of a StatefulSet have one.
}

/// One Helm release (installation) of the chart. Pods are named without the release's prefix, as in `replica-0`.
pub(crate) struct Cluster {
    pub dir: PathBuf,
    binaries: PathBuf,
    objects: Vec<Value>, // The rendered Kubernetes objects.
    pods: BTreeMap<String, Pod>,
    pub running: BTreeMap<String, Container>,
    network: Network,
    /// The last byte of the address that was assigned most recently.
    last_host: u8,
}

impl Cluster {
    pub(crate) fn new(dir_name: &str, binaries: &Path) -> anyhow::Result<Self> {
        let dir = scratch(dir_name)?;
        let network = Network::new(&dir, Path::new("/"))?;
        let (objects, pods, running) = Default::default();
        Ok(Self { dir, binaries: binaries.to_owned(), objects, pods, running, network, last_host: 1 })
    }

    /// Renders the chart and issues its certificates. It starts and stops no pod.
    pub(crate) fn apply(&mut self, values: &str) -> anyhow::Result<()> {
        self.objects = render(values)?;
        certificates::issue(&self.objects, &self.dir.join("secrets"))?;
        self.pods.clear();
        for object in &self.objects {
            let name = text(&object["metadata"]["name"]).trim_start_matches(RELEASE).trim_start_matches('-');
            let spec = &object["spec"]["template"]["spec"];
            match text(&object["kind"]) {
                "StatefulSet" => self.pods.extend(pods_of(&self.objects, name, &object["spec"])?),
                "Deployment" | "Job" => {
                    self.pods.insert(name.to_owned(), Pod { spec: spec.clone(), dns_name: None });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Starts a pod at an address that no pod has had.
    pub(crate) fn start(&mut self, name: &str) -> anyhow::Result<()> {
        self.last_host += 1;
        self.start_at(name, self.last_host)
    }

    /// Starts a pod at the address whose last byte is `host`.
    pub(crate) fn start_at(&mut self, name: &str, host: u8) -> anyhow::Result<()> {
        let spec = self.container_spec(name).with_context(|| format!("preparing pod {name}"))?;
        self.running.insert(name.to_owned(), self.network.start(name, host, spec)?);
        Ok(())
    }

    /// Starts a container that is not part of the release, at the address that ends in `host`.
    pub(crate) fn start_other(&mut self, name: &str, host: u8, spec: Spec) -> anyhow::Result<Container> {
        self.network.start(name, host, spec)
    }

    /// Starts the stopped pods of all StatefulSets, and waits until all pods are ready. It publishes their DNS names only
    /// after every pod has passed its startup probe.
    pub(crate) fn start_servers(&mut self) -> anyhow::Result<()> {
        let stopped = self
            .pods
            .iter()
            .filter(|(name, pod)| pod.dns_name.is_some() && !self.running.contains_key(*name));
        for name in stopped.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.start(&name)?;
        }
        self.wait_for_probe("startupProbe")?;
        self.publish_names()?;
        self.wait_for_probe("readinessProbe")
    }

    /// Points the DNS name of each running pod to its current address.
    pub(crate) fn publish_names(&self) -> anyhow::Result<()> {
        let entry =
            |(name, pod): (&String, &Pod)| Some((pod.dns_name.clone()?, self.running.get(name)?.host));
        self.network.publish(self.pods.iter().filter_map(entry))
    }

    /// Removes a pod from `running` and returns its container, which still runs.
    pub(crate) fn take(&mut self, name: &str) -> anyhow::Result<Container> {
        self.running.remove(name).with_context(|| format!("pod {name} does not run"))
    }

    /// Deletes the running pods whose names start with `prefix`. Each must exit with code 0 on SIGTERM.
    pub(crate) fn delete(&mut self, prefix: &str) -> anyhow::Result<()> {
        let names: Vec<_> = self.running.keys().filter(|name| name.starts_with(prefix)).cloned().collect();
        names.iter().try_for_each(|name| self.running[name].signal("TERM"))?;
        names.iter().try_for_each(|name| self.take(name)?.wait())
    }

    /// Sends one of a pod's probes once. `kind` is the probe's field, such as `readinessProbe`.
    pub(crate) fn probe(&self, name: &str, kind: &str) -> anyhow::Result<String> {
        self.get(name, &self.pods[name].spec["containers"][0][kind]["httpGet"])
    }

    /// Sends a request that has the fields of a probe's `httpGet`.
    pub(crate) fn get(&self, name: &str, request: &Value) -> anyhow::Result<String> {
        let mut ports = items(&self.pods[name].spec["containers"][0]["ports"]);
        let port =
            ports.find(|port| port["name"] == request["port"]).context("a probe names no port of its pod")?;
        let (scheme, host) = (text(&request["scheme"]), self.running[name].host);
        self.network.get(&format!(
            "{scheme}://{SUBNET}.{host}:{}{}",
            port["containerPort"],
            text(&request["path"])
        ))
    }

    /// Waits until every running pod passes this probe. A pod that exits is an error: Kubernetes would restart it, but
    /// only after a backoff.
    pub(crate) fn wait_for_probe(&mut self, kind: &str) -> anyhow::Result<()> {
        for name in self.running.keys().cloned().collect::<Vec<_>>() {
            eventually(&format!("{name} passes its {kind}"), || {
                // `eventually` retries the outer error, a failed probe. The inner error, an exited pod, ends the wait.
                match self.running.values_mut().try_for_each(Container::check_running) {
                    Ok(()) => self.probe(&name, kind).map(|_| Ok(())),
                    exited => Ok(exited),
                }
            })??;
        }
        Ok(())
    }

    /// Returns `kubectl exec` of metactl in the first replica's pod.
    pub(crate) fn metactl(&self, args: &[&str]) -> Command {
        self.running["replica-0"].exec("metactl", args)
    }

    fn container_spec(&self, name: &str) -> anyhow::Result<Spec> {
        let pod = &self.pods.get(name).context("the chart has no such pod")?.spec;
        let (container, pod_security) = (&pod["containers"][0], &pod["securityContext"]);
        let security = &container["securityContext"];
        ensure!(
            security["readOnlyRootFilesystem"] == true && security["capabilities"]["drop"] == json!(["ALL"])
        );
        let id = |field: &str| {
            u32::try_from(pod_security[field].as_u64().with_context(|| format!("no {field}"))?)
                .context("an id")
        };
        let mut spec = Spec { uid: id("runAsUser")?, gid: id("runAsGroup")?, ..Spec::default() };
        spec.capabilities =
            items(&security["capabilities"]["add"]).map(|name| text(name).to_owned()).collect();
        spec.allows_user_namespaces = pod_security["seccompProfile"]["type"] == "Unconfined";
        for source in items(&container["envFrom"]) {
            let secret = json!({ "secret": { "secretName": source["secretRef"]["name"] } });
            for (name, value) in self.volume_files(&secret)? {
                spec.env.insert(name, String::from_utf8(value)?);
            }
        }
        for variable in items(&container["env"]) {
            let is_pod_name = variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name";
            let value =
                if is_pod_name { format!("{RELEASE}-{name}") } else { text(&variable["value"]).to_owned() };
            spec.env.insert(text(&variable["name"]).to_owned(), value);
        }
        let expand = |arg: &Value| {
            spec.env
                .iter()
                .fold(text(arg).to_owned(), |arg, (name, value)| arg.replace(&format!("$({name})"), value))
        };
        spec.command = items(&container["command"]).chain(items(&container["args"])).map(expand).collect();
        spec.mounts = self.image_files();
        // A new pod has new volumes, except for its claims (PersistentVolumeClaims).
        let volumes = self.dir.join("pods").join(name);
        if volumes.exists() {
            fs::remove_dir_all(&volumes)?;
        }
        for mount in items(&container["volumeMounts"]) {
            let volume = items(&pod["volumes"]).find(|volume| volume["name"] == mount["name"]);
            let volume = volume.with_context(|| format!("no volume {}", mount["name"]))?;
            let source = self.prepare_volume(volume, &volumes.join(text(&mount["name"])), id("fsGroup")?)?;
            let target = text(&mount["mountPath"]).to_owned();
            spec.mounts.push(Mount { source, target, is_writable: mount["readOnly"] != true });
        }
        Ok(spec)
    }

    /// The files that the Dockerfile adds. The rest of the image, with Java, is the host's root file system.
    fn image_files(&self) -> Vec<Mount> {
        let binaries = BINARIES.map(|name| (self.binaries.join(name), format!("/usr/local/bin/{name}")));
        let all =
            binaries.into_iter().chain([(tools::root().join("examples/hello.jar"), HELLO_JAR.to_owned())]);
        all.map(|(source, target)| Mount { source, target, is_writable: false }).collect()
    }

    /// Prepares a volume, in `dir` unless it is a claim, and returns its directory.
    fn prepare_volume(&self, volume: &Value, dir: &Path, group: u32) -> anyhow::Result<PathBuf> {
        let claim = volume["persistentVolumeClaim"]["claimName"].as_str();
        let dir = claim.map_or(dir.to_owned(), |claim| self.dir.join("claims").join(claim));
        fs::create_dir_all(&dir)?;
        set_group_and_mode(&dir, group, 0o2775)?;
        if claim.is_some() || volume["emptyDir"].is_object() {
            return Ok(dir);
        }
        // The kubelet publishes each file as `NAME -> ..data/NAME` and `..data -> ..1`, so that it can replace all at once.
        fs::create_dir(dir.join("..1"))?;
        set_group_and_mode(&dir.join("..1"), group, 0o2755)?;
        symlink("..1", dir.join("..data"))?;
        // The YAML parser reads an octal mode such as 0440 as the decimal 440, so parse its digits again as octal.
        let mode = ["secret", "projected"].iter().find_map(|kind| volume[kind]["defaultMode"].as_u64());
        let mode = u32::from_str_radix(&mode.unwrap_or(644).to_string(), 8)?;
        for (name, content) in self.volume_files(volume)? {
            fs::write(dir.join("..1").join(&name), content)?;
            set_group_and_mode(&dir.join("..1").join(&name), group, mode | 0o440)?; // As `fsGroup` does.
            symlink(Path::new("..data").join(&name), dir.join(&name))?;
        }
        Ok(dir)
    }

    fn volume_files(&self, volume: &Value) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
        let secret = |name: &Value| self.dir.join("secrets").join(text(name));
        let mut files = Vec::new();
        if let Some(map) = volume.get("configMap") {
            let data =
                find(&self.objects, "ConfigMap", &map["name"])?["data"].as_object().context("no data")?;
            files
                .extend(data.iter().map(|(name, content)| (name.clone(), text(content).as_bytes().to_vec())));
        } else if let Some(source) = volume.get("secret") {
            for file in fs::read_dir(secret(&source["secretName"]))
                .with_context(|| format!("no Secret for {source}"))?
            {
                let file = file?;
                files.push((file.file_name().to_string_lossy().into_owned(), fs::read(file.path())?));
            }
        } else if let Some(projected) = volume.get("projected") {
            for source in items(&projected["sources"]).map(|source| &source["secret"]) {
                for item in items(&source["items"]) {
                    let content = fs::read(secret(&source["name"]).join(text(&item["key"])))?;
                    files.push((text(&item["path"]).to_owned(), content));
                }
            }
        } else {
            bail!("unknown kind of volume: {volume}");
        }
        Ok(files)
    }
}

/// Returns the pods of a StatefulSet, each with its claims among its volumes.
fn pods_of(objects: &[Value], name: &str, set: &Value) -> anyhow::Result<Vec<(String, Pod)>> {
    let service = &find(objects, "Service", &set["serviceName"])?["spec"];
    ensure!(
        service["clusterIP"] == "None"
            && service["publishNotReadyAddresses"] == true
            && service["selector"] == set["template"]["metadata"]["labels"],
        "the pods of {name} would have no DNS name until they are ready"
    );
    ensure!(set["podManagementPolicy"] == "Parallel", "the pods of {name} would wait for each other");
    let pod = |ordinal: u64| {
        let full_name = format!("{RELEASE}-{name}-{ordinal}");
        let mut spec = set["template"]["spec"].clone();
        let claims = items(&set["volumeClaimTemplates"]).map(|claim| {
            let name = text(&claim["metadata"]["name"]);
            json!({"name": name, "persistentVolumeClaim": {"claimName": format!("{name}-{full_name}")}})
        });
        spec["volumes"] = items(&spec["volumes"]).cloned().chain(claims).collect();
        let dns_name = format!("{full_name}.{}.{NAMESPACE}.svc.cluster.local", text(&set["serviceName"]));
        (format!("{name}-{ordinal}"), Pod { spec, dns_name: Some(dns_name) })
    };
    Ok((0..set["replicas"].as_u64().unwrap_or(1)).map(pod).collect())
}

/// Applies `fsGroup`: changes the group and the mode, while root stays the owner.
fn set_group_and_mode(path: &Path, group: u32, mode: u32) -> anyhow::Result<()> {
    chown(path, None, Some(group))?;
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}
