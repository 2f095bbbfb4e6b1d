//! Implements `metactl cluster init`, `add-host` and `remove-host`.

use std::path::PathBuf;

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, CommandResult, Failure, OK},
    show,
};
use serde_json::json;
use server_runtime::config::expand_path;

use super::DISTRIBUTE;
use super::directory::Directory;
use super::hosts::{self, Hosts};
use super::issuer::{Issuer, Validity};
use super::location::{Location, home};
use super::members::change_for_copying;
use super::state::{DATA_DIR, Kind, Process, SECRETS_DIR, State, User, UserRole};
use super::survival::Placement;

const EXAMPLES: &str = "Examples:
  metactl cluster init --replicas 10.0.0.1,10.0.0.2,10.0.0.3      the metastorage alone
  metactl cluster init --replicas a,b,c --store-names store.example.com
  metactl cluster init --hosts 10.0.0.1,10.0.0.2,10.0.0.3
  metactl cluster init --hosts a,b,c,d,e      replicas on a, b and c, dispatchers on d and e, jobs on all
  metactl cluster init --replicas a,b,c --dispatchers a,b --jobmasters d,e --rest-names jobs.example.com
  metactl cluster init          read the hosts from conf/REPLICAS, DISPATCHERS and JOB_MASTERS

It prints which failures of hosts the cluster will survive. Then run metactl cluster install, or start-cluster.sh.";

/// The flags of `cluster init`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Init {
    #[command(flatten)]
    hosts: Hosts,
    /// Directory of the host lists, used if no flag names a host [default: conf/ in the unpacked archive]
    #[arg(long, value_name = "DIR", value_parser = expand_path,
        conflicts_with_all = ["complete", "replicas", "dispatchers", "jobmasters"])]
    conf: Option<PathBuf>,
    /// Additional DNS names or IP addresses for the dispatchers' certificates, such as that of a load balancer.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    rest_names: Vec<String>,
    /// Additional DNS names or IP addresses for the replicas' certificates, such as that of a TCP balancer.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = super::cert::store_name)]
    store_names: Vec<String>,
    /// Directory on the hosts where the generated configs expect TLS files. start-cluster.sh uses its own secrets/.
    #[arg(long, value_name = "DIR", default_value = SECRETS_DIR, value_parser = host_path)]
    secrets_dir: PathBuf,
    /// Directory on the hosts where the generated configs store data. start-cluster.sh uses its own data/.
    #[arg(long, value_name = "DIR", default_value = DATA_DIR, value_parser = host_path)]
    data_dir: PathBuf,
    #[command(flatten)]
    validity: Validity,
    #[command(flatten)]
    location: Location,
}

fn host_path(text: &str) -> Result<PathBuf, &'static str> {
    Some(PathBuf::from(text)).filter(|path| path.is_absolute()).ok_or("a path on the hosts must be absolute")
}

impl Init {
    pub(crate) fn run(self, globals: &Globals) -> CommandResult {
        let hosts = match self.hosts.is_empty() {
            true => Hosts::from_lists(&self.conf.unwrap_or_else(|| home().join("conf")))?,
            false => self.hosts.spread()?,
        };
        let mut issuer = Issuer::new(State::new(self.secrets_dir, self.data_dir, self.rest_names));
        issuer.state.store_names = self.store_names.into_iter().filter(|name| !name.is_empty()).collect();
        issuer.state.limits_flink_ports = true;
        let added = hosts.add_to(&mut issuer.state)?;
        if issuer.state.of_kind(Kind::Replica).next().is_none() {
            return Err(Failure::usage("a cluster needs a replica: pass --hosts or --replicas"));
        }
        if !issuer.state.rest_names.is_empty() && issuer.state.of_kind(Kind::Dispatcher).next().is_none() {
            eprintln!(
                "warning: --rest-names applies only to dispatchers; for the replicas, pass --store-names"
            );
        }
        issuer.add_authority()?;
        issuer.secret_keys.add().map_err(|error| Failure::failed(error.to_string()))?;
        added.iter().try_for_each(|process| issuer.add_process(process, self.validity))?;
        let context =
            issuer.add_user(&User { name: "admin".to_owned(), role: UserRole::Admin }, self.validity)?;
        // Last, so that invalid input leaves no directory behind.
        let directory = Directory::create(&self.location)?;
        issuer.save(&directory)?;

        let dir = directory.path();
        let [ca, context] = ["ca.crt", &context].map(|file| dir.join(file).display().to_string());
        let placement = Placement::of(&added);
        if globals.json() {
            show::json_line(
                &json!({ "dir": dir.to_string_lossy(), "ca": ca, "context": context, "processes": added, "layout": placement.survival() }),
            )?;
            return Ok(OK);
        }
        table(&added, &placement)?;
        show::line(format!("ca={ca}\ncontext={context}"))?;
        show::line(format!(
            "{} holds the keys of the CA and of secrets: back it up, and keep it off the servers.",
            dir.display()
        ))?;
        Ok(OK)
    }
}

