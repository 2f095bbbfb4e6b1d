//! Starts and stops the server roles. Each role has a module; this one holds the steps that they share.

pub(crate) mod dispatcher;
pub(crate) mod etcd;
pub(crate) mod jobmaster;
pub(crate) mod release;
pub(crate) mod replica;
pub(crate) mod standalone;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ::jobmaster::NodeConfig;
use ::replica::Replica;
use anyhow::bail;
use etcd_api::socket_url::SocketUrl;
use kv_client::etcd::Login;
use kv_client::{EtcdKv, EtcdOptions, Kv};
use tls_kit::Role;
use tokio::sync::watch;

use server_runtime::BootArgs;
use server_runtime::config::{Config, expand_path};
use server_runtime::security::Security;
use server_runtime::telemetry::LogConfig;
use server_runtime::{ConfigError, Shutdown, service, shutdown::GRACE};
use syntax::{address, text};

server_runtime::config! {
    /// The store's endpoints and the credentials for it.
    pub struct StoreConfig {
        /// Client addresses of the store's replicas, as HOST:PORT. A host alone means port 2379. An http:// or
        /// https:// prefix overrides tls.mode. A Unix socket is `unix://PATH`, or `unixs://PATH` with TLS.
        "store.endpoints" => endpoints: Vec<String> = vec!["127.0.0.1:2379".to_owned()],
        /// User name for a store with authentication enabled. The user needs read and write access to every key.
        "store.user" => user: String = String::new(),
        /// File whose first non-empty line is the password of store.user. Required if store.user is set.
        "store.password-file" => password_file: PathBuf = PathBuf::new(),
    }
}

impl StoreConfig {
    fn login(&self) -> Result<Option<Login>, ConfigError> {
        const KEY: &str = "store.password-file";
        let path = &self.password_file;
        match (self.user.is_empty(), path.as_os_str().is_empty()) {
            (true, true) => return Ok(None),
            (true, false) => {
                tracing::warn!("ignoring {KEY} because store.user is not set");
                return Ok(None);
            }
            (false, true) => return Err(ConfigError::invalid(KEY, "must be set when store.user is set")),
            (false, false) => {}
        }
        let text = read_password_file(path)
            .map_err(|error| ConfigError::invalid(KEY, format!("{}: {error}", path.display())))?;
        let password = text.lines().find(|line| !matches!(*line, "" | "\u{FEFF}")).unwrap_or_default();
        if password.is_empty() {
            tracing::warn!(path = %path.display(), "{KEY} is empty; logging in with an empty password");
        }
        Ok(Some(Login { user: self.user.clone(), password: password.to_owned() }))
    }

    /// The endpoints as `HOST:PORT`, as `https://HOST:PORT` where they use TLS, or as the URL of a socket.
    fn addresses(&self, security: &Security) -> Result<Vec<String>, ConfigError> {
        let address = |endpoint: &String| {
            // The part before an `@` may be a password.
            let shown = endpoint.rsplit('@').next().unwrap_or_default();
            let invalid = |why: String| ConfigError::invalid("store.endpoints", format!("{shown:?}: {why}"));
            if let Some(socket) = SocketUrl::parse(endpoint).map_err(|error| invalid(error.to_string()))? {
                return match security.is_enabled() && !socket.is_tls() {
                    true => Err(invalid("security.enable needs unixs".to_owned())),
                    false => Ok(socket.to_string()),
                };
            }
            let url = address::store_url(endpoint).map_err(|error| invalid(error.to_string()))?;
            match (address::has_scheme(endpoint), security.calls_use_tls()) {
                (false, true) => Ok(format!("https://{url}")),
                (true, _) if security.is_enabled() && address::strip_https(&url).is_none() => {
                    Err(invalid("security.enable needs https".to_owned()))
                }
                _ => Ok(url),
            }
        };
        self.endpoints.iter().map(address).collect()
    }
}

/// UTF-8 keeps its byte order mark, which may be part of the stored password; the client tries both.
fn read_password_file(path: &Path) -> io::Result<String> {
    let bytes = fs::read(path)?;
    let decoded = text::decode(&bytes)?.into_owned();
    Ok(String::from_utf8(bytes).unwrap_or(decoded))
}

/// How long a server repeats a call that the store rejects. A REST client must get the rejection before its own timeout, which
/// is 5 s in `metactl`. Background tasks retry by themselves.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates a store client, which connects lazily. Calls wait up to `call_timeout`, so that an election or a replica's
/// restart does not fail an operation that can wait that long.
fn store(config: &StoreConfig, security: &Security, call_timeout: Duration) -> anyhow::Result<Arc<dyn Kv>> {
    if config.endpoints.is_empty() {
        bail!(ConfigError::invalid(
            "store.endpoints",
            "is empty: list the replicas' client addresses as HOST:PORT"
        ));
    }
    let options = EtcdOptions { call_timeout, login: config.login()?, ..EtcdOptions::default() };
    let kv =
        EtcdKv::connect_with(config.addresses(security)?, options, security.connector(&[Role::Replica]))?;
    Ok(Arc::new(kv.with_overload_timeout(OVERLOAD_TIMEOUT)))
}

