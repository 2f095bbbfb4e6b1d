//! Combines flags, environment variables and a context file into the [`Globals`] that commands connect with.
//!
//! A flag overrides a variable, and a variable overrides the context. The default context applies only if every address
//! that was given elsewhere is one of its own, so that its credentials never reach another cluster by accident.

mod file;
pub mod flags;
pub mod portable;
mod secrets;
pub mod sessions;

use std::path::{Path, PathBuf};

use kv_client::etcd::Login;

pub use self::file::{adopt_as_default, default_location};
pub use self::secrets::bearer;
use self::{file::Context, secrets::Secret};
use crate::{
    address::{dispatcher_url, is_tls, list_item, protects_token, store_endpoint, with_tls, without_scheme},
    cli::Globals,
    exit::Failure,
    tls::{Ca, Credentials},
};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// Where an address was given, in ascending order of precedence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layer {
    /// In the context, or nowhere.
    #[default]
    Context,
    /// In an environment variable.
    Variable,
    /// On the command line.
    Flag,
}

/// The connection settings of one cluster, from flags and variables.
#[derive(Default)]
pub struct Settings {
    /// What follows `--` in the names of these flags: nothing, or `from-`.
    pub flag_prefix: &'static str,
    /// The context file. `None` selects the default context, and an empty path no context.
    pub context: Option<PathBuf>,
    /// Store endpoints, validated by [`store_endpoint`].
    pub endpoints: Vec<String>,
    /// Where `endpoints` was given.
    pub endpoints_layer: Layer,
    /// Dispatchers, as typed.
    pub dispatchers: Vec<String>,
    /// Where `dispatchers` was given.
    pub dispatchers_layer: Layer,
    /// The CAs that servers are verified with.
    pub ca_file: Option<PathBuf>,
    /// The CAs that the context embeds. They apply only without `ca_file`.
    pub embedded_ca: Option<String>,
    /// Lists of revoked server certificates.
    pub crl_file: Option<PathBuf>,
    /// The client certificate.
    pub cert_file: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key_file: Option<PathBuf>,
    /// The token for dispatchers.
    pub token: Option<Secret>,
    /// The team, which is empty for none.
    pub team: Option<String>,
    /// The name of the store user.
    pub user: Option<String>,
    /// The store user's password.
    pub password: Option<Secret>,
}

impl Settings {
    /// Sets the store user from `NAME` or `NAME:PASSWORD`. A password in `user` overrides `file` only if `user_wins`;
    /// `variable` names the last resort.
    pub fn set_user(&mut self, user: Option<&str>, user_wins: bool, file: Option<PathBuf>, variable: &str) {
        let user = user.filter(|user| !user.is_empty());
        let login = user.and_then(Login::parse);
        self.user =
            login.as_ref().map(|login| login.user.clone()).or(user.map(|name| name.trim().to_owned()));
        let (inline, file) = (login.map(|login| Secret::Given(login.password)), file.map(Secret::File));
        let password = if user_wins { inline.or(file) } else { file.or(inline) };
        self.password = password.or_else(|| secret_variable(variable));
    }

    /// Sets the token from `file`, or else from the variables.
    pub(crate) fn set_token(&mut self, file: Option<PathBuf>) {
        let named = || std::env::var_os("METACTL_TOKEN_FILE").filter(|path| !path.is_empty());
        self.token = (file.map(Secret::File))
            .or_else(|| secret_variable("METACTL_TOKEN"))
            .or_else(|| named().map(|path| Secret::File(path.into())));
    }