/// Prints the new processes, and what the whole cluster survives with them.
fn table(processes: &[Process], placement: &Placement) -> std::io::Result<()> {
    let row =
        |process: &Process| vec![process.name.clone(), process.kind.name().to_owned(), process.address()];
    show::table(&["name", "role", "address"], &processes.iter().map(row).collect::<Vec<_>>())?;
    placement.lines().into_iter().try_for_each(show::line)
}

/// The flags of `cluster add-host`.
#[derive(Debug, Args)]
pub struct AddHost {
    #[command(flatten)]
    hosts: Hosts,
    #[command(flatten)]
    validity: Validity,
    #[command(flatten)]
    location: Location,
}

impl AddHost {
    pub(crate) fn run(self, globals: &Globals) -> CommandResult {
        if self.hosts.is_empty() {
            return Err(Failure::usage(
                "name the host with --hosts, --replicas, --dispatchers or --jobmasters",
            ));
        }
        let (directory, mut issuer) = Issuer::open(&self.location)?;
        let added =
            change_for_copying(&directory, &mut issuer, |issuer| self.hosts.add_to(&mut issuer.state))?;
        added.iter().try_for_each(|process| issuer.add_process(process, self.validity))?;
        let placement = Placement::of(&issuer.state.processes);
        issuer.save(&directory)?;
        if globals.json() {
            show::json_line(&json!({ "processes": added, "layout": placement.survival() }))?;
            return Ok(OK);
        }
        table(&added, &placement)?;
        for replica in added.iter().filter(|process| process.kind == Kind::Replica) {
            let (name, peer) = (&replica.name, replica.second_address().unwrap_or_default());
            show::line(format!("Before you start {name}, run: metactl member add {name} --peer {peer}"))?;
        }
        Ok(OK)
    }
}

/// The flags of `cluster remove-host`.
#[derive(Debug, Args)]
pub struct RemoveHost {
    /// Host whose processes to remove, or the name of one process. First stop them, and run `member remove` for a
    /// replica.
    #[arg(value_name = "HOST|NAME")]
    target: String,
    #[command(flatten)]
    location: Location,
}

impl RemoveHost {
    pub(crate) fn run(self, globals: &Globals) -> CommandResult {
        let (directory, mut issuer) = Issuer::open(&self.location)?;
        let address = hosts::parse(&self.target).ok();
        let is_meant = |process: &&Process| {
            let is_there = |(_, host, port): &(_, String, Option<u16>)| {
                *host == process.host && port.is_none_or(|port| port == process.port)
            };
            process.name == self.target || address.as_ref().is_some_and(is_there)
        };
        let removed: Vec<_> =
            issuer.state.processes.iter().filter(is_meant).map(|it| it.name.clone()).collect();
        change_for_copying(&directory, &mut issuer, |issuer| {
            issuer.state.remove(&removed);
            Ok(())
        })?;
        if removed.is_empty() {
            return Err(Failure::not_found(format!("the cluster has no host or process {:?}", self.target)));
        }
        if issuer.state.of_kind(Kind::Replica).next().is_none() {
            return Err(Failure::new(CONFLICT, "the cluster would have no replica: add another one first"));
        }
        issuer.save(&directory)?;
        show::done(globals, format!("Removed and revoked {}. {DISTRIBUTE}", removed.join(", ")))
    }
}
