//! Gives each line of a host list the name and the ports that its host's disk has.
//!
//! A line's position only names a process that has never run. Otherwise editing a list would start processes on new,
//! empty directories.
//!
//! The first rule that applies names a line's process:
//!
//! 1. The directory on its host that was last used with the line's address.
//! 2. A directory on its host that no other line uses, as after a changed address.
//! 3. The name under which this machine last started that host and port, as after a wiped disk.
//! 4. The line's position, or the next free number if that name was used.
//!
//! Of identical lines, the process with the highest default port is dropped first.

use std::collections::BTreeSet;
use std::fs;

use super::lists::{at_place, nth_port};
use super::survey::{Data, Record, Source, Survey};
use super::{Entry, Home, Layout, inventory, same_host};
use crate::setup::{HOSTING_PORT, Kind, PORT_STEP, Process};

/// The default ports of a role lie within this distance from its first.
const DEFAULT_PORTS: u16 = 1000;

/// Returns `listed` with the names and ports that follow from the hosts in `survey`.
pub(crate) fn assign_names(home: &Home, listed: &Layout, survey: &Survey) -> Layout {
    let mut layout = listed.clone();
    if layout.is_secured {
        inventory::match_records(&mut layout, survey);
        return layout;
    }
    let remembered = home.remembered();
    let of_kind = |kind| {
        let lines = listed.of_kind(kind).map(Line::new).collect();
        Matching { kind, lines, survey, remembered: &remembered }.assign()
    };
    layout.entries = Kind::ALL.into_iter().flat_map(of_kind).collect();
    layout
}

impl Home {
    /// Records on this machine where a process was started, for when its disk is unreachable or has been wiped.
    pub(crate) fn remember(&self, Process { name, host, port, second_port, .. }: &Process) {
        let line = format!("{name} {}:{port} {} 0 -\n", same_host(host), second_port.unwrap_or(HOSTING_PORT));
        let run = self.path.join("run");
        // The scripts also work from an archive that this user cannot write to.
        let _ = fs::create_dir_all(&run).and_then(|()| fs::write(run.join(format!("{name}.host")), line));
    }

    /// What [`Self::remember`] has recorded.
    pub(crate) fn remembered(&self) -> Vec<Record> {
        let files =
            fs::read_dir(self.path.join("run")).into_iter().flatten().flatten().map(|entry| entry.path());
        let files: BTreeSet<_> =
            files.filter(|path| path.extension().is_some_and(|end| end == "host")).collect();
        let parse = |text: String| {
            let mut words = text.split_whitespace();
            let name = words.next()?;
            let mut record = Record::new(name, Kind::of_process(name)?);
            record.locate(words.next().unwrap_or_default(), Source::None);
            record.node_port = words.next().and_then(|port| port.parse().ok()).unwrap_or(0);
            Some(record)
        };
        files.iter().filter_map(|path| parse(fs::read_to_string(path).ok()?)).collect()
    }
}

impl Record {
    /// Whether the name is one that a line can get: the role and a number.
    pub(crate) fn is_numbered(&self) -> bool {
        self.name.split_once('-').is_some_and(|(_, number)| number.parse::<u64>().is_ok())
    }
}

/// How a record must resemble a line.
#[derive(Clone, Copy, PartialEq)]
enum Rule {
    /// It has the line's host and port.
    Address,
    /// It has the line's host and any default port, and the line names no port.
    Host,
    /// It has the line's port, on a disk whose host has changed its address.
    Port,
}

struct Line<'a> {
    listed: &'a Entry,
    host: String,
    name: Option<String>,
    record: Option<&'a Record>,
    problem: Option<String>,
}

impl<'a> Line<'a> {
    fn new(listed: &'a Entry) -> Self {
        Self { listed, host: same_host(&listed.process.host), name: None, record: None, problem: None }
    }

    fn is_open(&self) -> bool {
        self.name.is_none() && self.problem.is_none()
    }

    /// Takes the only record, or the one that the line's position names.
    fn pick(&mut self, found: &[&'a Record]) {
        match found.iter().find(|record| found.len() == 1 || record.name == self.listed.process.name) {
            Some(record) => (self.name, self.record) = (Some(record.name.clone()), Some(*record)),
            None if found.is_empty() => {}
            None => {
                let names: Vec<_> = found.iter().map(|record| record.name.as_str()).collect();
                self.problem = Some(format!(
                    "{} has the data directories {}, and it is unknown which belongs to this line: move the unused \
                     ones out of the data directory",
                    self.host,
                    names.join(" ")
                ));
            }
        }
    }
}

/// The lines of one list.
struct Matching<'a> {
    kind: Kind,
    lines: Vec<Line<'a>>,
    survey: &'a Survey,
    remembered: &'a [Record],
}

impl<'a> Matching<'a> {
    fn assign(mut self) -> Vec<Entry> {
        let (survey, remembered) = (self.survey, self.remembered);
        let exact = [Rule::Address, Rule::Host];
        self.match_all(&exact, |host| survey.records(host));
        self.match_all(&exact, |host| if survey.host(host).is_none() { remembered } else { &[] });
        self.match_all(&[Rule::Port], |host| survey.records(host));
        (0..self.lines.len()).for_each(|index| self.adopt(index));
        self.match_all(&exact, |_| remembered);
        self.name_new_lines();
        let entry = |(line, (port, place)): (&Line, (u16, usize))| Entry {
            process: at_place(
                line.name.clone().unwrap_or_default(),
                self.kind,
                &line.listed.process.host,
                port,
                place,
            ),
            has_port: line.listed.has_port,
            problem: line.problem.clone().or_else(|| survey.error(&line.host).map(str::to_owned)),
            record: line.record.cloned(),
        };
        self.lines.iter().zip(self.ports().into_iter().zip(self.places())).map(entry).collect()
    }

