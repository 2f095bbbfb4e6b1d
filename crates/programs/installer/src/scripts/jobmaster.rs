//! Implements `jobmaster.sh`: starts and stops individual nodes.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use ctl_client::exit::Failure;

use super::cluster::{check_certificates, start_entry, stop_entry};
use super::{Script, relay};
use crate::{
    installation::{
        Entry, Home, Layout, Output, Peers, Route, Terminal, address_of, assign_names, is_local, lists,
        same_host, settings,
        survey::{Source, Survey},
    },
    setup::Kind,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The host and the port on the command line. `None` is this machine.
type Target<'a> = Option<(&'a str, Option<u16>)>;

pub(crate) fn run(script: &mut Script, verb: &str, target: Option<&str>) -> Result<(), Failure> {
    let target = target.filter(|text| !text.is_empty()).map(lists::split_address);
    let target = target.transpose().map_err(Failure::usage)?;
    let listed = Layout::read(&script.home)?;
    if verb == "stop-all" {
        return stop_all(&script.home, target);
    }
    if target.is_none() {
        script.home.this_machine = own_hosts(&listed);
    }
    let is_start = verb != "stop";
    if is_start {
        listed.check_ports(&script.home, true)?;
    }
    let (layout, chosen) = choose(&script.home, &listed, target, is_start)?;
    if !is_start {
        script.each(&chosen, stop_entry);
        return Ok(());
    }
    layout.check_ports(&script.home, true)?;
    let replicas = layout.replicas();
    let peers =
        Peers { replicas: &replicas, separate_jobmasters: false, directory: layout.directory.as_deref() };
    if verb == "start-foreground" {
        return Err(run_in_foreground(&script.home, &chosen, peers));
    }
    script.each(&chosen, |home, entry| start_entry(home, entry, peers, Route::Ready));
    Ok(())
}

fn stop_all(home: &Home, target: Target) -> Result<(), Failure> {
    let (host, None) = target.unwrap_or(("localhost", None)) else {
        return Err(Failure::usage(
            "stop-all takes a HOST without a port, because it stops every node on the host",
        ));
    };
    let output = home.run(host, &home.process_sh(&["stop-all", "jobmaster"]), None);
    relay(&output);
    if output.is_ok { Ok(()) } else { Err(Failure::failed(format!("stop-all failed on host {host}"))) }
}

/// The listed hosts that are this machine.
fn own_hosts(listed: &Layout) -> Vec<String> {
    let ask = |flags: &[&str]| Output::of(Command::new("hostname").args(flags), None).out;
    let names = [ask(&[]), ask(&["-f"]), ask(&["-I"])].join(" ");
    let is_own = |host: &&str| {
        is_local(host) || names.split_whitespace().any(|it| it == host.trim_matches(['[', ']']))
    };
    listed.hosts().filter(is_own).map(str::to_owned).collect()
}

/// Returns the named processes of the cluster, and those of them that `target` selects.
fn choose(
    home: &Home,
    listed: &Layout,
    target: Target,
    is_start: bool,
) -> Result<(Layout, Vec<Entry>), Failure> {
    let on_host = |layout: &Layout| -> Vec<Entry> {
        let is_there = |entry: &&Entry| match target {
            Some((host, _)) => same_host(host) == same_host(&entry.process.host),
            None => home.this_machine.contains(&entry.process.host),
        };
        layout.of_kind(Kind::Jobmaster).filter(is_there).cloned().collect()
    };
    let mut survey = Survey::default();
    survey.add(home, on_host(listed).iter().map(|entry| entry.process.host.as_str()));
    let mut layout = assign_names(home, listed, &survey);
    let is_new =
        |it: &Entry| it.record.as_ref().is_none_or(|record| record.host != survey.address(&it.process.host));
    if is_start && on_host(&layout).iter().any(is_new) {
        // A new process needs a name that no other host has.
        survey.add(home, listed.of_kind(Kind::Jobmaster).map(|entry| entry.process.host.as_str()));
        layout = assign_names(home, listed, &survey);
    }
    let mut chosen = on_host(&layout);
    chosen.retain(|entry| target.and_then(|(_, port)| port).is_none_or(|port| port == entry.process.port));
    if chosen.is_empty() {
        let (host, port) = target.ok_or_else(|| {
            Failure::usage(format!(
                "{} lists no process of this machine: add a line, or pass the HOST that other machines connect to",
                home.file("conf/JOB_MASTERS")
            ))
        })?;
        survey.add(home, [host]);
        chosen.push(unlisted(&survey, host, port));
        layout.entries.extend(chosen.clone());
    }
    if is_start {
        check_certificates(home, &layout, &chosen, &survey)?;
    }
    Ok((layout, chosen))
}

/// The process at an address that no list has. It keeps its name if its line was removed.
fn unlisted(survey: &Survey, host: &str, named_port: Option<u16>) -> Entry {
    let port = named_port.unwrap_or(Kind::Jobmaster.default_port());
    let records = survey.records(host).iter().rev().filter(|record| {
        record.kind == Kind::Jobmaster
            && record.source > Source::None
            && (record.host.as_str(), record.port) == (survey.address(host), port)
    });
    let name =
        records.max_by_key(|record| record.source).map(|record| record.name.clone()).unwrap_or_else(|| {
            let suffix = named_port.map(|port| format!("-{port}")).unwrap_or_default();
            format!("jobmaster-{}{suffix}", host.replace(['[', ']', ':'], "_"))
        });
    Entry::new(lists::at_place(name, Kind::Jobmaster, host, port, 0))
}

/// Replaces this program with the first process that is not running, so that it receives the script's signals.
fn run_in_foreground(home: &Home, chosen: &[Entry], peers: Peers) -> Failure {
    let Entry { process, problem, .. } = chosen.iter().find(|entry| !responds(entry)).unwrap_or(&chosen[0]);
    if let Some(problem) = problem {
        return Failure::failed(problem);
    }
    let mut words = home.process_sh(&["run", process.kind.name(), &process.name]);
    let prepared = home.prepare(process, peers, |address| {
        words.extend(settings(process, address, peers));
        Output { is_ok: true, ..Output::default() }
    });
    relay(&prepared);
    if !prepared.is_ok {
        return Failure::failed(format!("failed: {}", process.name));
    }
    let error = home.command(&process.host, &words, Terminal::Allocated).exec();
    Failure::failed(format!("cannot run {}: {error}", process.name))
}

fn responds(Entry { process, .. }: &Entry) -> bool {
    let address = address_of(&process.host).ok();
    let address = address.and_then(|host| format!("{host}:{}", process.port).to_socket_addrs().ok()?.next());
    address.is_some_and(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}
