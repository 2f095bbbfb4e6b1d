//! Decides whether a restore may begin, and which processes get the backup. Nothing here does I/O.

use std::collections::BTreeSet;
use std::path::Path;

use ctl_client::{
    address::without_scheme,
    cli::Globals,
    exit::{CONFLICT, Failure},
    show::one_line,
};
use kv_types::Revision;

use super::journal::Chosen;
use crate::{
    installation::{config, same_host, survey::Survey},
    setup::{Kind, Process},
    site::History,
};

/// Fails if the user has named a cluster that has none of the listed processes. The restore would stop another one.
pub(crate) fn check_named(globals: &Globals, listed: &[Process], directory: &Path) -> Result<(), Failure> {
    let mut named =
        globals.endpoints.iter().chain(&globals.dispatchers).map(|url| without_scheme(url)).peekable();
    let Some(first) = named.peek().copied() else { return Ok(()) };
    if named.any(|address| listed.iter().any(|process| process.address().eq_ignore_ascii_case(address))) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "the context or the flags name the cluster at {first}, but {} is the directory of another: name the right one \
         with --dir, or unset the context",
        directory.display()
    )))
}

/// Returns the processes on the hosts that take part. `without` has the hosts that the operator declares dead.
pub(crate) fn participants(
    listed: &[Process],
    survey: &Survey,
    without: &[String],
) -> Result<Vec<Process>, Failure> {
    let without: BTreeSet<_> = without.iter().map(|host| same_host(host)).collect();
    for host in &without {
        if listed.iter().all(|process| same_host(&process.host) != *host) {
            return Err(Failure::usage(format!("--without {host}: the cluster directory has no such host")));
        }
        if survey.host(host).is_some() || survey.rejecting.contains(host) {
            return Err(Failure::new(
                CONFLICT,
                format!("{host} is up, and may run jobs: omit --without {host}"),
            ));
        }
    }
    let is_present = |process: &&Process| !without.contains(&same_host(&process.host));
    let present: Vec<_> = listed.iter().filter(is_present).cloned().collect();
    if let Some((host, error)) = present.iter().find_map(|it| Some((&it.host, survey.error(&it.host)?))) {
        let error = one_line(error);
        return Err(match survey.rejecting.contains(&same_host(host)) {
            true => Failure::failed(error),
            false => Failure::unavailable(format!(
                "{error}; if the host is off and stays off, pass --without {host}"
            )),
        });
    }
    let replicas = |processes: &[Process]| processes.iter().filter(|it| it.kind == Kind::Replica).count();
    if replicas(&present) <= replicas(listed) / 2 {
        let text = format!(
            "only {} of {} replicas can be reached, so the others may still serve the old cluster: give new hosts the \
             addresses of the lost ones, or write a directory for other hosts with metactl cluster init; without a backup, use metactl \
             cluster recover --replace OLD=NEW",
            replicas(&present),
            replicas(listed)
        );
        return Err(Failure::new(CONFLICT, text));
    }
    if listed.iter().any(Process::runs_jobs) && !present.iter().any(Process::runs_jobs) {
        return Err(Failure::new(CONFLICT, "no node can be reached, so the packages cannot be restored"));
    }
    Ok(present)
}

/// The processes that get the backup. The others copy from them after they start.
#[derive(Clone, Copy)]
pub(crate) struct Seeds<'a> {
    pub replica: &'a Process,
    /// `None` if the cluster runs no jobs.
    pub node: Option<&'a Process>,
}

impl<'a> Seeds<'a> {
    /// Prefers a replica and a node on one host, so that the backup is sent once.
    pub(crate) fn choose(processes: &'a [Process]) -> Result<Self, Failure> {
        let nodes = || processes.iter().filter(|process| process.runs_jobs());
        let beside = |replica: &Process| nodes().find(|node| node.host == replica.host);
        let replicas = processes.iter().filter(|process| process.kind == Kind::Replica);
        let replica = replicas.min_by_key(|replica| beside(replica).is_none());
        let replica = replica.ok_or_else(|| Failure::usage("the cluster directory lists no replica"))?;
        Ok(Self { replica, node: beside(replica).or_else(|| nodes().next()) })
    }

    /// The process beside whose data the host of `process` keeps the backup.
    pub(crate) fn holder(self, process: &'a Process) -> &'a Process {
        if process.host == self.replica.host { self.replica } else { process }
    }

    pub(crate) fn holders(self) -> Vec<&'a Process> {
        [self.replica].into_iter().chain(self.node.filter(|node| node.host != self.replica.host)).collect()
    }
}

