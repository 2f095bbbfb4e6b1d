//! Drops or replaces the flags that apply only to a member's first start, once its data directory is initialized.
//!
//! Unit files and manifests keep these flags long after they have become stale, and etcd ignores them.

use replica::ReplicaOptions;

use super::settings::{Settings, Source};
use super::{mapping, urls};

const CLUSTER: &str = "--initial-cluster";
const PEER_URLS: &str = "--initial-advertise-peer-urls";

/// Removes the stale settings that could keep an initialized member from starting.
pub(crate) fn ignore_after_first_start(settings: &mut Settings) {
    keep_directory_of_ignored_key(settings);
    let data_dir = mapping::data_dir(settings);
    let options = ReplicaOptions { data_dir, ..ReplicaOptions::default() };
    let Some((token, name)) = options.stored_names() else { return };
    // The default directory depends on the name, which may be replaced below.
    if settings.text("--name") != name {
        settings.replace("--data-dir", options.data_dir.display().to_string());
    }
    for (flag, stored) in [("--initial-cluster-token", token), ("--name", name)] {
        if settings.text(flag) != stored {
            if settings.has(flag) {
                settings.notes.push(format!("ignoring {flag}: the data directory has {stored:?}"));
            }
            settings.replace(flag, stored);
        }
    }
    let mut ignored: Vec<_> = settings.names().filter(|flag| flag.starts_with("--discovery")).collect();
    if urls::advertised(settings, PEER_URLS).is_err() {
        ignored.push(PEER_URLS);
    }
    // Keep a usable list: its members can tell this one immediately if it was removed.
    if !is_usable_list(settings) {
        ignored.push(CLUSTER);
    }
    for flag in ignored {
        if settings.remove(flag) {
            settings.notes.push(format!("ignoring {flag}: the member is already initialized"));
        }
    }
}

/// Earlier releases ignored a config file's key if it had capitals or followed a UTF-8 byte order mark. If that key
/// selects the data directory, applying it now would start an empty member next to the existing data.
fn keep_directory_of_ignored_key(settings: &mut Settings) {
    let has_member =
        |data_dir| ReplicaOptions { data_dir, ..ReplicaOptions::default() }.stored_names().is_some();
    let flag = if settings.has("--data-dir") { "--data-dir" } else { "--name" };
    let Some(Source::File(file, line)) = settings.get(flag).map(|given| &given.source) else { return };
    let name = if flag == "--name" { "default" } else { settings.text("--name") };
    let earlier = format!("{name}.etcd");
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let written = text.lines().nth(line - 1).unwrap_or(flag);
    let was_ignored = written.starts_with('\u{FEFF}') || !written.contains(flag.trim_start_matches('-'));
    if was_ignored && has_member(earlier.clone().into()) && !has_member(mapping::data_dir(settings)) {
        settings
            .notes
            .push(format!("ignoring {flag}: this member's data is in {earlier}; move it to apply the key"));
        settings.replace("--data-dir", earlier);
    }
}

fn is_usable_list(settings: &Settings) -> bool {
    let Ok(members) = urls::initial_cluster(settings) else { return false };
    let advertised = urls::advertised(settings, PEER_URLS).unwrap_or_default();
    let own = members.iter().find(|(name, _)| name == settings.text("--name"));
    own.zip(advertised.first())
        .is_none_or(|((_, listed), advertised)| mapping::may_be_same(listed, advertised))
}
