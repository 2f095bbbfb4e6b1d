//! Implements `start-cluster.sh` and `stop-cluster.sh`.

use std::collections::BTreeSet;

use ctl_client::{cli::Globals, exit::Failure};

use super::{Script, print, relay, restore, say};
use crate::{
    commands::push,
    installation::{
        Entry, Home, Layout, Output, Peers, Route, assign_names, inventory, is_local, same_host,
        survey::{Data, Record, Survey},
    },
    setup::{Kind, Process},
    site::Site,
};

pub(crate) fn start(script: &mut Script, arguments: &[&str]) -> Result<(), Failure> {
    if arguments == ["--push"] {
        return push(&script.home);
    }
    let mut listed = read_layout(&script.home)?;
    if let Some(directory) = listed.directory.as_ref().filter(|_| arguments != ["--dry-run"]) {
        inventory::keep(&script.home, directory)?;
    }
    let separate_jobmasters = listed.has_separate_jobmasters(&script.home)?;
    if !separate_jobmasters && !listed.is_secured {
        print(
            "jobmanager.jobmaster.single.enable = false: the dispatchers host the JobMasters, conf/JOB_MASTERS is \
             not used",
        );
        listed.entries.retain(|entry| entry.process.kind != Kind::Jobmaster);
    }
    listed.check_ports(&script.home, separate_jobmasters)?;
    let (layout, survey) = locate(&script.home, &listed);
    layout.check_ports(&script.home, separate_jobmasters)?;
    warn(&layout, &survey);

    check_certificates(&script.home, &layout, &layout.entries, &survey)?;

    let replicas = layout.replicas();
    let peers = Peers { replicas: &replicas, separate_jobmasters, directory: layout.directory.as_deref() };
    let restored = match arguments {
        ["--dry-run"] => {
            layout.entries.iter().for_each(|entry| print(describe(entry, separate_jobmasters)));
            return Ok(());
        }
        ["--restore", backup] => restore::run(script, &layout, peers, backup)?,
        _ => restore::Restored::default(),
    };
    script.each(layout.of_kind(Kind::Replica), |home, entry| start_entry(home, entry, peers, Route::Ready));
    if script.failed.len() >= replicas.len() {
        return Err(Failure::failed("no replica is ready; not starting dispatchers or nodes"));
    }
    // No process can register in a frozen cluster, so none becomes ready.
    let route = if restored.is_frozen { Route::Live } else { Route::Ready };
    for kind in [Kind::Dispatcher, Kind::Jobmaster] {
        script.each(layout.of_kind(kind), |home, entry| start_entry(home, entry, peers, route));
    }
    restored.remaining_steps.iter().for_each(say);
    Ok(())
}

/// Fails if a host would reject a certificate that the start of `entries` installs.
pub(crate) fn check_certificates(
    home: &Home,
    layout: &Layout,
    entries: &[Entry],
    survey: &Survey,
) -> Result<(), Failure> {
    let site = Site { home: home.clone(), systemd: None, directory: layout.directory.clone() };
    let processes: Vec<_> = entries.iter().map(|entry| &entry.process).collect();
    site.check_validity(survey, &processes).map_err(|failure| failure.with_note("nothing was started"))
}

/// Starts a process, unless its name is a guess.
pub(crate) fn start_entry(home: &Home, entry: &Entry, peers: Peers, route: Route) -> Output {
    entry.problem.as_ref().map_or_else(|| home.start(&entry.process, peers, route), Output::failed)
}

fn describe(Entry { process, problem, .. }: &Entry, separate_jobmasters: bool) -> String {
    let (name, host, port) = (&process.name, same_host(&process.host), process.port);
    let node_port = process.second_port.filter(|_| process.kind == Kind::Dispatcher && !separate_jobmasters);
    match (problem, node_port) {
        (Some(problem), _) => format!("would not start {name}: {problem}"),
        (None, Some(node_port)) => format!("would start {name} at {host}:{port} with node port {node_port}"),
        (None, None) => format!("would start {name} at {host}:{port}"),
    }
}

fn push(home: &Home) -> Result<(), Failure> {
    let (site, globals) = (Site::of_home(home.clone())?, Globals::offline(None, push::TIMEOUT));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(push::push(&site, &globals, Some(push::TIMEOUT), false)).map(drop)
}

/// Fails for a cluster under systemd, beside which the scripts would start a second one without data.
fn read_layout(home: &Home) -> Result<Layout, Failure> {
    let layout = Layout::read(home)?;
    match Site::of_home(home.clone())?.systemd {
        Some(_) => Err(Failure::usage(
            "systemd runs this cluster: use systemctl on its hosts, or metactl cluster restart",
        )),
        None => Ok(layout),
    }
}

fn locate(home: &Home, listed: &Layout) -> (Layout, Survey) {
    let mut survey = Survey::default();
    survey.add(home, listed.hosts());
    (assign_names(home, listed, &survey), survey)
}

/// The records of `kind` that belong to no listed process, with their hosts.
fn unlisted<'a>(layout: &Layout, survey: &'a Survey, kind: Kind) -> Vec<(&'a str, &'a Record)> {
    let is_listed = |record| layout.entries.iter().any(|entry| entry.record.as_ref() == Some(record));
    survey.all_records().filter(|(_, it)| it.kind == kind && it.is_numbered() && !is_listed(*it)).collect()
}

fn warn(layout: &Layout, survey: &Survey) {
    for (host, Record { name, host: listened, data, .. }) in unlisted(layout, survey, Kind::Replica) {
        if *data != Data::Absent && (listened.is_empty() || listened == survey.address(host)) {
            say(format!(
                "warning: {host} has the data directory {name}, which no line of conf/REPLICAS uses"
            ));
        }
    }
    let (here, elsewhere): (Vec<_>, Vec<_>) = layout.hosts().partition(|host| is_local(host));
    if let (Some(here), Some(elsewhere)) = (here.last(), elsewhere.last()) {
        say(format!(
            "warning: {elsewhere} cannot reach this machine as {here}: use this machine's network name in the host lists"
        ));
    }
}

pub(crate) fn stop(script: &mut Script) -> Result<(), Failure> {
    let mut listed = read_layout(&script.home)?;
    // A secured cluster lists only the nodes that it uses.
    let uses_jobmasters = listed.is_secured || listed.has_separate_jobmasters(&script.home)?;
    listed.entries.retain(|entry| uses_jobmasters || entry.process.kind != Kind::Jobmaster);
    let (layout, survey) = locate(&script.home, &listed);
    for kind in Kind::ALL.into_iter().rev() {
        if kind == Kind::Jobmaster && !uses_jobmasters {
            print(
                "conf/JOB_MASTERS is not used; jobmaster.sh stop-all stops nodes that were started manually",
            );
            continue;
        }
        script.each(layout.of_kind(kind), stop_entry);
        // The lines of these were removed while they ran. Two names of one host report the same process.
        let identity = |record: &Record| (record.name.clone(), record.host.clone(), record.port);
        let mut stopped: BTreeSet<_> =
            layout.of_kind(kind).filter_map(|it| it.record.as_ref()).map(identity).collect();
        for (host, record) in unlisted(&layout, &survey, kind) {
            if record.running.is_some() && stopped.insert(identity(record)) {
                let output = script.home.stop(host, &record.name);
                relay(&output);
                script.failed.extend((!output.is_ok).then(|| record.name.clone()));
            }
        }
    }
    Ok(())
}

pub(crate) fn stop_entry(home: &Home, Entry { process: Process { host, name, .. }, .. }: &Entry) -> Output {
    home.stop(host, name)
}
