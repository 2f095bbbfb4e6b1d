//! Reads and changes the processes of a cluster directory for the commands that change a running cluster.
//!
//! Each public change can be repeated, unlike `add-host` and `remove-host`.

use std::path::{Path, PathBuf};

use ctl_client::exit::Failure;
use tls_kit::{pki, secrets::KeyRing};

use super::directory::Directory;
use super::issuer::{Issuer, Validity, read_keys};
use super::location::Location;
use super::render;
use super::state::{Kind, Process, State, UserRole};

fn state(directory: &Path) -> Result<State, Failure> {
    Directory::open(&Location::at(directory)).map(|(_, state)| state)
}

/// Reads the processes of a cluster directory.
pub fn listed(directory: &Path) -> Result<Vec<Process>, Failure> {
    Ok(state(directory)?.processes)
}

/// The users of the REST API to whom a certificate was issued.
pub(crate) fn certified_users(directory: &Path) -> Result<Vec<String>, Failure> {
    Ok(state(directory)?
        .users
        .into_iter()
        .filter(|user| user.role != UserRole::Flink)
        .map(|user| user.name)
        .collect())
}

/// The names to which a certificate was ever issued.
pub(crate) fn certified(directory: &Path) -> Result<Vec<String>, Failure> {
    Ok(state(directory)?.certificates.into_iter().map(|certificate| certificate.name).collect())
}

/// The names whose latest certificate is revoked.
pub(crate) fn revoked(directory: &Path) -> Result<Vec<String>, Failure> {
    let state = state(directory)?;
    Ok(state.certificates.iter().map(|it| it.name.clone()).filter(|name| state.is_revoked(name)).collect())
}

/// Names something in the content of a host's files that the directory has never had. A missing file is empty.
pub(crate) fn find_unknown(
    directory: &Path,
    certificate: &str,
    list: &str,
    keys: &str,
) -> Result<Option<&'static str>, Failure> {
    let certificates = state(directory)?.certificates;
    let find = |serial: &Vec<u8>| certificates.iter().find(|it| it.serial == hex::encode(serial));
    let own = pki::inspect(certificate.as_bytes()).unwrap_or_default();
    let revoked = pki::revoked_serials(list.as_bytes()).unwrap_or_default();
    // An older key may have been removed on purpose, but not the one that encrypts.
    let newest_key = KeyRing::parse(keys).unwrap_or_default().ids().pop();
    let known_keys = key_ids(directory)?;
    Ok(if own.first().is_some_and(|identity| find(&identity.serial).is_none()) {
        Some("a certificate")
    } else if revoked.iter().any(|serial| !find(serial).is_some_and(|it| it.revoked)) {
        Some("a revocation")
    } else {
        newest_key.filter(|id| !known_keys.contains(id)).map(|_| "a key for secrets")
    })
}

/// The ids of the keys for secrets that the directory has, including the removed ones.
pub(crate) fn key_ids(directory: &Path) -> Result<Vec<String>, Failure> {
    let ids = |file| read_keys(&directory.join(file)).map(|keys| keys.ids());
    Ok([ids(render::KEY_FILE)?, ids(render::REMOVED_KEY_FILE)?].concat())
}

/// Adds the keys of dispatchers that the directory lacks, and returns their ids. The newest of them goes on encrypting.
pub(crate) fn adopt_keys(directory: &Path, found: &[KeyRing]) -> Result<Vec<String>, Failure> {
    let (known, (directory, mut issuer)) = (key_ids(directory)?, Issuer::open(&Location::at(directory))?);
    let adopt = |keys| issuer.secret_keys.copy_from(keys, |id| !known.contains(id));
    let adopted: Vec<_> = found.iter().flat_map(adopt).collect();
    if !adopted.is_empty() {
        issuer.save(&directory)?;
    }
    Ok(adopted)
}

/// The users whose certificates the directory has not revoked, and that have not expired.
pub(crate) fn valid_users(directory: &Path) -> Result<Vec<String>, Failure> {
    let (state, now) = (state(directory)?, ctl_client::show::now_ms() / 1000);
    let is_valid = |name: &String| {
        state.certificates.iter().any(|it| it.name == *name && !it.revoked && it.not_after > now)
    };
    Ok(state.users.iter().map(|user| user.name.clone()).filter(is_valid).collect())
}

/// The context of `admin`, or else of another administrator, whose certificate is valid, and whose files are still here.
pub(crate) fn administrator_context(directory: &Path) -> Result<PathBuf, Failure> {
    let (state, now) = (state(directory)?, ctl_client::show::now_ms() / 1000);
    let is_valid = |name: &str| state.latest(name).is_some_and(|it| !it.revoked && it.not_after > now);
    let mut users: Vec<_> =
        state.users.iter().filter(|user| user.role == UserRole::Admin && is_valid(&user.name)).collect();
    users.sort_by_key(|user| user.name != "admin");
    let mut contexts = users.iter().map(|user| directory.join("users").join(&user.name).join("context.toml"));
    contexts.find(|file| file.exists() && file.with_file_name("tls.key").exists()).ok_or_else(|| {
        Failure::failed(format!(
            "{} has no valid certificate of an administrator: run metactl cluster cert issue NAME --role admin",
            directory.display()
        ))
    })
}

