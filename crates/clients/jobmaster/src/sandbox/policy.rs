//! Turns the `job.sandbox.*` paths into a job's root file system, and rejects paths that would undermine it.
//!
//! Always hidden are the node's config, key and password files with their directories, `work-dir`, `data-dir`,
//! `web.tmpdir`, `/etc/metastore`, `/var/lib/metastore`, and the start scripts' `secure/`, `secrets/`, `data/` and
//! `log/`. A visible path below a hidden directory stays visible. A visible directory that contains a hidden path
//! shows the entries that it had when the attempt started.
//!
//! Under Landlock, a temporary directory of the host is closed if it contains a hidden or read-only path. Each
//! read-only `open` then passes through the job guard, so a signal can interrupt it.

use std::path::{Path, PathBuf};

use job_guard::sandbox::{Bind, Root};
use job_guard::spec::AttemptDir;
use server_runtime::ConfigError;

use super::account::{WRITE, permits};
use super::defaults::{DEVICE_LINKS, HIDDEN_PATHS, HOST_READ_PATHS, HOST_TMP_PATHS, system_paths};
use super::paths::{Hidden, Resolved, Visible};
use super::resolver;
use crate::config::NodeConfig;
use crate::config::sandbox::{Account, secrets_of};

const READ_KEY: &str = "job.sandbox.read-paths";
const WRITE_KEY: &str = "job.sandbox.write-paths";

/// The paths that all jobs of a node share. It is resolved again for each attempt, because links can change.
pub(super) struct Policy {
    readable: Vec<Resolved>,
    writable: Vec<Resolved>,
    hidden: Hidden,
    /// The readable paths of the system and of `job.sandbox.read-paths`, as they are named.
    named: Vec<PathBuf>,
    /// The directory of the copies of the resolver's files.
    resolver: Resolved,
}