    /// Reads the context and the files that it names, and returns `base` with the resulting addresses and credentials.
    pub fn resolve(mut self, base: &Globals) -> Result<Globals, Failure> {
        self.dispatchers = self.dispatchers.iter().map(|item| list_item(item).to_owned()).collect();
        self.dispatchers.retain(|item| !item.is_empty());
        let mut globals = Globals::offline(base.output, base.command_timeout);
        match self.context.take() {
            Some(path) if path.as_os_str().is_empty() => {}
            Some(path) => self.fill_from(&path, file::read(&path)?)?,
            None => {
                globals.implied_context = file::default_path().filter(|_| !self.has_addresses());
                globals.unused_context = self.fill_from_default()?;
            }
        }
        // `--endpoints` must not be bypassed by dispatchers of lower precedence, which may be another cluster's.
        if self.endpoints_layer > self.dispatchers_layer {
            self.dispatchers.clear();
        }
        // The source of a mirror has no default.
        if self.endpoints.is_empty() && self.dispatchers.is_empty() && self.flag_prefix.is_empty() {
            self.endpoints.push(DEFAULT_ENDPOINT.to_owned());
        }
        globals.is_one_cluster = !self.endpoints.is_empty() && self.endpoints_layer == self.dispatchers_layer;
        globals.tls = self.credentials()?;
        globals.token = self.token.take().map(|token| secrets::bearer(&token.read("token")?)).transpose()?;
        globals.user = self.login()?;
        globals.team =
            self.team.take().map(|team| list_item(&team).to_owned()).filter(|team| !team.is_empty());
        let bad_team = |rejection| Failure::usage(format!("team: {rejection}"));
        globals.team.iter().try_for_each(|team| records::teams::check_name(team)).map_err(bad_team)?;
        let has_files = globals.tls.is_configured();
        let store_tls = has_files || self.endpoints.iter().any(|endpoint| is_tls(endpoint));
        let with_scheme = |endpoint: &String| match store_tls && !syntax::address::has_scheme(endpoint) {
            true => with_tls(endpoint),
            false => endpoint.clone(),
        };
        globals.endpoints = self.endpoints.iter().map(with_scheme).collect();
        let rest_tls = has_files || self.dispatchers.iter().any(|item| is_tls(item));
        for item in &self.dispatchers {
            let url = |tls| {
                dispatcher_url(item, tls).map_err(|reason| Failure::usage(format!("dispatcher: {reason}")))
            };
            let needs_tls = globals.token.is_some() && !protects_token(&url(false)?);
            globals.dispatchers.push(url(rest_tls || needs_tls)?);
        }
        if globals.token.is_none() && globals.tls.identity().is_none() {
            globals.token = sessions::read(&globals.dispatchers).and_then(|token| bearer(&token).ok());
            globals.has_session = globals.token.is_some();
        }
        Ok(globals)
    }

    fn has_addresses(&self) -> bool {
        !self.endpoints.is_empty() || !self.dispatchers.is_empty()
    }