/// Fails if the cluster is known to have had only other ids than the backup's.
pub(crate) fn check_origin(history: &History, backup: &Chosen) -> Result<(), Failure> {
    if history.cluster_ids.is_empty() || history.cluster_ids.contains(&backup.cluster_id) {
        return Ok(());
    }
    let known: Vec<_> = history.cluster_ids.iter().map(String::as_str).collect();
    let text = format!(
        "{} is a backup of cluster {}, but the cluster directory knows only {}: check the backup and the directory, or \
         pass --allow-other-cluster",
        backup.location.display(),
        backup.cluster_id,
        known.join(", ")
    );
    Err(Failure::new(CONFLICT, text))
}

/// The revision at which the restored cluster begins. Adding `gap` to the backup's revision would not do: a second
/// restore of that backup would repeat the revisions of the first, and with them its fencing tokens.
pub(crate) fn first_revision(history: &History, backup: &Chosen, gap: Revision) -> Result<Revision, Failure> {
    let first = history.revision.max(backup.revision).checked_add(gap);
    first.ok_or_else(|| Failure::usage(format!("--bump-revision {gap} exceeds the range of revisions")))
}

/// Fails unless the printed config of `replica` names exactly the listed replicas, which become the members.
pub(crate) fn check_members(replica: &Process, printed: &str, listed: &[Process]) -> Result<(), Failure> {
    let initial: Vec<String> =
        serde_json::from_str(config::value(printed, "cluster.initial")).unwrap_or_default();
    let named: BTreeSet<_> =
        initial.iter().map(|member| member.split('=').next().unwrap_or_default()).collect();
    let replicas = || listed.iter().filter(|process| process.kind == Kind::Replica);
    if named == replicas().map(|it| it.name.as_str()).collect() {
        return Ok(());
    }
    let wanted: Vec<_> =
        replicas().map(|it| format!("{}={}", it.name, it.second_address().unwrap_or_default())).collect();
    let text = format!(
        "the config of {} on {} has other members than the cluster directory: set cluster.initial = {wanted:?} there",
        replica.name, replica.host
    );
    Err(Failure::new(CONFLICT, text))
}