/// [`server_runtime::boot::start`] for a role that runs jobs. It hides the process's own files from them.
fn boot_with_jobs<C: Config + Clone + AsRef<LogConfig>>(
    args: &BootArgs,
    check: impl FnOnce(&C) -> anyhow::Result<()>,
    node: fn(&mut C) -> &mut ::jobmaster::NodeConfig,
) -> anyhow::Result<Option<C>> {
    let expanded = |file: &Path| expand_path(text::unquote(file.to_str().filter(|_| !file.exists())?)).ok();
    let file = args.config.clone().map(|file| expanded(&file).unwrap_or(file));
    let hiding = |config: &C| {
        let mut copy = config.clone();
        node(&mut copy).hide_from_jobs(file.as_deref(), config);
        copy
    };
    Ok(server_runtime::boot::start(args, |config| check(&hiding(config)))?.as_ref().map(hiding))
}

/// Prints the `ready` line with the process's addresses, and notifies the service manager.
fn announce_ready(role: &str, addresses: &str) {
    println!("ready {role} {addresses}");
    service::ready();
}

/// Reports the start, and waits until the process is registered in the store. Returns false if shutdown starts first.
async fn until_registered<T: Send + Sync>(
    mut session: watch::Receiver<Option<T>>,
    shutdown: &Shutdown,
) -> bool {
    service::started();
    tokio::select! {
        registered = session.wait_for(Option::is_some) => registered.is_ok(),
        () = shutdown.begun() => false,
    }
}

/// Waits for shutdown to start, then at most `grace` for the registered tasks.
async fn until_stopped(shutdown: &Shutdown, grace: Duration) {
    shutdown.begun().await;
    shutdown.finish(grace).await;
}

/// Stops a replica, waiting at most [`GRACE`]: other members may be stopping too, or the disk may be slow. Exiting
/// earlier is safe, because every acknowledged write is on disk.
async fn stop_replica(replica: Replica) {
    if tokio::time::timeout(GRACE, replica.shutdown()).await.is_err() {
        tracing::warn!(grace_s = GRACE.as_secs_f64(), "timed out waiting for the replica to stop");
    }
}

/// Makes this process the subreaper for the orphans of a killed job guard. Call it before any job starts.
fn adopt_orphans() {
    if let Err(error) = ::jobmaster::adopt_orphans() {
        tracing::warn!(
            %error,
            "failed to become a subreaper; orphans of a killed job guard can be found only by their environment marker"
        );
    }
}

/// How long a process that hosts jobs may take to stop.
fn grace_with_jobs(node: &NodeConfig) -> Duration {
    node.stop_grace().max(GRACE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The units of processes that run jobs.
    const UNITS: [&str; 2] = [
        include_str!("../../../../../deploy/systemd/metastore-jobmaster.service"),
        include_str!("../../../../../deploy/systemd/metastore-dispatcher.service"),
    ];

    /// Signals to the process alone, control groups, namespaces and threads for the jobs, and places to write to.
    #[test]
    fn a_password_is_the_first_line_of_its_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "s3:cret\n").unwrap();
        let config =
            StoreConfig { user: "jobs".into(), password_file: file.path().into(), ..StoreConfig::default() };
        let login = Login { user: "jobs".into(), password: "s3:cret".into() };
        assert_eq!(config.login().unwrap(), Some(login));
        fs::write(&file, b"\xFF\xFEp\0 \0\r\0\n\0").unwrap();
        assert_eq!(config.login().unwrap().unwrap().password, "p ");
        fs::write(&file, "\u{FEFF}p\r\n").unwrap();
        assert_eq!(config.login().unwrap().unwrap().password, "\u{FEFF}p", "the client tries both forms");
        fs::write(&file, b"p\0w\0").unwrap();
        assert!(config.login().unwrap_err().to_string().contains("UTF-16 without a byte order mark"));
        let lost = StoreConfig { password_file: "/no/such/file".into(), ..config };
        let error = lost.login().unwrap_err().to_string();
        assert!(error.contains("store.password-file") && error.contains("/no/such/file"), "{error}");
        assert_eq!(StoreConfig::default().login().unwrap(), None);
    }

    #[test]
    fn the_units_leave_guards_and_jobs_what_they_need() {
        for unit in UNITS {
            for needed in
                ["KillMode=process", "RestartKillSignal=SIGUSR2", "Delegate=yes", "TasksMax=infinity"]
            {
                assert!(unit.lines().any(|line| line == needed), "{needed} is missing in {unit}");
            }
            for taken in
                ["RestrictNamespaces", "ProtectControlGroups", "ProtectSystem=strict", "ReadOnlyPaths"]
            {
                assert!(!unit.lines().any(|line| line.starts_with(taken)), "{taken} in {unit}");
            }
        }
    }

    /// systemd would kill the process, and with it what it still writes.
    #[test]
    fn the_units_wait_longer_than_the_process_takes_to_stop() {
        for unit in UNITS {
            let seconds =
                unit.lines().find_map(|line| line.strip_prefix("TimeoutStopSec=")?.strip_suffix('s'));
            let waits = Duration::from_secs(seconds.expect("TimeoutStopSec").parse().unwrap());
            let takes = grace_with_jobs(&NodeConfig::default());
            assert!(takes > NodeConfig::default().stop_timeout);
            assert!(waits > takes + Duration::from_secs(5), "{waits:?} is too short for {takes:?}");
        }
    }
}
