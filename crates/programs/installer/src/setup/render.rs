//! Renders the text files of a cluster directory: process configs, context files and the list for the scripts.

use std::net::IpAddr;
use std::ops::Range;
use std::path::Path;

use serde_json::{Value, json};

use super::hosts::SEPARATE_JOBMASTERS;
use super::state::{Kind, Process, State, User, UserRole};

const CONFIG_HEAD: &str = "\
# Written by `metactl cluster init`, and yours to edit. `metastored conf ROLE` describes every key.
# start-cluster.sh uses only the security.* keys and the tls.* keys that name no file; it takes the rest from conf/.
";

/// The name of the file with the keys for secrets, in the cluster directory and beside each dispatcher's certificate.
pub(crate) const KEY_FILE: &str = "secrets.key";
/// The file of the cluster directory with the keys that were removed. Older backups need them.
pub const REMOVED_KEY_FILE: &str = "secrets.key.removed";

/// These are below the ports that Linux gives to outgoing connections.
const FLINK_PORTS: Range<u16> = 20_000..32_000;
const PORTS_PER_NODE: u16 = 1000;

/// The IP address of `host`, unless it is a name.
pub(crate) fn ip_of(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// The complete config of a process.
pub(crate) fn config(state: &State, process: &Process) -> String {
    // A name may resolve to another address on its own host, such as 127.0.1.1.
    let interface = if ip_of(&process.host).is_some() { process.host.as_str() } else { "0.0.0.0" };
    let (secrets, data) = (state.secrets_dir.join(&process.name), state.data_dir.join(&process.name));
    let path = |path: &Path| json!(path.to_string_lossy());
    let mut keys = vec![("node.name".to_owned(), json!(process.name))];
    let mut set = |key: &str, value: Value| keys.push((key.to_owned(), value));
    let port_names = match process.kind {
        Kind::Replica => ["client", "peer"],
        Kind::Dispatcher => ["rest", "node"],
        Kind::Jobmaster => ["node", ""],
    };
    for (name, port) in port_names.into_iter().zip(std::iter::once(process.port).chain(process.second_port)) {
        set(&format!("listen.{name}"), json!(format!("{interface}:{port}")));
        set(&format!("advertise.{name}"), json!(format!("{}:{port}", process.host)));
    }
    let (key, replicas) = replica_list(state, process.kind);
    set(key, replicas);
    if process.kind == Kind::Replica {
        set("data-dir", path(&data));
        set("auto-compaction.periodic", json!("1h"));
    } else {
        set("work-dir", path(&data.join("work")));
        set("job.sandbox.hidden-paths", json!([path(&state.secrets_dir), path(&state.data_dir)]));
    }
    if process.runs_jobs() && state.of_kind(Kind::Replica).any(|replica| replica.host == process.host) {
        // The default, and the 500 MiB that an empty replica needs.
        set("node.reserve.memory", json!("768MiB"));
    }
    if let Some(range) = flink_ports(state, process) {
        set("engine.flink.listen-range", json!(range));
    }
    if process.kind == Kind::Dispatcher {
        set("web.tmpdir", path(&data.join("upload")));
        set("secrets.key-file", path(&secrets.join(KEY_FILE)));
        set(SEPARATE_JOBMASTERS, json!(process.second_port.is_none()));
    }
    for (key, file) in [("cert", "tls.crt"), ("key", "tls.key"), ("ca", "ca.crt"), ("crl", "crl.pem")] {
        set(&format!("tls.{key}-file"), path(&secrets.join(file)));
    }
    set("security.enable", json!(true));
    set("security.node-identity", json!(true));
    // JSON's strings, booleans and arrays are valid TOML.
    let lines: Vec<_> = keys.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
    format!("{CONFIG_HEAD}{}", lines.concat())
}

/// The key with which a process of this kind finds the replicas, and its value.
pub(crate) fn replica_list(state: &State, kind: Kind) -> (&'static str, Value) {
    let replicas = state.of_kind(Kind::Replica);
    if kind != Kind::Replica {
        return ("store.endpoints", replicas.map(Process::address).collect());
    }
    let member = |replica: &Process| Some(format!("{}={}", replica.name, replica.second_address()?));
    ("cluster.initial", replicas.filter_map(member).collect())
}

/// Gives each node of a host its own range. No firewall needs one on loopback, where several clusters may share it.
fn flink_ports(state: &State, node: &Process) -> Option<String> {
    if !state.limits_flink_ports || ip_of(&node.host).is_some_and(|address| address.is_loopback()) {
        return None;
    }
    let mut on_host = state.processes.iter().filter(|other| other.runs_jobs() && other.host == node.host);
    let first = FLINK_PORTS.step_by(PORTS_PER_NODE.into()).nth(on_host.position(|other| other == node)?)?;
    Some(format!("{first}-{}", first + PORTS_PER_NODE - 1))
}

/// The path and the content of a user's context file, or of a Flink cluster's settings.
pub(crate) fn user_file(state: &State, User { name, role }: &User) -> (String, String) {
    match role {
        UserRole::Flink => (format!("users/{name}/flink.yaml"), flink_config(state, name)),
        role => (format!("users/{name}/context.toml"), context(state, *role)),
    }
}

/// The context file of a user. Its paths are relative, so the user's directory can be moved.
fn context(state: &State, role: UserRole) -> String {
    let line = |key: &str, kind, is_allowed: bool| {
        let urls: Vec<_> =
            state.of_kind(kind).map(|process| format!("https://{}", process.address())).collect();
        if is_allowed && !urls.is_empty() { format!("{key} = {}\n", json!(urls)) } else { String::new() }
    };
    let endpoints = line("endpoints", Kind::Replica, matches!(role, UserRole::Admin | UserRole::StoreUser));
    // An administrator's metactl finds the current dispatchers in the store.
    let dispatchers =
        line("dispatchers", Kind::Dispatcher, matches!(role, UserRole::Viewer | UserRole::Submitter));
    format!("{endpoints}{dispatchers}ca-file = \"ca.crt\"\ncert-file = \"tls.crt\"\nkey-file = \"tls.key\"\n")
}

/// The lines for the `config.yaml` of a Flink cluster, whose hosts keep its files beside those of the processes.
fn flink_config(state: &State, cluster: &str) -> String {
    let endpoints: Vec<_> = state.of_kind(Kind::Replica).map(Process::address).collect();
    let files = [("ca", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")].map(|(key, file)| {
        let path = state.secrets_dir.join(cluster).join(file);
        format!("high-availability.metastore.tls.{key}-file: {}\n", json!(path.to_string_lossy()))
    });
    // JSON's strings are valid YAML.
    format!(
        "high-availability.cluster-id: {}\nhigh-availability.metastore.endpoints: {}\n{}",
        json!(cluster),
        json!(endpoints.join(",")),
        files.concat()
    )
}

/// The file `PROCESSES`, which the start scripts read.
pub(crate) fn inventory(state: &State) -> String {
    let line = |process: &Process| {
        let second = process.second_port.map_or("-".to_owned(), |port| port.to_string());
        format!("{} {} {} {} {second}\n", process.name, process.kind.name(), process.host, process.port)
    };
    let lines: String = state.processes.iter().map(line).collect();
    format!("# Generated by metactl; do not edit. NAME ROLE HOST PORT SECOND-PORT\n{lines}")
}
