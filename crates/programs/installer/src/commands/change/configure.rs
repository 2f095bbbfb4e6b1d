//! Writes the config of a new process, with the settings that the cluster's processes of its role have.

use std::path::Path;

use ctl_client::exit::Failure;
use serde_json::json;

use super::hosts::Hosts;
use crate::{
    installation::{config, inventory::KEY_FILE, same_host},
    setup::{Process, members},
};

/// The keys that identify a process, or that depend on the members. They are never copied from another process.
const OWN_KEYS: [&str; 12] = [
    "node.name",
    "listen.client",
    "listen.peer",
    "listen.rest",
    "listen.node",
    "advertise.client",
    "advertise.peer",
    "advertise.rest",
    "advertise.node",
    "cluster.initial",
    "cluster.discovery-srv",
    "store.endpoints",
];

type Keys = Vec<(String, String)>;

impl Hosts<'_> {
    pub(crate) fn configure(&self, process: &Process) -> Result<(), Failure> {
        let (site, name) = (self.site, &process.name);
        let known: Vec<_> = self
            .intent
            .wanted()
            .chain(self.intent.remove.iter().filter(|_| !self.intent.is_in_place()))
            .cloned()
            .collect();
        let generated = members::generated_config(site.directory.as_deref(), &known, process)?;
        let pairs =
            generated.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(" = "));
        let mut keys: Keys = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let has_key_file = site.directory.as_ref().is_some_and(|it| it.join(KEY_FILE).exists());
        keys.retain(|(key, _)| match key.as_str() {
            "secrets.key-file" => has_key_file,
            _ => site.directory.is_some() || !key.starts_with("tls."),
        });
        let (model, model_keys) = self.model(process)?;
        // The start scripts take all but the security settings from conf/.
        let keys =
            merge(keys, process, &model_keys, model, site.systemd.is_some() && model.kind == process.kind);
        let lines: String = keys.iter().flat_map(|(key, value)| [key, " = ", value, "\n"]).collect();
        let text = format!("# Written by `metactl cluster`, with the settings of {}.\n{lines}", model.name);
        let text = with_endpoints(&text, &self.intent.endpoints()).unwrap_or(text);
        if let Some(directory) = &site.directory {
            members::edit_config(directory, name, |_| Some(text.clone()))?;
        }
        if site.systemd.is_none() {
            return Ok(());
        }
        for path in flink_homes(self.printed_config(model)).iter().filter(|_| model.kind == process.kind) {
            site.copy_flink(process, path, &model.host)?;
        }
        site.configure_unit(process, &text)?;
        site.check_config(process, false)
    }

    /// An existing process, of the same role if possible, and the keys that its config file sets.
    fn model(&self, process: &Process) -> Result<(&Process, Keys), Failure> {
        let model = self.models(process.kind).next();
        let model = model
            .ok_or_else(|| Failure::failed("no host is reachable from which the settings can be copied"))?;
        let keys = |printed: &str, file: &Path| {
            config::set_in(printed, file).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
        };
        match self.site.directory.as_ref().filter(|_| self.site.systemd.is_none()) {
            Some(directory) => {
                let file = directory.join("processes").join(&model.name).join("config.toml");
                Ok((model, keys(&config::print(&self.site.home.path, model.kind, &file)?, &file)))
            }
            None => Ok((model, keys(self.printed_config(model), self.site.config(model.kind).as_ref()))),
        }
    }
}

/// The installations of Flink that a printed config names.
fn flink_homes(printed: &str) -> Vec<String> {
    let mut homes: Vec<String> =
        serde_json::from_str(config::value(printed, "engine.flink.other-homes")).unwrap_or_default();
    homes.push(config::value(printed, "engine.flink.home").to_owned());
    homes
        .into_iter()
        .map(|path| path.trim_end_matches('/').to_owned())
        .filter(|path| path.starts_with('/'))
        .collect()
}

