//! Defines the command tree. Each command defines its own flags in its module.

use std::{collections::BTreeSet, ffi::OsString};

use clap::{
    ArgMatches, Args as _, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, error::ErrorKind,
};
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
        let (command, matches) = match parse_with_named_branches(&args) {
            Some(parsed) => parsed,
            None => parse_with_whole_tree(&args)?,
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

/// Builds only the top-level commands that a word of `args` names, because the whole tree takes longer to build than
/// most commands take to run. Returns `None` for an error or a request for help, which need the whole tree.
fn parse_with_named_branches(args: &[OsString]) -> Option<(clap::Command, ArgMatches)> {
    let words: BTreeSet<&str> = args.iter().filter_map(|word| word.to_str()).collect();
    let root = clap::Command::new("metactl").subcommand_required(true).disable_help_subcommand(true);
    let mut root = GlobalFlags::augment_args(root).subcommands(words.into_iter().filter_map(branch));
    let matches = root.try_get_matches_from_mut(args).ok()?;
    Some((root, matches))
}

fn parse_with_whole_tree(args: &[OsString]) -> Result<(clap::Command, ArgMatches), clap::Error> {
    let mut root = help::shorten(Cli::command());
    match root.try_get_matches_from_mut(args) {
        Ok(matches) => Ok((root, matches)),
        // The pages are laid out only when one is printed.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            ) =>
        {
            let laid_out = help::lay_out(Cli::command(), help::width());
            Err(laid_out.try_get_matches_from(args).err().unwrap_or(error))
        }
        Err(error) => Err(run::explain_java_option(error, args)),
    }
}

/// Defines [`Command`] and [`branch`] from one list. `subcommand` marks a command that has subcommands.
macro_rules! top_level {
    (@augment $command:ident, $type:ty) => {
        <$type as clap::Args>::augment_args($command)
    };
    (@augment $command:ident, $type:ty, subcommand) => {
        <$type as Subcommand>::augment_subcommands($command.subcommand_required(true))
    };
    ($($name:literal => $variant:ident($type:ty) $($nested:ident)?,)*) => {
        /// The top-level commands. Their help is the doc comment of each variant's type, and `help::groups` orders them.
        #[derive(Debug, Subcommand)]
        #[allow(missing_docs)]
        pub(crate) enum Command {
            $($(#[command($nested)])? $variant($type),)*
        }

        /// Builds the top-level command with this name, without the others.
        fn branch(name: &str) -> Option<clap::Command> {
            match name {
                $($name => {
                    let command = clap::Command::new($name);
                    Some(top_level!(@augment command, $type $(, $nested)?))
                })*
                _ => None,
            }
        }
    };
}

top_level! {
    "put" => Put(put::Put),
    "get" => Get(get::Get),
    "del" => Del(del::Del),
    "txn" => Txn(txn::TxnCommand),
    "watch" => Watch(watch::Watch),
    "lease" => Lease(lease::Lease) subcommand,
    "member" => Member(member::Member) subcommand,
    "endpoint" => Endpoint(endpoint::Endpoint) subcommand,
    "move-leader" => MoveLeader(move_leader::MoveLeader),
    "compact" => Compact(compact::Compact),
    "defrag" => Defrag(defrag::Defrag),
    "alarm" => Alarm(alarm::Alarm) subcommand,
    "auth" => Auth(auth::Auth) subcommand,
    "user" => User(user::User) subcommand,
    "role" => Role(role::Role) subcommand,
    "token" => Token(token::Token) subcommand,
    "whoami" => Whoami(whoami::WhoAmI),
    "login" => Login(login::Login),
    "logout" => Logout(login::Logout),
    "team" => Team(team::Team) subcommand,
    "sso" => Sso(sso::Sso) subcommand,
    "backup" => Backup(backup::Backup) subcommand,
    "snapshot" => Snapshot(snapshot::Snapshot) subcommand,
    "mirror" => Mirror(mirror::Mirror),
    "icp" => Icp(icp::Icp) subcommand,
    "run" => Run(run::Run) subcommand,
    "job" => Job(job::Job) subcommand,
    "deployment" => Deployment(deployment::Deployment) subcommand,
    "schedule" => Schedule(schedule::Schedule) subcommand,
    "apply" => Apply(apply::Apply),
    "jar" => Jar(jar::Jar) subcommand,
    "node" => Node(node::Node) subcommand,
    "secret" => Secret(secret::Secret) subcommand,
    "quota" => Quota(quota::Quota) subcommand,
    "cluster" => Cluster(cluster::Cluster) subcommand,
    "doctor" => Doctor(doctor::Doctor),
    "completion" => Completion(completion::Completion),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn each_branch_is_the_same_as_in_the_whole_tree() {
        let help = |command: clap::Command| {
            let mut root = GlobalFlags::augment_args(clap::Command::new("metactl")).subcommand(command);
            root.build();
            root.get_subcommands_mut().next().unwrap().render_long_help().to_string()
        };
        for whole in Cli::command().get_subcommands() {
            assert_eq!(help(branch(whole.get_name()).unwrap()), help(whole.clone()));
        }
    }

    #[test]
    fn a_valid_command_line_builds_only_the_commands_that_it_names() {
        let built = |line: &str| {
            let (root, matches) =
                parse_with_named_branches(&Vec::from_iter(line.split(' ').map(OsString::from)))?;
            Some((matches.subcommand_name()?.to_owned(), root.get_subcommands().count()))
        };
        assert_eq!(built("metactl get a"), Some(("get".to_owned(), 1)));
        assert_eq!(built("metactl --team run job list -o json"), Some(("job".to_owned(), 2)));
        for line in ["metactl", "metactl --version", "metactl get --help", "metactl run", "metactl gett a"] {
            assert_eq!(built(line), None, "{line}");
        }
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
