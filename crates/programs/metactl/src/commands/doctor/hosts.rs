//! Reads over ssh what the checklist needs of the hosts. Each error is the reason why an item could not be checked.

use std::ops::RangeInclusive;

use installer::{
    installation::{config, in_parallel, inventory, survey::Survey},
    setup::{Kind, Process},
    site::{Script, Site},
};

pub(super) struct Hosts {
    site: Site,
    listed: Vec<Process>,
    survey: Survey,
}

/// Why the hosts were not read.
pub(super) enum Unread {
    NoDirectory,
    StartScripts,
    /// No command has reached the hosts, so something else copies the files of the cluster directory to them.
    NotManaged,
}

impl Unread {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::NoDirectory => {
                "this needs the cluster directory: run the command as the user who has it, or set METASTORE_SECURE_DIR"
            }
            Self::StartScripts => "this needs hosts on which systemd runs the processes",
            Self::NotManaged => "metactl has not installed the hosts, so it does not read them over ssh",
        }
    }
}

impl Hosts {
    pub(crate) fn visit(installation: Option<(Site, Vec<Process>)>) -> Result<Self, Unread> {
        let (site, listed) = installation.ok_or(Unread::NoDirectory)?;
        if site.systemd.is_none() {
            let uses_scripts = site.home.path.join("secrets").join(inventory::FILE).exists();
            return Err(if uses_scripts { Unread::StartScripts } else { Unread::NotManaged });
        }
        let mut survey = site.survey();
        survey.add(&site.home, listed.iter().map(|process| process.host.as_str()));
        Ok(Self { site, listed, survey })
    }

    fn why_unread(&self, Process { name, host, .. }: &Process) -> String {
        self.survey.error(host).map_or_else(|| format!("{host} has no config of {name}"), str::to_owned)
    }

    /// Names the processes whose hosts have other settings than the cluster directory.
    pub(crate) fn unsaved_configs(&self) -> Result<Vec<String>, String> {
        let mut unsaved = Vec::new();
        for process in &self.listed {
            let text = self.survey.config_file(process).ok_or_else(|| self.why_unread(process))?;
            if !self.site.is_saved(process, text) {
                unsaved.push(process.name.clone());
            }
        }
        Ok(unsaved)
    }

    /// Returns the ids of the jobs whose Flink processes listen outside the range of their nodes.
    pub(crate) fn jobs_outside_range(&self) -> Result<Vec<String>, String> {
        let nodes: Vec<_> = self.listed.iter().filter(|process| process.runs_jobs()).collect();
        let of_node = |node: &&Process| {
            let printed = self.survey.host(&node.host).and_then(|host| host.configs.get(&node.kind));
            let range =
                config::value(printed.ok_or_else(|| self.why_unread(node))?, "engine.flink.listen-range");
            let listeners = self.site.operate(&node.host, Script::Units, &["flink_ports"], None);
            let listeners = listeners.map_err(|failure| format!("{}: {failure}", node.host))?;
            Ok(outside(&listeners, node.kind, parse_range(range).as_ref()))
        };
        Ok(in_parallel(&nodes, of_node).into_iter().collect::<Result<Vec<_>, String>>()?.concat())
    }
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-')?;
    Some(first.trim().parse().ok()?..=last.trim().parse().ok()?)
}

/// Reads the output of `flink_ports`. A process gets all of Flink's ports from the range or none, so one port inside it
/// is enough. Its other ports are the job's own, such as that of a metrics reporter.
fn outside(listeners: &str, kind: Kind, range: Option<&RangeInclusive<u16>>) -> Vec<String> {
    let is_inside = |port: &&str| {
        u16::from_str_radix(port, 16).is_ok_and(|port| range.is_some_and(|range| range.contains(&port)))
    };
    let mut jobs = Vec::new();
    for line in listeners.lines() {
        if let [role, job, ports @ ..] = &line.split(' ').collect::<Vec<_>>()[..]
            && *role == kind.name()
            && !ports.is_empty()
            && !ports.iter().any(is_inside)
        {
            jobs.push((*job).to_owned());
        }
    }
    jobs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_outside_only_if_none_of_its_ports_is_in_the_range() {
        let listeners = "jobmaster old 9C41 A1B2\njobmaster reporting 4E20 2421\njobmaster starting\ndispatcher other 9C42\n";
        assert_eq!(outside(listeners, Kind::Jobmaster, parse_range("20000 - 20999").as_ref()), ["old"]);
    }
}
