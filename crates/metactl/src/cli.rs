//! Defines the global flags and the command tree. Each command defines its own flags in its module.

use std::{
    ffi::OsString,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum, parser::ValueSource};
use meta_api::socket_url::SocketUrl;
use meta_client::etcd::Login;
use process_kit::{config, text};
use reqwest::header::HeaderValue;

use crate::commands::{
    alarm, auth, backup, cluster, compact, completion, defrag, del, deployment, doctor, endpoint, get, icp,
    jar, job, lease, member, mirror, move_leader, node, put, quota, role, run, schedule, secret, snapshot,
    token, txn, user, watch, whoami,
};
use crate::context::{
    Layer, Settings,
    address::{is_tls, store_endpoint, with_tls, without_scheme},
};
use crate::{client::Dispatchers, exit::Failure, tls::Credentials};

/// Longer timeouts are reduced to this, so that deadlines computed from them cannot overflow.
const MAX_DURATION: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

const EXIT_CODES: &str = "\
Exit codes:
  0 success   1 failure   2 usage error   3 unavailable or timed out   4 conflict   5 not found   141 stdout closed
  run wait, run submit --wait: 0 job finished, 10 job failed, 11 job cancelled
  cluster status --check: 0 healthy, 6 degraded, 3 no quorum or unavailable
  icp create, icp import: 130 interrupted by SIGINT, 143 by SIGTERM

One replica's address is enough; metactl discovers the other processes through the store.
  metactl --endpoints 127.0.0.1:2379 cluster status
A context file holds the addresses, the CA and a credential.
  metactl --context admin.toml cluster status
The run, job, jar, icp, secret and quota commands need only a dispatcher, and in a secured cluster a token in METACTL_TOKEN.
  metactl --dispatcher https://d1:8081 --cacert ca.crt run list";

/// The heading of the global flags that select a cluster and a credential.
const CONNECTION: &str = "Global connection options";
/// The heading of the other global flags.
const GLOBAL: &str = "Global options";

/// Manage a Metastore cluster: its keys, members, packages, runs and jobs.
#[derive(Debug, Parser)]
#[command(name = "metactl", version, after_help = EXIT_CODES, disable_help_subcommand = true)]
pub struct Cli {
    /// The flags that every command accepts.
    #[command(flatten)]
    pub flags: GlobalFlags,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Parses a command line, and notes which values came from the environment.
    pub fn read(args: Vec<OsString>) -> Result<Self, clap::Error> {
        let mut command = crate::help::shorten(Self::command());
        let matches = command.try_get_matches_from_mut(args)?;
        crate::empty_flags::reject(&command, &matches)?;
        let mut cli = Self::from_arg_matches(&matches)?;
        let layer = |id| match matches.value_source(id) {
            Some(ValueSource::CommandLine) => Layer::Flag,
            Some(ValueSource::EnvVariable) => Layer::Variable,
            _ => Layer::Context,
        };
        cli.flags.layers = ["endpoints", "dispatcher_urls", "user", "password_file"].map(layer);
        Ok(cli)
    }
}