/// Where the generated configs keep data on the hosts.
pub(crate) fn data_on_hosts(directory: &Path) -> Result<PathBuf, Failure> {
    Ok(state(directory)?.data_dir)
}

/// Where the generated configs expect the files of a process on its host.
pub(crate) fn secrets_on_host(directory: &Path, name: &str) -> Result<String, Failure> {
    Ok(state(directory)?.secrets_dir.join(name).display().to_string())
}

/// The config that `cluster init` would write for one of `processes`.
pub(crate) fn generated_config(
    directory: Option<&Path>,
    processes: &[Process],
    process: &Process,
) -> Result<String, Failure> {
    let mut state = directory.map(state).transpose()?.unwrap_or_default();
    state.processes = processes.to_vec();
    Ok(render::config(&state, process))
}

/// Replaces the config of a listed process, if `edit` returns one.
pub(crate) fn edit_config(
    directory: &Path,
    name: &str,
    edit: impl Fn(&str) -> Option<String>,
) -> Result<(), Failure> {
    let (directory, mut issuer) = Issuer::open(&Location::at(directory))?;
    let file = format!("processes/{name}/config.toml");
    let Some(text) = directory.read_if_present(&file)?.and_then(|text| edit(&text)) else { return Ok(()) };
    issuer.write(file, text);
    issuer.save(&directory)
}

/// Lists those of `processes` that are new, and issues their certificates.
pub(crate) fn add(directory: &Path, processes: &[Process], validity: Validity) -> Result<(), Failure> {
    change(directory, |issuer| {
        let new: Vec<_> =
            processes.iter().filter(|process| !issuer.state.processes.contains(process)).collect();
        for &process in &new {
            issuer.state.check_new_name(&process.name)?;
            issuer.state.processes.push(process.clone());
        }
        new.into_iter().try_for_each(|process| issuer.add_process(process, validity))
    })
}

/// Unlists `processes`, and revokes their certificates.
pub(crate) fn remove(directory: &Path, processes: &[Process]) -> Result<(), Failure> {
    change(directory, |issuer| {
        issuer.state.remove(&processes.iter().map(|process| process.name.clone()).collect::<Vec<_>>());
        Ok(())
    })
}

/// Gives processes another host, and new certificates for it. The old ones are revoked, because the lost host has them.
pub(crate) fn relocate(directory: &Path, moved: &[Process], validity: Validity) -> Result<(), Failure> {
    change(directory, |issuer| {
        for process in moved {
            let state = &mut issuer.state;
            let is_elsewhere =
                |listed: &&mut Process| listed.name == process.name && listed.host != process.host;
            let Some(listed) = state.processes.iter_mut().find(is_elsewhere) else { continue };
            listed.host.clone_from(&process.host);
            for certificate in state.certificates.iter_mut().filter(|issued| issued.name == process.name) {
                certificate.revoked = true;
            }
            issuer.issue(&process.name, validity)?;
        }
        Ok(())
    })
}

/// Applies a change, and updates the addresses in those files of users that have not been edited.
fn change(directory: &Path, apply: impl FnOnce(&mut Issuer) -> Result<(), Failure>) -> Result<(), Failure> {
    let (directory, mut issuer) = Issuer::open(&Location::at(directory))?;
    with_user_files(&directory, &mut issuer, apply)?;
    issuer.save(&directory)
}

/// Like [`change`], for an open directory. It also updates each config's list of replicas, unless that has been edited, for an
/// operator who copies the configs to the hosts.
pub(super) fn change_for_copying<T>(
    directory: &Directory,
    issuer: &mut Issuer,
    apply: impl FnOnce(&mut Issuer) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let before = issuer.state.processes.clone();
    let lists = |state: &State| {
        [Kind::Replica, Kind::Dispatcher]
            .map(|kind| render::replica_list(state, kind))
            .map(|(key, list)| format!("{key} = {list}"))
    };
    let old_lists = lists(&issuer.state);
    let result = with_user_files(directory, issuer, apply)?;
    let new_lists = lists(&issuer.state);
    for process in &before {
        let file = format!("processes/{}/config.toml", process.name);
        let Some(text) = directory.read_if_present(&file)? else { continue };
        let edited =
            old_lists.iter().zip(&new_lists).fold(text.clone(), |text, (old, new)| text.replace(old, new));
        if edited != text && issuer.state.processes.contains(process) {
            issuer.write(file, edited);
        }
    }
    Ok(result)
}

fn with_user_files<T>(
    directory: &Directory,
    issuer: &mut Issuer,
    apply: impl FnOnce(&mut Issuer) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let files =
        |state: &State| state.users.iter().map(|user| render::user_file(state, user)).collect::<Vec<_>>();
    let before = files(&issuer.state);
    let result = apply(issuer)?;
    for ((file, old), (_, new)) in before.into_iter().zip(files(&issuer.state)) {
        if directory.read(&file).is_ok_and(|text| text == old) {
            issuer.write(file, new);
        }
    }
    Ok(result)
}
