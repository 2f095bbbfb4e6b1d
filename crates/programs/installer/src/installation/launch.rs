//! Starts and stops one process through `process.sh` on its host, with the addresses that the lists imply.

use std::path::Path;

use super::{Home, Output, address_of, config, inventory, is_local, same_host};
use crate::setup::{HOSTING_PORT, Kind, Process, SEPARATE_JOBMASTERS};

/// What a process is told about its cluster.
#[derive(Clone, Copy)]
pub(crate) struct Peers<'a> {
    pub replicas: &'a [Process],
    pub separate_jobmasters: bool,
    /// The cluster directory, from which its files are sent first.
    pub directory: Option<&'a Path>,
}

/// The route that must respond before a process counts as started.
#[derive(Clone, Copy)]
pub(crate) enum Route {
    Ready,
    Live,
}

/// The `KEY=VALUE` overrides of a process that listens on `address`.
pub(crate) fn settings(process: &Process, address: &str, peers: Peers) -> Vec<String> {
    let at = |process: &Process, port: u16| format!("{}:{port}", same_host(&process.host));
    let listen = |name: &str, port: u16| {
        [format!("listen.{name}={address}:{port}"), format!("advertise.{name}={}", at(process, port))]
    };
    let list =
        |item: &dyn Fn(&Process) -> String| peers.replicas.iter().map(item).collect::<Vec<_>>().join(",");
    let mut settings = vec![match process.kind {
        Kind::Replica => {
            format!("cluster.initial={}", list(&|it| format!("{}={}", it.name, at(it, it.port + 1))))
        }
        Kind::Dispatcher | Kind::Jobmaster => format!("store.endpoints={}", list(&|it| at(it, it.port))),
    }];
    settings.extend(listen(config::port_name(process.kind), process.port));
    match process.kind {
        Kind::Replica => settings.extend(listen("peer", process.port + 1)),
        Kind::Dispatcher => {
            settings.push(format!("{SEPARATE_JOBMASTERS}={}", peers.separate_jobmasters));
            settings.extend(listen("node", process.second_port.unwrap_or(HOSTING_PORT)));
        }
        Kind::Jobmaster => {}
    }
    settings
}

impl Home {
    /// Sends a process its files, and then calls `next` with its address.
    pub(crate) fn prepare(
        &self,
        process: &Process,
        peers: Peers,
        next: impl FnOnce(&str) -> Output,
    ) -> Output {
        let host = &process.host;
        let address = match address_of(host) {
            Ok(address) => address,
            Err(reason) => return Output::failed(reason),
        };
        let mut resolved = Output { is_ok: true, ..Output::default() };
        if is_local(&address) && !is_local(host) {
            resolved.err = format!(
                "warning: {host} resolves to {address} on this machine, which other machines cannot connect to\n"
            );
        }
        resolved.then(|| inventory::push(self, peers.directory, process)).then(|| next(&address))
    }

    /// Starts a process unless it is running, and waits until `route` responds.
    pub(crate) fn start(&self, process: &Process, peers: Peers, route: Route) -> Output {
        let route = match route {
            Route::Ready => "readyz",
            Route::Live => "livez",
        };
        let started = self.prepare(process, peers, |address| {
            let url = format!("http://{address}:{}/{route}", process.port);
            let words = self.process_sh(&["start", process.kind.name(), &process.name, &url]);
            self.run(&process.host, &[words, settings(process, address, peers)].concat(), None)
        });
        if started.is_ok {
            self.remember(process);
        }
        started
    }

    pub(crate) fn stop(&self, host: &str, name: &str) -> Output {
        self.run(host, &self.process_sh(&["stop", name]), None)
    }
}