/// Flags of every command. Their ids differ from those of the commands' own arguments, which would replace them.
#[derive(Debug, clap::Args)]
pub struct GlobalFlags {
    /// Context file with the addresses, the CA and a credential; '' for none [default: ~/.config/metastore/context.toml]
    #[arg(long = "context", global = true, env = "METACTL_CONTEXT", value_name = "FILE", value_parser = path, help_heading = CONNECTION)]
    context_file: Option<PathBuf>,
    /// Comma-separated client addresses of replicas, as HOST:PORT, https://HOST:PORT, unix://PATH or unixs://PATH. One
    /// is enough; the others are used for failover [default: 127.0.0.1:2379]
    #[arg(long, global = true, env = "METACTL_ENDPOINTS", value_delimiter = ',', value_parser = store_endpoint, help_heading = CONNECTION)]
    endpoints: Vec<String>,
    /// Comma-separated dispatcher URLs, tried in order. The commands for runs, packages and secrets use them, not the store.
    #[arg(long = "dispatcher", global = true, env = "METACTL_DISPATCHER", hide_env_values = true, value_name = "URL", value_delimiter = ',', help_heading = CONNECTION)]
    dispatcher_urls: Vec<String>,
    /// CA bundle for verifying servers. If it is set, HOST:PORT addresses use TLS [default: the system's CAs]
    #[arg(long = "cacert", global = true, env = "METACTL_CACERT", value_name = "FILE", value_parser = path, help_heading = CONNECTION)]
    client_ca: Option<PathBuf>,
    /// Certificate revocation lists (PEM or DER). A server with a revoked certificate is rejected.
    #[arg(long = "crl", global = true, env = "METACTL_CRL", value_name = "FILE", value_parser = path, help_heading = CONNECTION)]
    client_crl: Option<PathBuf>,
    /// Client certificate file.
    #[arg(long = "cert", global = true, env = "METACTL_CERT", value_name = "FILE", value_parser = path, help_heading = CONNECTION)]
    client_cert: Option<PathBuf>,
    /// Private key file of the client certificate.
    #[arg(long = "key", global = true, env = "METACTL_KEY", value_name = "FILE", value_parser = path, help_heading = CONNECTION)]
    client_key: Option<PathBuf>,
    /// File with the bearer token for dispatchers [default: METACTL_TOKEN, then the file in METACTL_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE", value_parser = path, help_heading = CONNECTION)]
    token_file: Option<PathBuf>,
    /// Store user to log in as. The password comes from --password-file, METACTL_PASSWORD or a prompt. NAME:PASSWORD also
    /// works, but exposes the password in the process list.
    #[arg(long, global = true, env = "METACTL_USER", hide_env_values = true, value_name = "NAME", help_heading = CONNECTION)]
    user: Option<String>,
    /// File with the password of --user.
    #[arg(long, global = true, env = "METACTL_PASSWORD_FILE", value_name = "FILE", value_parser = path, help_heading = CONNECTION)]
    password_file: Option<PathBuf>,
    /// Output format [default: table]
    #[arg(short, long, global = true, env = "METACTL_OUTPUT", value_enum, ignore_case = true, help_heading = GLOBAL)]
    output: Option<Output>,
    /// Timeout of each request, such as 500ms or 1m.
    #[arg(long, global = true, env = "METACTL_COMMAND_TIMEOUT", default_value = "5s", value_parser = duration, help_heading = GLOBAL)]
    command_timeout: Duration,
    /// Where the endpoints, the dispatchers, the user and the password file were given.
    #[arg(skip)]
    layers: [Layer; 4],
}

impl GlobalFlags {
    /// Returns the settings for a command that contacts no cluster. Reads no file.
    pub fn offline(&self) -> Globals {
        Globals::offline(self.output, self.command_timeout)
    }

    /// Combines the flags with the context, and loads the credentials.
    pub fn resolve(self) -> Result<Globals, Failure> {
        let (base, [endpoints_layer, dispatchers_layer, user_layer, password_layer]) =
            (self.offline(), self.layers);
        let mut settings = Settings {
            context: self.context_file,
            endpoints: without_empty(self.endpoints, "--endpoints")?,
            endpoints_layer,
            dispatchers: self.dispatcher_urls,
            dispatchers_layer,
            ca_file: given(self.client_ca),
            crl_file: given(self.client_crl),
            cert_file: given(self.client_cert),
            key_file: given(self.client_key),
            ..Settings::default()
        };
        settings.set_token(given(self.token_file));
        let password_file = given(self.password_file);
        settings.set_user(
            self.user.as_deref(),
            user_layer >= password_layer,
            password_file,
            "METACTL_PASSWORD",
        );
        settings.resolve(&base)
    }
}

