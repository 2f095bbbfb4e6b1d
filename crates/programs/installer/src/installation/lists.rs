//! Reads and edits the host lists in `conf/`, which have one `HOST` or `HOST:PORT` for each process.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ctl_client::exit::Failure;

use super::{Entry, Home, Layout, same_host};
use crate::setup::{HOSTING_PORT, Kind, PORT_STEP, Process};

/// The name of the list of `kind` in `conf/`.
pub(crate) fn file_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Replica => "REPLICAS",
        Kind::Dispatcher => "DISPATCHERS",
        Kind::Jobmaster => "JOB_MASTERS",
    }
}

fn path(home: &Home, kind: Kind) -> PathBuf {
    home.path.join("conf").join(file_name(kind))
}

/// Returns a list's text with LF line ends, whichever editor saved it.
fn read_text(path: &Path) -> Result<String, Failure> {
    let bytes = fs::read(path).map_err(|_| {
        Failure::usage(format!(
            "cannot read {}: it must list one host per line, as HOST or HOST:PORT",
            path.display()
        ))
    })?;
    let text = syntax::text::decode(&bytes).map_err(|error| Failure::of_file(path, error))?;
    Ok(syntax::text::with_line_feeds(&text))
}

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

/// Reads the three lists. Each process has the name and the ports of its line's position, until names are assigned.
pub(crate) fn read(home: &Home) -> Result<Layout, Failure> {
    let mut layout = Layout::default();
    for kind in Kind::ALL {
        let path = path(home, kind);
        let entries = parse(kind, &read_text(&path)?);
        layout
            .entries
            .extend(entries.map_err(|reason| Failure::usage(format!("{} {reason}", path.display())))?);
    }
    if layout.of_kind(Kind::Replica).next().is_none() {
        return Err(Failure::usage(format!("{} lists no host", path(home, Kind::Replica).display())));
    }
    Ok(layout)
}

fn parse(kind: Kind, text: &str) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(without_comment)).filter(|(_, line)| !line.is_empty()) {
        let (host, port) = split_address(line).map_err(|reason| format!("line {number}: {reason}"))?;
        let place = entries.iter().filter(|entry| same_host(&entry.process.host) == same_host(host)).count();
        let name = format!("{}-{}", kind.name(), entries.len() + 1);
        let process = at_place(name, kind, host, port.unwrap_or(nth_port(kind.default_port(), place)), place);
        entries.push(Entry { has_port: port.is_some(), ..Entry::new(process) });
    }
    Ok(entries)
}

/// The default port of a host's process that has `place` others of its kind before it.
pub(super) fn nth_port(first: u16, place: usize) -> u16 {
    u16::try_from(usize::from(first) + PORT_STEP * place).unwrap_or(u16::MAX).min(u16::MAX - 1)
}

/// A process with the second port that follows from its port or its place.
pub(crate) fn at_place(name: String, kind: Kind, host: &str, port: u16, place: usize) -> Process {
    let second_port = match kind {
        Kind::Replica => Some(port + 1),
        Kind::Dispatcher => Some(nth_port(HOSTING_PORT, place)),
        Kind::Jobmaster => None,
    };
    Process { name, kind, host: host.to_owned(), port, second_port }
}

/// Splits `HOST`, `HOST:PORT`, or the same as an `http://` URL.
pub(crate) fn split_address(text: &str) -> Result<(&str, Option<u16>), String> {
    let rest = text.strip_prefix("http://").unwrap_or(text);
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let is_number = |port: &str| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let split = rest.rsplit_once(':').filter(|(_, port)| is_number(port));
    let (host, port) = split.map_or((rest, None), |(host, port)| (host, Some(port)));
    if !is_host(host) {
        let advice = match text {
            _ if text.contains('@') => "set the ssh user with METASTORE_SSH_OPTS=\"-l USER\"",
            _ if text.starts_with("https://") => "write the host alone; 'metactl cluster init' sets up TLS",
            _ => "a name, an IPv4 address, or an IPv6 address in brackets",
        };
        return Err(format!("\"{text}\" is not HOST or HOST:PORT ({advice})"));
    }
    let port =
        port.map(|port| parse_port(port).ok_or_else(|| format!("{text}: the port must be from 1 to 65534")));
    Ok((host, port.transpose()?))
}

pub(super) fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| (1..u16::MAX).contains(port))
}

fn is_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ip) => {
            ip.contains(':') && ip.chars().all(|char| char.is_ascii_hexdigit() || ":.".contains(char))
        }
        None => is_name(host),
    }
}

/// Whether `text` is valid as the name of a host or of a process.
pub(crate) fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|char| char.is_ascii_alphanumeric() || "._-".contains(char))
}

/// Rewrites the lines for the hosts and roles of `changed`, so that they list what `wanted` has there.
pub(crate) fn update(home: &Home, changed: &[Process], wanted: &[Process]) -> Result<(), Failure> {
    for Process { kind, host, .. } in changed {
        let is_there = |it: &&Process| it.kind == *kind && same_host(&it.host) == same_host(host);
        let ports: Vec<_> = wanted.iter().filter(is_there).map(|process| process.port).collect();
        let path = super::absolute_path(path(home, *kind));
        let text = with_ports(&read_text(&path)?, *kind, host, &ports);
        replace_file(&path, &text)?;
    }
    Ok(())
}

fn with_ports(text: &str, kind: Kind, host: &str, ports: &[u16]) -> String {
    let is_of_host = |line: &&str| {
        split_address(without_comment(line)).is_ok_and(|(it, _)| same_host(it) == same_host(host))
    };
    let at = text.lines().position(|line| is_of_host(&line)).unwrap_or(text.lines().count());
    let mut lines: Vec<_> = text.lines().filter(|line| !is_of_host(line)).map(str::to_owned).collect();
    let line = |port| if ports == [kind.default_port()] { host.to_owned() } else { format!("{host}:{port}") };
    lines.splice(at..at, ports.iter().map(line));
    lines.iter().flat_map(|line| [line, "\n"]).collect()
}

/// Writes the three lists as a tar archive.
pub(crate) fn pack(home: &Home, to: &mut dyn Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(to);
    Kind::ALL
        .into_iter()
        .try_for_each(|kind| archive.append_path_with_name(path(home, kind), file_name(kind)))?;
    archive.finish()
}

/// Writes a file atomically. It keeps its permissions.
pub(crate) fn replace_file(path: &Path, text: &str) -> Result<(), Failure> {
    let written = atomic_file::replace(path, 0o600, |file| {
        if let Ok(old) = fs::metadata(path) {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(text.as_bytes())
    });
    written.map_err(|error| Failure::of_file(path, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_changes_only_the_lines_of_its_host() {
        let text = "# a\nb # first\nA\nc\na:2389";
        let edit = |host, ports| with_ports(text, Kind::Replica, host, ports);
        assert_eq!(edit("a", &[2389]), "# a\nb # first\na:2389\nc\n");
        assert_eq!(edit("a", &[]), "# a\nb # first\nc\n");
        assert_eq!(edit("d", &[2379]), format!("{text}\nd\n"));
        assert_eq!(edit("c", &[2379, 2389]), "# a\nb # first\nA\nc:2379\nc:2389\na:2389\n");
    }
}