/// Replaces the generated keys with the model's: all but the process's own, or only those for security.
fn merge(mut keys: Keys, process: &Process, model_keys: &Keys, model: &Process, copies_all: bool) -> Keys {
    let is_copied =
        |key: &str| if copies_all { !OWN_KEYS.contains(&key) } else { config::is_security_key(key) };
    // The generated reserve allows for a replica on the new host, which the model's host may not have.
    let is_kept =
        |key: &str| key == "node.reserve.memory" && model_keys.iter().all(|(other, _)| other != key);
    keys.retain(|(key, _)| !is_copied(key) || is_kept(key));
    // A replica that started with this key would leave the cluster.
    for (key, value) in model_keys.iter().filter(|(key, _)| is_copied(key) && key != "force-new-cluster") {
        let mut value =
            value.replace(&format!("\"{}:", same_host(&model.host)), &format!("\"{}:", process.host));
        for end in ['/', '"', '.'] {
            value = value.replace(&format!("/{}{end}", model.name), &format!("/{}{end}", process.name));
        }
        keys.push((key.clone(), value));
    }
    keys
}

pub(crate) fn with_endpoints(config: &str, endpoints: &[String]) -> Option<String> {
    with_list(config, "store.endpoints", endpoints)
}

/// Replaces the line that sets a list of addresses. Returns `None` unless there is one that holds the whole value.
pub(crate) fn with_list(config: &str, name: &str, items: &[String]) -> Option<String> {
    let (section, short) = name.split_once('.')?;
    let header = format!("[{section}]");
    let (mut lines, mut table): (Vec<_>, &str) = (config.lines().map(str::to_owned).collect(), "");
    for (number, line) in config.lines().enumerate() {
        let setting = line.split('#').next().unwrap_or_default().trim();
        table = if setting.starts_with('[') && !setting.contains('"') { setting } else { table };
        let Some((key, value)) = setting.split_once('=') else { continue };
        let is_whole = !value.trim().starts_with('[') || value.ends_with(']');
        if [("", name), (&header, short)].contains(&(table, key.trim())) && is_whole {
            // The scheme overrides tls.mode, so it stays.
            let scheme =
                ["https://", "http://"].into_iter().find(|scheme| value.contains(scheme)).unwrap_or_default();
            let with_scheme = |item: &String| match item.split_once('=') {
                Some((name, address)) => format!("{name}={scheme}{address}"),
                None => format!("{scheme}{item}"),
            };
            let urls: Vec<_> = items.iter().map(with_scheme).collect();
            lines[number] = format!("{} = {}", key.trim(), json!(urls));
            return Some(lines.join("\n") + "\n");
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{installation::lists::at_place, setup::Kind};

    #[test]
    fn a_new_process_gets_the_settings_of_its_model_under_its_own_name() {
        let keys = |text: &str| -> Keys {
            text.split(' ')
                .filter_map(|it| it.split_once('='))
                .map(|(key, value)| (key.into(), value.into()))
                .collect()
        };
        let [old, new] = [("r1", "a"), ("r4", "d")]
            .map(|(name, host)| at_place(name.into(), Kind::Replica, host, 2379, 0));
        let generated = keys(r#"node.name="r4" data-dir="/default" security.node-identity=true"#);
        let model = keys(
            r#"node.name="r1" data-dir="/r10/r1" listen.metrics="a:1" force-new-cluster=true security.enable=true"#,
        );
        assert_eq!(
            merge(generated.clone(), &new, &model, &old, true),
            keys(r#"node.name="r4" data-dir="/r10/r4" listen.metrics="d:1" security.enable=true"#)
        );
        assert_eq!(
            merge(generated, &new, &model, &old, false),
            keys(r#"node.name="r4" data-dir="/default" security.enable=true"#)
        );
    }

    #[test]
    fn endpoints_are_replaced_only_where_one_line_holds_them() {
        let edit = |config| with_endpoints(config, &["d:1".to_owned()]);
        assert_eq!(
            edit("a = 1 # x\nstore.endpoints = [\"a:1\"]\n").unwrap(),
            "a = 1 # x\nstore.endpoints = [\"d:1\"]\n"
        );
        assert_eq!(
            edit("[store]\nendpoints='https://a:1'").unwrap(),
            "[store]\nendpoints = [\"https://d:1\"]\n"
        );
        for config in ["store.endpoints = [\n\"a:1\"]", "# store.endpoints = []", "[flink]\nendpoints = []"] {
            assert_eq!(edit(config), None, "{config}");
        }
    }
}