/// The resolved settings of a command: the addresses of one cluster, the credentials and the output format.
#[derive(Debug, Clone, Default)]
pub struct Globals {
    /// Client addresses of replicas. Those that use TLS start with `https://`. Empty if only dispatchers are known.
    pub endpoints: Vec<String>,
    /// URLs of dispatchers. If empty, they are discovered through the store.
    pub dispatchers: Vec<String>,
    /// Whether records are read through `dispatchers` instead of from the store.
    pub reads_through_dispatchers: bool,
    /// Whether `endpoints` and `dispatchers` come from the same source, so that reads can fall back to the store.
    pub is_one_cluster: bool,
    /// The CAs and the client certificate.
    pub tls: Credentials,
    /// The `Authorization` header for dispatchers.
    pub token: Option<HeaderValue>,
    /// The store user.
    pub user: Option<Login>,
    /// The default context, if it was skipped because other addresses were given.
    pub unused_context: Option<PathBuf>,
    /// The client of `dispatchers`, created at its first use.
    pub rest: Arc<OnceLock<Dispatchers>>,
    /// The output format; a table by default.
    pub output: Option<Output>,
    /// The timeout of each request.
    pub command_timeout: Duration,
}

/// The value of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text and tables.
    Table,
    /// JSON, one value per line. An error is JSON on stderr.
    Json,
}

impl Globals {
    /// Settings without any address or credential.
    pub fn offline(output: Option<Output>, command_timeout: Duration) -> Self {
        Self { output, command_timeout, ..Self::default() }
    }

    /// Whether every endpoint uses TLS.
    pub fn store_uses_tls(&self) -> bool {
        !self.endpoints.is_empty() && self.endpoints.iter().all(|endpoint| is_tls(endpoint))
    }

    /// Returns the endpoint for a client URL in the member list. A stale `http://` does not turn TLS off.
    pub fn member_endpoint(&self, url: &str) -> String {
        let address = without_scheme(url);
        // While a cluster moves to TLS, its ports accept both protocols, so a plaintext client keeps working.
        let is_given_plain =
            self.endpoints.iter().any(|given| !is_tls(given) && without_scheme(given) == address);
        let is_anonymous = self.user.is_none() && !self.tls.is_configured();
        let stays_plain =
            is_given_plain || (is_anonymous && !self.endpoints.iter().any(|given| is_tls(given)));
        if self.store_uses_tls() || (is_tls(url) && !stays_plain) {
            with_tls(url)
        } else if let Some(socket) = SocketUrl::of(url) {
            socket.to_string()
        } else {
            address.to_owned()
        }
    }

    /// Whether `--output json` is set.
    pub fn json(&self) -> bool {
        self.output == Some(Output::Json)
    }
}

/// The top-level commands. Their help is the doc comment of each variant's type.
#[derive(Debug, Subcommand)]
#[allow(missing_docs)]
pub enum Command {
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

/// Parses a file flag. An empty value stays empty.
pub fn path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    if path.exists() { Ok(path) } else { config::expand_path(text::unquote(text)) }
}

/// Treats an empty file flag or variable as unset.
pub fn given(path: Option<PathBuf>) -> Option<PathBuf> {
    path.filter(|path| !path.as_os_str().is_empty())
}

/// Removes the empty items that stray commas leave in the list of `flag`. A list of only such items is an error.
pub fn without_empty(mut endpoints: Vec<String>, flag: &str) -> Result<Vec<String>, Failure> {
    let is_given = !endpoints.is_empty();
    endpoints.retain(|endpoint| !endpoint.is_empty());
    if is_given && endpoints.is_empty() {
        Err(Failure::usage(format!("{flag} is empty")))
    } else {
        Ok(endpoints)
    }
}

/// Parses a duration flag, such as `500ms`, `1h30m` or `7d`, with the same syntax as config values.
pub fn duration(text: &str) -> Result<Duration, String> {
    let parsed = config::parse_duration(text::unquote(text));
    parsed
        .map(|value| value.min(MAX_DURATION))
        .map_err(|error| format!("\"{text}\" is not a valid duration: {error}"))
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

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert!(duration("5").is_err() && duration("s").is_err() && duration("5 weeks").is_err());
    }

    #[test]
    fn durations_have_the_syntax_of_config_values() {
        assert_eq!(duration("7d"), Ok(Duration::from_secs(7 * 86_400)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        assert!(duration("18446744073709551615h").unwrap_err().contains("too large"));
    }
}
