//! Runs a Kubernetes control plane for the checks of the Helm chart: kube-apiserver with RBAC, and a few controllers.
//!
//! There is no scheduler and no kubelet: a pod stays pending until a check writes its status, and a deletion is immediate.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::containers::{Network, Process, SUBNET};
use super::manifests::{NAMESPACE, RELEASE};
use super::{eventually, items, scratch};
use crate::tools;

/// The server's port, in a network namespace of its own.
pub(crate) const PORT: &str = "6443";
/// A token file (`token,user,uid,group`). Helm runs as `installer`, who administers only the Helm release's namespace.
const USERS: &str = "root,root,root,system:masters\ninstaller,installer,installer\n";
const CONTROLLERS: &str = "statefulset,job,disruption,serviceaccount,clusterrole-aggregation";

/// A control plane with the release's namespace. Dropping it stops its processes.
pub(crate) struct ControlPlane {
    processes: Vec<Process>,
    network: Network,
    pub dir: PathBuf, // Holds the logs, and the server's certificate as `ca.crt`.
}

impl ControlPlane {
    /// Starts only the API server, with Metastore in place of etcd. Its files are in the scratch directory `name`.
    pub(crate) fn without_controllers(binaries: &Path, name: &str) -> anyhow::Result<Self> {
        let dir = scratch(name)?;
        let mut plane = Self { processes: Vec::new(), network: Network::new(&dir, Path::new("/"))?, dir };
        plane.write_credentials()?;
        plane.spawn("store", &[&binaries.join("metastored").to_string_lossy(), "etcd"])?;
        let api_server = format!(
            "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={SUBNET}.1 --cert-dir=. \
             --token-auth-file=users.csv --authorization-mode=RBAC --service-cluster-ip-range=10.78.0.0/24 \
             --service-account-issuer=check --service-account-key-file=key --service-account-signing-key-file=key"
        );
        plane.spawn("kube-apiserver", &api_server.split(' ').collect::<Vec<_>>())?;
        eventually("kube-apiserver is ready", || {
            fs::copy(plane.dir.join("apiserver.crt"), plane.dir.join("ca.crt"))?;
            tools::output(&mut plane.curl("/readyz"))
        })?;
        plane.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": NAMESPACE}}))?;
        Ok(plane)
    }

    /// Starts the server and the controllers, and waits until Helm's user may install a release.
    pub(crate) fn start(binaries: &Path) -> anyhow::Result<Self> {
        let mut plane = Self::without_controllers(binaries, "chart-control-plane")?;
        let manager = format!(
            "kube-controller-manager --kubeconfig=root --leader-elect=false --secure-port=0 --controllers={CONTROLLERS}"
        );
        plane.spawn("kube-controller-manager", &manager.split(' ').collect::<Vec<_>>())?;
        let binding = json!({
            "metadata": {"name": "installer"},
            "roleRef": {"kind": "ClusterRole", "name": "admin"},
            "subjects": [{"kind": "User", "name": "installer"}],
        });
        plane.send("POST", &path("apis/rbac.authorization.k8s.io/v1", "rolebindings"), &binding)?;
        eventually("the controllers run", || {
            plane.get(&path("api/v1", "serviceaccounts/default"))?;
            let admin = plane.get("/apis/rbac.authorization.k8s.io/v1/clusterroles/admin")?;
            anyhow::ensure!(
                admin["rules"].to_string().contains("pods/eviction"),
                "the role admin is incomplete"
            );
            Ok(())
        })?;
        Ok(plane)
    }

    fn write_credentials(&self) -> anyhow::Result<()> {
        tools::output(tools::program("openssl", &["genrsa", "-out", "key", "2048"]).current_dir(&self.dir))?;
        fs::write(self.dir.join("users.csv"), USERS)?;
        for user in ["root", "installer"] {
            let cluster =
                json!({"server": format!("https://{SUBNET}.1:{PORT}"), "certificate-authority": "ca.crt"});
            let config = json!({
                "current-context": "check",
                "clusters": [{"name": "check", "cluster": cluster}],
                "users": [{"name": user, "user": {"token": user}}],
                "contexts": [{"name": "check", "context": {"cluster": "check", "user": user, "namespace": NAMESPACE}}],
            });
            fs::write(self.dir.join(user), config.to_string())?; // A kubeconfig is named after its user.
        }
        Ok(())
    }

    fn spawn(&mut self, name: &str, args: &[&str]) -> anyhow::Result<()> {
        let log = self.dir.join(format!("{name}.log"));
        self.processes.push(Process::start(self.command(args).current_dir(&self.dir), &log)?);
        Ok(())
    }

    /// Returns a command that runs in the server's network namespace.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = self.network.hub.command(args);
        command.env("NO_PROXY", "*").env("no_proxy", "*");
        command
    }

    /// Returns a command of kubectl or Helm that acts as `user`.
    pub(crate) fn client(&self, user: &str, args: &[&str]) -> Command {
        let mut command = self.command(args);
        command.env("KUBECONFIG", self.dir.join(user)).env("KUBECACHEDIR", self.dir.join("cache"));
        command
    }

    /// Runs `helm VERB RELEASE ARGS` as the namespace's administrator.
    pub(crate) fn helm(&self, verb: &str, args: &[&str]) -> anyhow::Result<String> {
        tools::output(self.client("installer", &["helm", verb, RELEASE]).args(args))
    }

    fn curl(&self, path: &str) -> Command {
        let mut curl = self.command(&["curl", "-fsS", "-H", "Authorization: Bearer root", "--cacert"]);
        curl.arg(self.dir.join("ca.crt")).arg(format!("https://{SUBNET}.1:{PORT}{path}"));
        curl
    }

    pub(crate) fn get(&self, path: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&tools::output(&mut self.curl(path))?)?)
    }

    /// Sends an object, or with `PATCH` a merge patch, and returns the response.
    pub(crate) fn send(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
        let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let flags =
            ["-X", method, "-H", &format!("Content-Type: application/{kind}"), "-d", &body.to_string()];
        Ok(serde_json::from_str(&tools::output(self.curl(path).args(flags))?)?)
    }

    pub(crate) fn list(&self, api: &str, resource: &str) -> anyhow::Result<Vec<Value>> {
        Ok(items(&self.get(&path(api, resource))?["items"]).cloned().collect())
    }
}

/// Returns the path of a resource in the release's namespace.
pub(crate) fn path(api: &str, resource: &str) -> String {
    format!("/{api}/namespaces/{NAMESPACE}/{resource}")
}
