//! Starts a process on this machine, and waits until it serves.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ctl_client::exit::Failure;

use super::{Machine, POLL, print, procfs, say};
use crate::{
    commands::probe::Probe,
    installation::{Output, config},
    setup::Kind,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a log's end is searched for its last line.
const TAIL_BYTES: u64 = 16 << 10;

impl Machine {
    /// The arguments of `metastored` after the role.
    pub(crate) fn arguments(
        &self,
        kind: Kind,
        name: &str,
        settings: &[&str],
    ) -> Result<Vec<String>, Failure> {
        let data = self.data.join(name).display().to_string();
        let mut all = vec![format!("node.name={name}")];
        all.push(if kind == Kind::Replica {
            format!("data-dir={data}")
        } else {
            format!("work-dir={data}/work")
        });
        all.extend((kind == Kind::Dispatcher).then(|| format!("web.tmpdir={data}/upload")));
        all.extend(self.security_settings(kind, name)?);
        all.extend(settings.iter().map(|&setting| setting.to_owned()));
        let flags = all.into_iter().flat_map(|setting| ["--set".to_owned(), setting]);
        Ok(["--config".to_owned(), self.config(kind).display().to_string()]
            .into_iter()
            .chain(flags)
            .collect())
    }

    fn metastored(&self, kind: Kind, arguments: &[String]) -> Command {
        let mut command = Command::new(self.home.join("bin/metastored"));
        command.arg(kind.name()).args(arguments);
        command
    }

    /// Returns the arguments of a process, or `None` if it is running. The caller holds its lock.
    fn begin(&self, kind: Kind, name: &str, settings: &[&str]) -> Result<Option<Vec<String>>, Failure> {
        if let Some(pid) = self.pid_of(name) {
            self.write_pid(name, pid.cast_unsigned())?;
            print(format!("{name} is already running (pid {pid})"));
            let is_secured = procfs::command_line(pid).contains(" --set tls.cert-file=");
            if self.home.join("secrets").join(name).exists() && !is_secured {
                say(format!(
                    "warning: {name} was started before it had a certificate, and is not secured until it restarts"
                ));
            }
            return Ok(None);
        }
        let (arguments, data) = (self.arguments(kind, name, settings)?, self.data.join(name));
        fs::create_dir_all(&data).map_err(|error| Failure::of_file(&data, error))?;
        Ok(Some(arguments))
    }

    fn write_pid(&self, name: &str, pid: u32) -> Result<(), Failure> {
        let file = self.pid_file(name);
        fs::write(&file, format!("{pid}\n")).map_err(|error| Failure::of_file(&file, error))
    }

    /// Saves the addresses by which a list's line finds this directory. A replica's stays empty until it is a member.
    fn save_addresses(&self, kind: Kind, name: &str, settings: &[&str]) {
        let data = self.data.join(name);
        if kind != Kind::Replica || data.join("identity").exists() {
            let lines = settings.iter().filter(|it| it.starts_with("listen.")).flat_map(|line| [*line, "\n"]);
            // A process on a full disk must still start.
            let _ = fs::write(data.join("addresses"), lines.collect::<String>());
        }
    }

    /// Replaces this program with the process.
    pub(crate) fn run(&self, kind: Kind, name: &str, settings: &[&str]) -> Result<(), Failure> {
        let _lock = self.lock(name)?;
        let Some(arguments) = self.begin(kind, name, settings)? else { return Ok(()) };
        self.save_addresses(kind, name, settings);
        self.write_pid(name, std::process::id())?;
        Err(Failure::failed(format!("cannot run {name}: {}", self.metastored(kind, &arguments).exec())))
    }

    /// Starts the process in the background, and waits until `url` responds.
    pub(crate) fn start(&self, kind: Kind, name: &str, url: &str, settings: &[&str]) -> Result<(), Failure> {
        let lock = self.lock(name)?;
        let Some(arguments) = self.begin(kind, name, settings)? else { return Ok(()) };
        let (probe, log) = (self.probe(kind, &arguments, url), self.home.join(format!("log/{name}.log")));
        let launched = launch(self.metastored(kind, &arguments), &log);
        let mut child = launched.map_err(|error| Failure::failed(format!("cannot start {name}: {error}")))?;
        self.write_pid(name, child.id())?;
        // The next holder of the lock must recognize the process, whose command line appears a moment later.
        while procfs::command_line(child.id().cast_signed()).is_empty()
            && matches!(child.try_wait(), Ok(None))
        {
            std::thread::sleep(POLL / 10);
        }
        drop(lock);
        if let Err(reason) = self.await_serving(&mut child, kind, &probe, &log) {
            return Err(Failure::failed(format!("{name} {reason}\nits log: {}", log.display())));
        }
        self.save_addresses(kind, name, settings);
        print(format!("started {name} at {} (pid {})", probe.authority(), child.id()));
        Ok(())
    }

    /// The request for `url`, over TLS if the process serves nothing else.
    fn probe(&self, kind: Kind, arguments: &[String], url: &str) -> Probe {
        let printed = Output::of(self.metastored(kind, arguments).arg("--print-config"), None).out;
        let value = |key: &str| Some(config::value(&printed, key)).filter(|value| !value.is_empty());
        if value("tls.cert-file").is_none() || value("tls.mode") != Some("require") {
            return Probe { url: url.to_owned(), trust: None, server_name: None };
        }
        let advertised = value(&format!("advertise.{}", config::port_name(kind)));
        Probe {
            url: format!("https://{}", syntax::address::without_scheme(url)),
            trust: value("tls.ca-file").map(Into::into),
            server_name: advertised.map(|it| it.rsplit_once(':').map_or(it, |(host, _)| host).to_owned()),
        }
    }

    fn await_serving(&self, child: &mut Child, kind: Kind, probe: &Probe, log: &Path) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot be probed: {error}"))?;
        let (began, address) = (Instant::now(), probe.authority());
        let port = address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0);
        loop {
            // Without the first check, another process that has the port could respond for this one.
            let reason = match procfs::listens(child.id().cast_signed(), port) {
                true => match runtime.block_on(probe.request(PROBE_TIMEOUT)) {
                    Ok(()) => return Ok(()),
                    Err(failure) => failure.to_string(),
                },
                false => format!(
                    "it is not listening on {address} (listen.{}); another process may be using that port",
                    config::port_name(kind)
                ),
            };
            if !matches!(child.try_wait(), Ok(None)) {
                return Err(format!("exited during startup: {}", last_line(log).unwrap_or_default()));
            }
            if began.elapsed() >= self.start_timeout {
                return Err(format!("is not ready after {} s: {reason}", self.start_timeout.as_secs()));
            }
            std::thread::sleep(POLL);
        }
    }
}

/// Starts a command in a session of its own, so that it outlives the terminal.
fn launch(mut command: Command, log: &Path) -> io::Result<Child> {
    let log = File::options().create(true).append(true).open(log)?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    // SAFETY: setsid is async-signal-safe, and the closure does not allocate.
    unsafe { command.pre_exec(|| rustix::process::setsid().map(drop).map_err(Into::into)) };
    command.spawn()
}

fn last_line(log: &Path) -> io::Result<String> {
    let (mut file, mut tail) = (File::open(log)?, Vec::new());
    file.seek(io::SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    Ok(String::from_utf8_lossy(&tail).lines().last().unwrap_or_default().to_owned())
}