impl Policy {
    /// `tools` are the installations of Java and Flink.
    pub(crate) fn of(config: &NodeConfig, tools: &[PathBuf]) -> Result<Self, ConfigError> {
        let mut hidden = secrets_of(config);
        hidden.extend(config.sandbox.hidden_paths.iter().cloned().chain(HIDDEN_PATHS.map(String::from)));
        let hidden = Hidden::new(hidden.iter().map(Path::new));
        let work_dir = Resolved::of(&config.work_dir).path;
        let configured = |key: &'static str, paths: &[String]| -> Result<Vec<Resolved>, ConfigError> {
            let resolve = |text: &String| {
                let resolved = Resolved::of(Path::new(text));
                let reason = match resolved.path.metadata() {
                    Err(error) => error.to_string(),
                    Ok(_) if resolved.path.parent().is_none() => "name the directories that jobs need".into(),
                    Ok(_) if resolved.path.starts_with(&work_dir) => "it is inside work-dir".into(),
                    Ok(_) if hidden.contains(&resolved.path) => "it is hidden from jobs".into(),
                    Ok(_) => return Ok(resolved),
                };
                Err(ConfigError::invalid(key, format!("cannot share {text}: {reason}")))
            };
            paths.iter().map(resolve).collect()
        };
        let mut readable = configured(READ_KEY, &config.sandbox.read_paths)?;
        let mut named = system_paths();
        readable.extend(named.iter().chain(tools).map(|path| Resolved::of(path)));
        named.extend(config.sandbox.read_paths.iter().map(PathBuf::from));
        let (writable, resolver) = (
            configured(WRITE_KEY, &config.sandbox.write_paths)?,
            Resolved::of(&resolver::copies_in(&work_dir)),
        );
        let policy = Self { readable, writable, hidden, named, resolver };
        policy.check_writable()?;
        Ok(policy)
    }

    /// A job could replace anything inside a writable directory with a link, and so choose what the next job sees.
    fn check_writable(&self) -> Result<(), ConfigError> {
        for dir in &self.writable {
            let others = self.writable.iter().filter(|other| !std::ptr::eq(*other, dir));
            let mut all = self.hidden.paths.iter().chain(&self.readable).chain(others);
            if let Some(inner) = all.find(|other| other.depends_on(&dir.path)) {
                let text = format!(
                    "{} contains {} or a link to it, which jobs must not replace; use a separate directory",
                    dir.path.display(),
                    inner.path.display()
                );
                return Err(ConfigError::invalid(WRITE_KEY, text));
            }
        }
        Ok(())
    }

    /// Lets one job write to a directory that the node has made for it, which may be inside the work directory.
    pub(crate) fn add_own(&mut self, dir: &Path) {
        self.writable.push(Resolved::of(dir));
    }

    /// Returns true if `path` leads to a hidden file.
    pub(crate) fn hides(&self, path: &Path) -> bool {
        self.hidden.contains(&Resolved::of(path).path)
    }

    /// Returns true if every job sees `path`, which need not exist.
    pub(crate) fn shares(&self, path: &Path) -> bool {
        let resolved = Resolved::of(path);
        let shows = |dir: &Resolved| resolved.is_within(dir) && !self.hidden.omits(&dir.path, &resolved.path);
        self.readable.iter().any(shows) || self.writable.iter().any(|dir| resolved.is_within(dir))
    }

    /// Returns true if a path without links contains a hidden one, or is inside one. A hidden directory that contains
    /// `visible_dir` does not count.
    pub(crate) fn overlaps_hidden(&self, path: &Path, visible_dir: Option<&Path>) -> bool {
        self.hidden.paths.iter().map(|hidden| &hidden.path).any(|hidden| {
            hidden.starts_with(path)
                || (path.starts_with(hidden) && !visible_dir.is_some_and(|dir| dir.starts_with(hidden)))
        })
    }

    /// Returns the shared writable paths whose mode does not let `user` write.
    pub(crate) fn unwritable(&self, user: &Account) -> Vec<&Path> {
        let paths = self.writable.iter().map(|resolved| resolved.path.as_path());
        paths.filter(|path| !permits(user, path, WRITE)).collect()
    }

    /// Returns the paths that one attempt sees. `inputs` are its own read-only paths.
    fn visible(&self, dir: &AttemptDir, inputs: &[PathBuf], user: &Account) -> Visible {
        let mut visible = Visible::default();
        self.readable.iter().for_each(|path| visible.add_without(path, &self.hidden, user));
        self.writable.iter().for_each(|path| visible.add(path, true));
        inputs.iter().for_each(|path| visible.add(&Resolved::of(path), false));
        for path in [dir.current_dir(), dir.signal_dir()] {
            visible.add(&Resolved::of(&path), true);
        }
        visible
    }

    /// Returns the paths that one attempt may open if it stays on the host's file system.
    pub(crate) fn landlock_paths(&self, dir: &AttemptDir, inputs: &[PathBuf], user: &Account) -> Vec<Bind> {
        let mut visible = self.visible(dir, inputs, user);
        for path in HOST_READ_PATHS {
            visible.add(&Resolved::of(Path::new(path)), false);
        }
        visible.add(&Resolved::of(&dir.tmp_dir()), true);
        // A rule covers everything below its directory, so one that holds a protected path stays closed.
        let protected = || self.hidden.paths.iter().chain(&self.readable);
        for tmp in HOST_TMP_PATHS.map(|path| Resolved::of(Path::new(path))) {
            if !protected().any(|path| path.depends_on(&tmp.path)) {
                visible.add(&tmp, true);
            }
        }
        visible.binds()
    }

    /// Returns the readable paths that are single files, which the host may replace while a job runs.
    pub(crate) fn single_files(&self) -> Vec<PathBuf> {
        let all = self.named.iter().cloned().chain(HOST_READ_PATHS.map(PathBuf::from));
        all.filter(|path| path.is_file() && !self.hides(path)).collect()
    }

    /// Returns the root file system of one attempt.
    pub(crate) fn root(&self, dir: &AttemptDir, inputs: &[PathBuf], user: &Account) -> Root {
        let mut visible = self.visible(dir, inputs, user);
        let files = resolver::FILES.map(|name| (Path::new("/etc").join(name), self.resolver.path.join(name)));
        // The directory has the copies of all of them.
        if !files.iter().any(|(file, _)| self.hides(file)) {
            visible.add(&self.resolver, false);
            files
                .into_iter()
                .filter(|(_, copy)| copy.is_file())
                .for_each(|(file, copy)| visible.redirect(&file, copy));
        }
        visible.drop_nested();
        let mut links = visible.links();
        links.extend(DEVICE_LINKS.map(|(link, target)| (link.into(), target.into())));
        // The JVM takes user.name and user.home from here.
        let Account { name, uid, gid, .. } = user;
        let passwd = format!("{name}:x:{uid}:{gid}::{}:/bin/sh\n", dir.current_dir().display());
        Root {
            staging: Resolved::of(&dir.root_dir()).path,
            tmp: dir.tmp_dir(),
            binds: visible.binds(),
            links,
            files: vec![("/etc/passwd".into(), passwd)],
        }
    }
}
