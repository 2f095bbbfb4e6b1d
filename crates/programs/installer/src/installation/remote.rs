//! Runs a command on a host: directly on this machine, and otherwise through the system's `ssh`.

use std::io::{self, Write};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::process::{Command, Stdio};

use ctl_client::exit::Failure;

use super::{Home, variable};

/// Nothing prompts, and a host that is gone is noticed. `METASTORE_SSH_OPTS` comes first, and so overrides these.
const SSH_OPTIONS: [&str; 4] =
    ["BatchMode=yes", "ConnectTimeout=10", "ServerAliveInterval=5", "ServerAliveCountMax=3"];
/// The variables that a command on another host inherits.
const FORWARDED: [&str; 3] = ["METASTORE_DATA", "METASTORE_START_SECONDS", "METASTORE_STOP_SECONDS"];

/// Writes the standard input of a command.
pub(crate) type Input<'a> = &'a (dyn Fn(&mut dyn Write) -> io::Result<()> + Sync);

/// What a command on another host is connected to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Terminal {
    NoInput,
    Piped,
    /// A terminal, so that the command ends with the connection.
    Allocated,
}

/// The result of a command.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pub is_ok: bool,
    /// Whether it has exited as ssh does when it gets no session.
    pub is_disconnected: bool,
    pub out: String,
    pub err: String,
}

impl Output {
    pub(crate) fn failed(reason: impl std::fmt::Display) -> Self {
        Self { err: format!("{reason}\n"), ..Self::default() }
    }

    /// Runs a command to its end.
    pub(crate) fn of(command: &mut Command, input: Option<Input>) -> Self {
        command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
        let mut run = || {
            let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
            let pipe = child.stdin.take().zip(input);
            std::thread::scope(|scope| {
                let writer = scope.spawn(|| pipe.map_or(Ok(()), |(mut pipe, input)| input(&mut pipe)));
                let output = child.wait_with_output()?;
                io::Result::Ok((output, writer.join().expect("the writer does not panic")))
            })
        };
        let (output, written) = match run() {
            Ok(ended) => ended,
            Err(error) => {
                return Self::failed(format!("cannot run {}: {error}", command.get_program().display()));
            }
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut result = Self {
            is_ok: output.status.success(),
            is_disconnected: output.status.code() == Some(255),
            out: text(&output.stdout),
            err: text(&output.stderr),
        };
        // A command that stops reading says why itself.
        if let Some(error) = written.err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
            result.is_ok = false;
            result.err += &format!("failed to send the files: {error}\n");
        }
        result
    }

    /// Appends the result of the next command.
    pub(crate) fn then(self, next: impl FnOnce() -> Self) -> Self {
        if !self.is_ok {
            return self;
        }
        let next = next();
        Self { out: self.out + &next.out, err: self.err + &next.err, ..next }
    }

    /// The standard output, or the errors as one line.
    pub(crate) fn into_result(self) -> Result<String, Failure> {
        match self.is_ok {
            true => Ok(self.out),
            false => Err(Failure::failed(self.err.trim().lines().collect::<Vec<_>>().join("; "))),
        }
    }
}

impl Home {
    pub(crate) fn needs_ssh(&self, host: &str) -> bool {
        !is_local(host) && !self.this_machine.iter().any(|own| own == host)
    }

    /// The command that runs `words` on `host`, with this installation's variables.
    pub(crate) fn command(&self, host: &str, words: &[String], terminal: Terminal) -> Command {
        let mut variables = vec![("METASTORE_HOME", self.path.display().to_string())];
        variables
            .extend(self.named_directory.iter().map(|it| ("METASTORE_SECURE_DIR", it.display().to_string())));
        let is_remote = self.needs_ssh(host);
        let mut command = Command::new(if is_remote { "ssh" } else { &words[0] });
        command.envs(variables.clone());
        if !is_remote {
            command.args(&words[1..]);
            return command;
        }
        variables.extend(FORWARDED.into_iter().filter_map(|name| Some((name, variable(name)?))));
        variables.extend((terminal == Terminal::Piped).then(|| ("METASTORE_REMOTE", "yes".to_owned())));
        let assignments = variables.iter().map(|(name, value)| format!("{name}={value}"));
        let line: Vec<_> = assignments.chain(words.iter().cloned()).map(|word| quote(&word)).collect();
        command.arg(match terminal {
            Terminal::NoInput => "-n",
            Terminal::Piped => "-T",
            Terminal::Allocated => "-tt",
        });
        command.args(variable("METASTORE_SSH_OPTS").unwrap_or_default().split_whitespace());
        command.args(SSH_OPTIONS.iter().flat_map(|option| ["-o", option]));
        command.args(["--", host.trim_matches(['[', ']']), &format!("env {}", line.join(" "))]);
        command
    }

