//! Reads `PROCESSES`, the list of a secured cluster's processes, and sends each process its files.

use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use ctl_client::exit::Failure;

use super::lists::{file_name, parse_port, replace_file};
use super::survey::{Data, Survey};
use super::{Entry, Home, Layout, Output, absolute_path, same_host};
use crate::setup::{Kind, Process};

/// The name of the inventory's file.
pub const FILE: &str = "PROCESSES";
/// The files of every process, in the order in which they are installed: the certificate follows its key.
pub(crate) const PROCESS_FILES: [&str; 5] = ["crl.pem", "ca.crt", "config.toml", "tls.key", "tls.crt"];
/// The keys for secrets, which only dispatchers have.
pub(crate) const KEY_FILE: &str = "secrets.key";

/// Where the inventory is.
pub(crate) enum Found {
    Directory(PathBuf),
    /// The cluster directory is stored offline, and `secrets/` has a copy.
    Copy(PathBuf),
}

/// Whether `directory` has one of these entries, or this user cannot tell.
fn may_hold(directory: &Path, names: &[&str]) -> bool {
    let exists = |name: &&str| directory.join(name).try_exists().unwrap_or_else(|_| directory.is_dir());
    names.iter().any(exists)
}

/// Returns `None` if the cluster is not secured.
pub(crate) fn find(home: &Home) -> Result<Option<Found>, Failure> {
    let directory = home.named_directory.clone().unwrap_or_else(|| absolute_path(home.path.join("secure")));
    if home.named_directory.is_none() && !may_hold(&directory, &[FILE, "cluster.json", ".staging", ".commit"])
    {
        let secrets = home.path.join("secrets");
        return Ok(may_hold(&secrets, &[FILE]).then(|| Found::Copy(secrets.join(FILE))));
    }
    if directory.join(".commit").exists() {
        let path = directory.display();
        return Err(Failure::failed(format!(
            "a metactl command on {path} was interrupted: run 'metactl cluster cert list --dir {path}' to complete it"
        )));
    }
    Ok(Some(Found::Directory(directory)))
}

pub(crate) fn read(home: &Home, found: Found) -> Result<Layout, Failure> {
    let (path, directory, advice) = match found {
        Found::Directory(it) => {
            (it.join(FILE), Some(it), "run 'metactl cluster init', as the user who runs this script")
        }
        Found::Copy(path) => (path, None, "run this script as the user who started the cluster"),
    };
    let text = fs::read_to_string(&path)
        .map_err(|_| Failure::failed(format!("cannot read {}: {advice}", path.display())))?;
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let entries: Result<_, _> = lines.map(|line| parse(line).map(Entry::new)).collect();
    let entries = entries.map_err(|reason| Failure::usage(format!("{}: {reason}", path.display())))?;
    let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
    for list in Kind::ALL.map(file_name) {
        if directory.is_some() && modified(&home.path.join("conf").join(list)) > modified(&path) {
            let _ = writeln!(
                io::stderr(),
                "warning: a secured cluster does not use conf/{list}; change its hosts with 'metactl cluster grow'"
            );
        }
    }
    Ok(Layout { entries, is_secured: true, directory })
}

fn parse(line: &str) -> Result<Process, String> {
    let [name, role, host, port, second] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return Err(format!("\"{line}\" is not NAME ROLE HOST PORT SECOND-PORT"));
    };
    let kind = Kind::of_process(name).filter(|kind| kind.name() == role);
    let kind =
        kind.ok_or_else(|| format!("these scripts need the name {role}-... for a {role}, not {name}"))?;
    let port = parse_port(port).ok_or_else(|| format!("{name} has the invalid port {port}"))?;
    Ok(Process { name: name.to_owned(), kind, host: host.to_owned(), port, second_port: second.parse().ok() })
}

/// Gives each process the record of its name. The certificates fix the names, so a process must not start on an empty
/// directory while its host has its data under another name.
pub(super) fn match_records(layout: &mut Layout, survey: &Survey) {
    for Entry { process, problem, record, .. } in &mut layout.entries {
        let (name, host, port) = (&process.name, same_host(&process.host), process.port);
        *record = survey.record(process).cloned();
        *problem = survey.error(&host).map(str::to_owned);
        let twin = survey.records(&host).iter().rfind(|other| {
            other.kind == process.kind
                && (other.host.as_str(), other.port) == (survey.address(&host), port)
                && matches!(other.data, Data::Id(_))
        });
        if let Some(twin) = twin.map(|twin| &twin.name).filter(|_| record.is_none()) {
            *problem = Some(format!(
                "{host} has the data directory {twin} for port {port}, but the certificate is for {name}: give \
                 'metactl cluster init' the host as {twin}={host}, or move the unused directory out of the data \
                 directory"
            ));
        }
    }
}

/// Writes a tar archive of the files that a process has in the cluster directory, and of the inventory.
pub(crate) fn pack(directory: &Path, name: &str, to: &mut dyn Write) -> io::Result<()> {
    let (from, mut archive) = (directory.join("processes").join(name), tar::Builder::new(to));
    for file in PROCESS_FILES.into_iter().chain(from.join(KEY_FILE).exists().then_some(KEY_FILE)) {
        archive.append_path_with_name(from.join(file), file)?;
    }
    archive.append_path_with_name(directory.join(FILE), FILE)?;
    archive.finish()
}

/// Installs the files of a process on its host. Without a cluster directory, the host keeps those that it has.
pub(crate) fn push(home: &Home, directory: Option<&Path>, Process { name, host, .. }: &Process) -> Output {
    let Some(directory) = directory else { return Output { is_ok: true, ..Output::default() } };
    if !directory.join("processes").join(name).is_dir() {
        return Output::failed(format!("{name} has no certificate: add it with 'metactl cluster grow'"));
    }
    home.run(host, &home.process_sh(&["install", name]), Some(&|to| pack(directory, name, to)))
}

/// Copies the inventory into `secrets/`, so that the scripts work while the cluster directory is stored offline.
pub(crate) fn keep(home: &Home, directory: &Path) -> Result<(), Failure> {
    let (from, secrets) = (directory.join(FILE), home.path.join("secrets"));
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&secrets);
    created.map_err(|error| Failure::of_file(&secrets, error))?;
    replace_file(
        &secrets.join(FILE),
        &fs::read_to_string(&from).map_err(|error| Failure::of_file(&from, error))?,
    )
}