    fn owner(&self, name: &str) -> Option<&Line<'a>> {
        self.lines.iter().find(|line| line.name.as_deref() == Some(name))
    }

    fn is_default_port(&self, port: u16) -> bool {
        let distance = port.checked_sub(self.kind.default_port());
        distance.is_some_and(|distance| distance < DEFAULT_PORTS && usize::from(distance) % PORT_STEP == 0)
    }

    fn match_all(&mut self, rules: &[Rule], records: impl Fn(&str) -> &'a [Record]) {
        for &rule in rules {
            for index in 0..self.lines.len() {
                if self.lines[index].is_open() {
                    let found = self.candidates(&self.lines[index], records(&self.lines[index].host), rule);
                    self.lines[index].pick(&found);
                }
            }
        }
    }

    fn candidates(&self, line: &Line, records: &'a [Record], rule: Rule) -> Vec<&'a Record> {
        let fits = |record: &&Record| {
            let has_host = !record.host.is_empty()
                && (record.host == line.host || record.host == self.survey.address(&line.host));
            let has_port = record.port == line.listed.process.port;
            match rule {
                Rule::Address => has_host && has_port,
                Rule::Host => has_host && !line.listed.has_port && self.is_default_port(record.port),
                Rule::Port => has_port && record.data != Data::Absent && record.is_numbered(),
            }
        };
        let free =
            records.iter().filter(|record| record.kind == self.kind && self.owner(&record.name).is_none());
        let mut found: Vec<_> = free.filter(fits).collect();
        let best = found.iter().map(|record| record.source).max();
        match rule {
            Rule::Host => found.truncate(1),
            Rule::Address | Rule::Port => found.retain(|record| Some(record.source) == best),
        }
        found
    }

    /// Takes a directory that no address led to, or sets a problem if another host has a directory of the same name.
    fn adopt(&mut self, index: usize) {
        if !self.lines[index].is_open() {
            return;
        }
        let host = self.lines[index].host.clone();
        let open = self.lines.iter().filter(|line| line.host == host && line.is_open()).count();
        let (mut found, mut problem) = (Vec::new(), None);
        let has_data = |it: &&Record| it.kind == self.kind && it.is_numbered() && it.data != Data::Absent;
        for record in self.survey.records(&host).iter().filter(has_data) {
            match self.owner(&record.name) {
                None => found.push(record),
                Some(owner)
                    if record.data != Data::Empty && owner.record.is_none_or(|it| it.data != record.data) =>
                {
                    problem = Some(format!(
                        "both {host} and {} have a data directory {}: move the unused one out of the data directory",
                        owner.host, record.name
                    ));
                }
                Some(_) => {}
            }
        }
        match found.len() {
            0 => self.lines[index].problem = problem,
            count => self.lines[index].pick(&found[..if count > open { count } else { 1 }]),
        }
    }

    /// Names the remaining lines by their position, or by the next number if another process has had that name.
    fn name_new_lines(&mut self) {
        let records = self.survey.all_records().map(|(_, record)| record).chain(self.remembered);
        let known: BTreeSet<_> = records.map(|record| &record.name).collect();
        let mut number = self.lines.len();
        for index in 0..self.lines.len() {
            if self.lines[index].name.is_some() {
                continue;
            }
            let mut name = self.lines[index].listed.process.name.clone();
            while known.contains(&name) || self.owner(&name).is_some() {
                name = format!("{}-{number}", self.kind.name());
                number += 1;
            }
            self.lines[index].name = Some(name);
        }
    }

    /// A process keeps its default port when the lines before it change. A new one gets the next free one.
    fn ports(&self) -> Vec<u16> {
        let written = |line: &Line| line.listed.has_port.then_some(line.listed.process.port);
        let kept =
            |line: &Line| line.record.map(|record| record.port).filter(|port| self.is_default_port(*port));
        self.allot(written, kept, |line, tries| nth_port(line.listed.process.port, tries))
    }

    /// The same for a dispatcher's place on its host, which decides its node port.
    fn places(&self) -> Vec<usize> {
        let place = |port: u16| Some(usize::from(port.checked_sub(HOSTING_PORT)?) / PORT_STEP);
        let listed = |line: &Line| line.listed.process.second_port.and_then(place).unwrap_or(0);
        self.allot(|_| None, |line| place(line.record?.node_port), |line, tries| listed(line) + tries)
    }

    /// Gives each line a value that is unique on its host: the fixed one, the one it had, or the first free one.
    fn allot<T: Copy + Ord + Default>(
        &self,
        fixed: impl Fn(&Line) -> Option<T>,
        kept: impl Fn(&Line) -> Option<T>,
        nth: impl Fn(&Line, usize) -> T,
    ) -> Vec<T> {
        let mut taken: BTreeSet<_> =
            self.lines.iter().filter_map(|line| Some((&line.host, fixed(line)?))).collect();
        let mut values = Vec::new();
        for line in &self.lines {
            values
                .push(fixed(line).or_else(|| kept(line).filter(|value| taken.insert((&line.host, *value)))));
        }
        for (line, value) in self.lines.iter().zip(&mut values).filter(|(_, value)| value.is_none()) {
            let mut tries = (0..=self.lines.len()).map(|tries| nth(line, tries));
            *value = tries.find(|value| taken.insert((&line.host, *value)));
        }
        values.into_iter().map(Option::unwrap_or_default).collect()
    }
}