    /// Applies the default context if it describes the given addresses. Returns its path if it does not.
    fn fill_from_default(&mut self) -> Result<Option<PathBuf>, Failure> {
        let Some(path) = file::default_path() else { return Ok(None) };
        match file::read(&path) {
            Ok(context) if self.is_described_by(&context) => self.fill_from(&path, context).map(|()| None),
            Ok(_) => Ok(Some(path)),
            Err(failure) if self.has_addresses() => {
                eprintln!("warning: ignoring the default context: {failure}");
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Whether the context lists every given address. An address that turns its TLS off is a different one.
    fn is_described_by(&self, context: &Context) -> bool {
        let has_files = [&context.ca, &context.ca_file, &context.crl_file, &context.cert_file]
            .iter()
            .any(|it| it.is_some());
        let endpoints: Vec<_> =
            context.endpoints.iter().filter_map(|item| store_endpoint(item).ok()).collect();
        let tls = |endpoint: &str| is_tls(endpoint) || (has_files && !syntax::address::has_scheme(endpoint));
        let lists_endpoint = |given: &String| {
            endpoints.iter().any(|own| without_scheme(own) == without_scheme(given) && tls(own) == tls(given))
        };
        let url = |item: &String| dispatcher_url(list_item(item), has_files).ok();
        let lists_dispatcher = |given| {
            url(given).is_some_and(|given| context.dispatchers.iter().filter_map(url).any(|own| own == given))
        };
        self.endpoints.iter().all(lists_endpoint) && self.dispatchers.iter().all(lists_dispatcher)
    }

    /// Fills in from the context the settings that no flag or variable has set.
    fn fill_from(&mut self, path: &Path, context: Context) -> Result<(), Failure> {
        let resolve = |key, value: &Option<String>| file::resolve(path, key, value.as_ref());
        if self.endpoints.is_empty() {
            for item in context.endpoints.iter().flat_map(|item| item.split(',')) {
                let bad = |reason| Failure::usage(format!("{}: endpoints: {reason}", path.display()));
                self.endpoints
                    .extend(Some(store_endpoint(item).map_err(bad)?).filter(|item| !item.is_empty()));
            }
        }
        if self.dispatchers.is_empty() {
            let items = context.dispatchers.iter().flat_map(|item| item.split(',')).map(list_item);
            for item in items.filter(|item| !item.is_empty()) {
                let bad = |reason| Failure::usage(format!("{}: dispatchers: {reason}", path.display()));
                dispatcher_url(item, false).map_err(bad)?;
                self.dispatchers.push(item.to_owned());
            }
            self.dispatchers_layer = Layer::Context;
        }
        let mut crl_beside_ca = None;
        if self.ca_file.is_none() {
            self.ca_file = resolve("ca-file", &context.ca_file)?;
            // Generated contexts have no crl-file, and use the CRL beside their CA.
            crl_beside_ca =
                self.ca_file.as_ref().map(|ca| ca.with_file_name("crl.pem")).filter(|crl| crl.exists());
        }
        self.embedded_ca = context.ca;
        if self.crl_file.is_none() {
            self.crl_file = resolve("crl-file", &context.crl_file)?.or(crl_beside_ca);
        }
        if self.cert_file.is_none() && self.key_file.is_none() {
            self.cert_file = resolve("cert-file", &context.cert_file)?;
            self.key_file = resolve("key-file", &context.key_file)?;
        }
        if context.token.is_some() {
            secrets::warn_if_shared(path, "token");
        }
        if self.token.is_none() {
            let file = resolve("token-file", &context.token_file)?;
            self.token = context.token.map(Secret::Given).or(file.map(Secret::File));
        }
        // The context's password is not sent for another user.
        if self.password.is_none()
            && (self.user.is_none() || context.user.is_none() || self.user == context.user)
        {
            self.password = resolve("password-file", &context.password_file)?.map(Secret::File);
        }
        self.user = self.user.take().or(context.user);
        self.team = self.team.take().or(context.team);
        Ok(())
    }

    fn credentials(&mut self) -> Result<Credentials, Failure> {
        if self.cert_file.is_some() != self.key_file.is_some() {
            let from = self.flag_prefix;
            return Err(Failure::usage(format!(
                "a client certificate and its key go together: pass both --{from}cert and --{from}key, or set both \
                 cert-file and key-file in the context"
            )));
        }
        if let Some(key) = &self.key_file {
            secrets::warn_if_shared(key, "private key");
        }
        Credentials::load(
            self.ca_file.take().map(Ca::File).or(self.embedded_ca.take().map(Ca::Embedded)),
            self.crl_file.take(),
            self.cert_file.take().zip(self.key_file.take()),
            self.flag_prefix,
        )
    }

    fn login(&mut self) -> Result<Option<Login>, Failure> {
        let from = self.flag_prefix;
        let Some(user) = self.user.take() else {
            return match self.password {
                Some(Secret::File(_)) => Err(Failure::usage(format!(
                    "a password file needs a user: pass --{from}user NAME, or set user in the context"
                ))),
                _ => Ok(None),
            };
        };
        let password = match self.password.take() {
            Some(password) => password.read("password")?,
            None => {
                secrets::prompt(&user, &format!("pass --{from}password-file, or --{from}user NAME:PASSWORD"))?
            }
        };
        Ok(Some(Login { user, password }))
    }
}

fn secret_variable(name: &str) -> Option<Secret> {
    std::env::var(name).ok().filter(|value| !value.is_empty()).map(Secret::Given)
}
