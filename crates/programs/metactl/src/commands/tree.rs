//! Defines the command tree. Each command defines its own flags in its module.

use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, error::ErrorKind};
use ctl_client::context::flags::GlobalFlags;

use super::access::{auth, login, quota, role, secret, sso, team, token, user, whoami};
use super::jobs::{apply, deployment, job, run, schedule};
use super::kv::{del, get, lease, mirror, put, txn, watch};
use super::maintenance::{alarm, compact, defrag, endpoint, member, move_leader, snapshot};
use super::packages::{icp, jar};
use super::target::Effect;
use super::{cluster, completion, doctor, node};
use crate::help;

const EXIT_CODES: &str = "\
Exit codes:
  0 success   1 failure   2 usage error   3 unavailable or timed out
  4 conflict   5 not found   141 stdout closed
  run wait, run submit --wait: 0 job finished, 10 job failed, 11 job cancelled
  apply --dry-run: 4 a job could not start, 10 its --plan has failed, 7 with --exit-code something differs
  cluster status --check: 0 healthy, 6 degraded, 3 no quorum or unavailable
  icp create, icp import: 130 interrupted by SIGINT, 143 by SIGTERM

One replica's address is enough; metactl discovers the other processes through the store.
  metactl --endpoints 127.0.0.1:2379 cluster status
A context file holds the addresses, the CA and a credential.
  metactl --context admin.toml cluster status
Commands for jobs, packages, secrets, quotas and teams need only a dispatcher, and a credential.
  metactl --dispatcher https://d1:8081 --cacert ca.crt run list";

/// Manage a Metastore cluster: its runs, jobs, packages, keys and members.
#[derive(Debug, Parser)]
#[command(name = "metactl", version = env!("METASTORE_VERSION"), after_help = EXIT_CODES, disable_help_subcommand = true)]
pub(crate) struct Cli {
    /// The flags that every command accepts.
    #[command(flatten)]
    pub flags: GlobalFlags,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
    /// Whether the command only reads.
    #[arg(skip)]
    pub(super) effect: Effect,
    /// A copy of the command if it accepts stale records, for a second try through the dispatchers.
    #[arg(skip)]
    pub(super) in_outage: Option<Box<Command>>,
}

impl Cli {
    /// Parses a command line, and notes which values came from the environment.
    pub(crate) fn read(args: Vec<OsString>) -> Result<Self, clap::Error> {
        let mut command = help::shorten(Self::command());
        let matches = match command.try_get_matches_from_mut(&args) {
            Ok(matches) => matches,
            // The pages are laid out only when one is printed, so that other commands do not pay for it.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
                ) =>
            {
                let laid_out = help::lay_out(Self::command(), help::width());
                return Err(laid_out.try_get_matches_from(args).err().unwrap_or(error));
            }
            Err(error) => return Err(run::explain_java_option(error, &args)),
        };
        crate::empty_flags::reject(&command, &matches)?;
        let mut cli = Self::from_arg_matches(&matches)?;
        if let Command::Run(run::Run::Submit(submit)) = &mut cli.command {
            submit.separate_program(&args)?;
        }
        cli.flags.note_sources(&matches);
        cli.effect = Effect::of(&matches);
        if super::jobs::outage::accepts_stale(&matches) {
            cli.in_outage = Some(Box::new(Self::from_arg_matches(&matches)?.command));
        }
        Ok(cli)
    }
}

/// The top-level commands. Their help is the doc comment of each variant's type, and `help::groups` orders them.
#[derive(Debug, Subcommand)]
#[allow(missing_docs)]
pub(crate) enum Command {
    Put(put::Put),
    Get(get::Get),
    Del(del::Del),
    Txn(txn::TxnCommand),
    Watch(watch::Watch),
    #[command(subcommand)]
    Lease(lease::Lease),
    #[command(subcommand)]
    Member(member::Member),
    #[command(subcommand)]
    Endpoint(endpoint::Endpoint),
    MoveLeader(move_leader::MoveLeader),
    Compact(compact::Compact),
    Defrag(defrag::Defrag),
    #[command(subcommand)]
    Alarm(alarm::Alarm),
    #[command(subcommand)]
    Auth(auth::Auth),
    #[command(subcommand)]
    User(user::User),
    #[command(subcommand)]
    Role(role::Role),
    #[command(subcommand)]
    Token(token::Token),
    Whoami(whoami::WhoAmI),
    Login(login::Login),
    Logout(login::Logout),
    #[command(subcommand)]
    Team(team::Team),
    #[command(subcommand)]
    Sso(sso::Sso),
    #[command(subcommand)]
    Backup(backup::Backup),
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    Mirror(mirror::Mirror),
    #[command(subcommand)]
    Icp(icp::Icp),
    #[command(subcommand)]
    Run(run::Run),
    #[command(subcommand)]
    Job(job::Job),
    #[command(subcommand)]
    Deployment(deployment::Deployment),
    #[command(subcommand)]
    Schedule(schedule::Schedule),
    Apply(apply::Apply),
    #[command(subcommand)]
    Jar(jar::Jar),
    #[command(subcommand)]
    Node(node::Node),
    #[command(subcommand)]
    Secret(secret::Secret),
    #[command(subcommand)]
    Quota(quota::Quota),
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    Doctor(doctor::Doctor),
    Completion(completion::Completion),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_of_the_tool_is_there() {
        let command = Cli::command();
        let names: Vec<_> = command.get_subcommands().map(|it| it.get_name().to_owned()).collect();
        for name in [
            "put", "get", "del", "watch", "txn", "lease", "member", "endpoint", "icp", "run", "job", "node",
            "user",
        ] {
            assert!(names.iter().any(|it| it == name), "{name}");
        }
    }
}