/// Says why new nodes would not find the state of the Flink applications. `given` is `--flink-state-dir`.
pub(crate) fn flink_objection(history: &History, given: Option<&str>) -> Option<String> {
    let before = history.flink_state_dir.as_deref().filter(|before| Some(*before) != given)?;
    Some(match given {
        Some(given) => {
            format!("the cluster kept the state of Flink applications in {before}, not in {given}")
        }
        None => format!("the cluster ran Flink, so new nodes need --flink PATH --flink-state-dir {before}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::installation::survey::Host;

    /// Each word is `NAME@HOST`.
    fn processes(words: &str) -> Vec<Process> {
        let process = |word: &str| {
            let (name, host) = word.split_once('@').unwrap();
            let kind = Kind::of_process(name).unwrap();
            let second_port = (kind == Kind::Replica).then_some(2380);
            Process {
                name: name.to_owned(),
                kind,
                host: host.to_owned(),
                port: kind.default_port(),
                second_port,
            }
        };
        words.split(' ').map(process).collect()
    }

    fn backup(cluster_id: &str, revision: Revision) -> Chosen {
        Chosen {
            location: "/b".into(),
            created_ms: 0,
            cluster_id: cluster_id.to_owned(),
            revision,
            missing: Vec::new(),
        }
    }

    #[test]
    fn a_named_cluster_must_be_that_of_the_directory() {
        let listed = processes("replica-1@a dispatcher-1@b");
        let check = |endpoints: &str, dispatchers: &str| {
            let [endpoints, dispatchers] = [endpoints, dispatchers]
                .map(|urls| urls.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
            check_named(&Globals { endpoints, dispatchers, ..Globals::default() }, &listed, Path::new("/d"))
                .is_ok()
        };
        assert!(check("", "") && check("https://x:2379 https://a:2379", "") && check("", "https://b:8081"));
        assert!(!check("https://x:2379", "") && !check("a:2389", "https://x:8081"));
    }

    #[test]
    fn a_host_is_left_out_only_if_it_is_down_and_declared_dead() {
        let listed = processes("replica-1@a replica-2@b replica-3@c jobmaster-1@c jobmaster-2@d");
        let attempt = |down: &str, rejecting: &str, without: &str| {
            let mut survey = Survey::default();
            for host in ["a", "b", "c", "d"] {
                let is_read = !down.contains(host) && !rejecting.contains(host);
                survey
                    .hosts
                    .insert(host.to_owned(), is_read.then(Host::default).ok_or("no route".to_owned()));
            }
            survey.rejecting = rejecting.split_whitespace().map(str::to_owned).collect();
            let without: Vec<_> = without.split_whitespace().map(str::to_owned).collect();
            participants(&listed, &survey, &without).map(|found| found.len()).map_err(|it| it.to_string())
        };
        assert_eq!(attempt("", "", ""), Ok(5));
        assert_eq!(attempt("c", "", "C"), Ok(3));
        for (down, rejecting, without, error) in [
            ("c", "", "", "pass --without c"),
            ("", "", "c", "c is up"),
            ("", "c", "c", "c is up"),
            ("", "", "e", "no such host"),
            ("a b", "", "a b", "only 1 of 3 replicas"),
            ("c d", "", "c d", "no node can be reached"),
        ] {
            let found = attempt(down, rejecting, without).unwrap_err();
            assert!(found.contains(error), "{found}");
        }
        assert_eq!(attempt("", "c", ""), Err("no route".to_owned()));
    }

    #[test]
    fn the_backup_goes_to_as_few_hosts_as_possible() {
        for (layout, node, holders) in [
            ("replica-1@a replica-2@b jobmaster-1@c jobmaster-2@b", Some("jobmaster-2"), "replica-2"),
            (
                "replica-1@a replica-2@b dispatcher-1@a jobmaster-1@c",
                Some("jobmaster-1"),
                "replica-1 jobmaster-1",
            ),
            ("replica-1@a", None, "replica-1"),
        ] {
            let processes = processes(layout);
            let seeds = Seeds::choose(&processes).unwrap();
            assert_eq!(seeds.node.map(|it| it.name.as_str()), node);
            assert_eq!(
                seeds.holders().iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(" "),
                holders
            );
            assert!(seeds.node.is_none_or(|node| seeds.holders().contains(&seeds.holder(node))));
        }
    }

    #[test]
    fn a_backup_must_have_an_id_that_the_cluster_has_had() {
        let mut history = History::default();
        check_origin(&history, &backup("ab", 1)).unwrap();
        history.add_cluster(0xcd);
        assert_eq!(check_origin(&history, &backup("ab", 1)).unwrap_err().code, CONFLICT);
        history.add_cluster(0xab);
        check_origin(&history, &backup("ab", 1)).unwrap();
    }

    #[test]
    fn a_second_restore_of_a_backup_repeats_no_revision() {
        let mut history = History::default();
        let first = first_revision(&history, &backup("ab", 7), 1000).unwrap();
        history.add_revision(first);
        history.add_revision(9);
        assert_eq!((first, first_revision(&history, &backup("ab", 7), 1000).unwrap()), (1007, 2007));
        assert!(first_revision(&history, &backup("ab", 7), Revision::MAX).is_err());
    }

    #[test]
    fn the_members_must_be_the_listed_replicas() {
        let listed = processes("replica-1@a replica-4@d jobmaster-1@a");
        let check =
            |list: &str| check_members(&listed[0], &format!("cluster.initial = {list}  # f:1\n"), &listed);
        check(r#"["replica-4=10.1.0.4:2380", "replica-1=a:2380"]"#).unwrap();
        for stale in ["[]", r#"["replica-1=a:2380", "replica-2=b:2380"]"#] {
            let error = check(stale).unwrap_err().to_string();
            assert!(
                error.contains(r#"cluster.initial = ["replica-1=a:2380", "replica-4=d:2380"]"#),
                "{error}"
            );
        }
    }

    #[test]
    fn new_nodes_need_the_state_directory_of_the_old_ones() {
        let mut history = History::default();
        assert_eq!(flink_objection(&history, Some("/state")), None);
        history.flink_state_dir = Some("/state".to_owned());
        assert_eq!(flink_objection(&history, Some("/state")), None);
        assert!(flink_objection(&history, None).unwrap().ends_with("--flink-state-dir /state"));
        assert!(flink_objection(&history, Some("/other")).unwrap().ends_with("in /state, not in /other"));
    }
}