    /// Runs `words` on `host` to their end.
    pub(crate) fn run(&self, host: &str, words: &[String], input: Option<Input>) -> Output {
        let terminal = if input.is_some() { Terminal::Piped } else { Terminal::NoInput };
        Output::of(&mut self.command(host, words, terminal), input)
    }

    /// The words that run `process.sh`.
    pub(crate) fn process_sh(&self, arguments: &[&str]) -> Vec<String> {
        [self.file("bin/process.sh")]
            .into_iter()
            .chain(arguments.iter().map(|&word| word.to_owned()))
            .collect()
    }

    /// The words that run the text `script`. With the config directory of a systemd installation, they run as root, and
    /// use `sudo` unless the user is root already.
    pub(crate) fn script(&self, script: &str, arguments: &[&str], systemd: Option<&str>) -> Vec<String> {
        let home = format!("METASTORE_HOME={}", self.path.display());
        let units = format!("METASTORE_UNITS={}", systemd.unwrap_or_default());
        let sudo = ["sh", "-c", r#"[ "$(id -u)" = 0 ] || set -- sudo -n "$@"; exec "$@""#, "sh"];
        let prefix: &[&str] = if systemd.is_some() { &sudo } else { &[] };
        // sudo logs the whole command, so the comments stay behind.
        let lines = include_str!("common.sh").lines().chain(script.lines());
        let script = lines.filter(|line| !line.trim_start().starts_with("# ")).collect::<Vec<_>>().join("\n");
        [prefix, &["env", &home, &units, "sh", "-c", &script, "sh"], arguments]
            .concat()
            .into_iter()
            .map(str::to_owned)
            .collect()
    }
}

/// Quotes a word for the login shell of another host.
pub(crate) fn quote(word: &str) -> String {
    let escape = |char: char| match char {
        '\n' => "'\n'".to_owned(),
        _ if char.is_ascii_alphanumeric() || "_-./:=,@+".contains(char) => char.to_string(),
        _ if char.is_ascii() => format!("\\{char}"),
        _ => format!("'{char}'"),
    };
    if word.is_empty() { "''".to_owned() } else { word.chars().map(escape).collect() }
}

/// Applies `work` to all items at once, and returns the results in order.
pub fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|thread| thread.join().expect("the work does not panic")).collect()
    })
}

fn is_ipv4(host: &str) -> bool {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    host.split('.').count() == 4 && host.split('.').all(is_number)
}

/// Whether `host` is a loopback address.
pub(crate) fn is_local(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host == "[::1]" || (host.starts_with("127.") && is_ipv4(host))
}

/// The form in which hosts are compared and advertised.
pub(crate) fn same_host(host: &str) -> String {
    if host.eq_ignore_ascii_case("localhost") { "127.0.0.1".to_owned() } else { host.to_lowercase() }
}

/// The address on which the processes of `host` listen: the one by which this machine knows it.
pub(crate) fn address_of(host: &str) -> Result<String, String> {
    if is_local(host) || is_ipv4(host) || host.starts_with('[') {
        return Ok(same_host(host));
    }
    match (host, 0).to_socket_addrs().ok().and_then(|found| found.min_by_key(SocketAddr::is_ipv6)) {
        Some(SocketAddr::V4(address)) => Ok(address.ip().to_string()),
        Some(SocketAddr::V6(address)) => Ok(format!("[{}]", address.ip())),
        None => Err(format!("cannot resolve the host name {host}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_a_quoted_word_back() {
        for word in ["", "a b", "it's", "$(id) `id` ; & | * ~ #", "two\nlines\t\\", "上é", "\"[::1]\"!"] {
            let printed =
                Output::of(Command::new("sh").args(["-c", &format!("printf %s. {}", quote(word))]), None);
            assert_eq!(printed.out, format!("{word}."));
        }
    }
}
