//! Defines the flags that every command accepts.

use std::{path::PathBuf, time::Duration};

use clap::{ArgMatches, parser::ValueSource};

use super::{Layer, Settings};
use crate::{
    address::store_endpoint,
    cli::{Globals, Output, duration, given, path, without_empty},
    exit::Failure,
};

/// The heading of the global flags that select a cluster and a credential.
const CONNECTION: &str = "Global connection options";
/// The heading of the other global flags.
const GLOBAL: &str = "Global options";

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
    /// Team that gets what the command creates, and whose runs, jobs, deployments, schedules and secrets are listed; '' for none.
    #[arg(long = "team", global = true, env = "METACTL_TEAM", value_name = "NAME", help_heading = GLOBAL)]
    own_team: Option<String>,
    /// Output format [default: table]
    #[arg(short, long, global = true, env = "METACTL_OUTPUT", value_enum, ignore_case = true, help_heading = GLOBAL)]
    output: Option<Output>,
    /// Timeout of each request, such as 500ms or 1m.
    #[arg(long, global = true, env = "METACTL_COMMAND_TIMEOUT", default_value = "5s", value_parser = duration, help_heading = GLOBAL)]
    command_timeout: Duration,
    /// Where the endpoints, the dispatchers, the user, the password file and the team were given.
    #[arg(skip)]
    layers: [Layer; 5],
}

impl GlobalFlags {
    /// Notes which values came from the environment.
    pub fn note_sources(&mut self, matches: &ArgMatches) {
        let layer = |id| match matches.value_source(id) {
            Some(ValueSource::CommandLine) => Layer::Flag,
            Some(ValueSource::EnvVariable) => Layer::Variable,
            _ => Layer::Context,
        };
        self.layers = ["endpoints", "dispatcher_urls", "user", "password_file", "own_team"].map(layer);
    }

    /// Returns the settings for a command that contacts no cluster. Reads no file.
    pub fn offline(&self) -> Globals {
        Globals::offline(self.output, self.command_timeout)
    }

    /// Combines the flags with the context, and loads the credentials.
    pub fn resolve(self) -> Result<Globals, Failure> {
        let (base, [endpoints_layer, dispatchers_layer, user_layer, password_layer, team_layer]) =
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
            team: self.own_team,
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
        Ok(Globals { has_team_flag: team_layer == Layer::Flag, ..settings.resolve(&base)? })
    }

    /// Whether a flag or a variable selects a cluster, in place of the default context.
    pub fn names_a_cluster(&self) -> bool {
        let has_context = self.context_file.as_ref().is_some_and(|path| !path.as_os_str().is_empty());
        has_context || self.endpoints.iter().chain(&self.dispatcher_urls).any(|address| !address.is_empty())
    }
}
