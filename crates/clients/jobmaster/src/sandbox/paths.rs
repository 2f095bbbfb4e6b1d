//! Computes which paths of the host a job sees.
//!
//! A hidden path is left out, not covered with a mount: a rename on the host would remove or move that mount. A visible
//! directory that contains one is therefore replaced by its other entries.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use job_guard::sandbox::Bind;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

use super::account::{EXECUTE, READ, permits};
use crate::config::sandbox::Account;

/// The kernel's limit on the symbolic links in one path.
const MAX_LINKS: usize = 40;
/// A job has its own of these, which a visible `/var` or `/dev` must not replace.
const HOST_TMP: [&str; 2] = ["/var/tmp", "/dev/shm"];

/// A path without symbolic links, and the links that lead to it.
pub(super) struct Resolved {
    pub path: PathBuf,
    links: Vec<(PathBuf, PathBuf)>,
}

impl Resolved {
    /// Resolves as much of `path` as exists.
    pub(crate) fn of(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        if is_direct(&path) {
            return Self { path: path.components().collect(), links: Vec::new() };
        }
        let mut resolved = Self { path: "/".into(), links: Vec::new() };
        resolved.follow(&path);
        resolved
    }

    fn follow(&mut self, path: &Path) {
        for component in path.components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => drop(self.path.pop()),
                other => self.path.push(other),
            }
            if self.links.len() < MAX_LINKS
                && let Ok(target) = fs::read_link(&self.path)
            {
                self.links.push((self.path.clone(), target.clone()));
                self.path.pop();
                self.follow(&target);
            }
        }
    }

    /// Returns true if a job that sees `dir` can follow the whole way to this path.
    pub(crate) fn is_within(&self, dir: &Self) -> bool {
        let is_visible =
            |link: &(PathBuf, PathBuf)| dir.links.contains(link) || link.0.starts_with(&dir.path);
        self.path.starts_with(&dir.path) && self.links.iter().all(is_visible)
    }

    /// Returns true if the path, or a link on the way to it, is `dir` or inside it.
    pub(crate) fn depends_on(&self, dir: &Path) -> bool {
        self.path.starts_with(dir) || self.links.iter().any(|(link, _)| link.starts_with(dir))
    }
}

/// Returns true if the path is known to have no link and no `..`. Each attempt resolves about a hundred paths, and this
/// replaces a system call for each of their components.
fn is_direct(path: &Path) -> bool {
    let open =
        || openat2(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::NO_SYMLINKS);
    path.is_absolute()
        && !path.components().any(|component| component == Component::ParentDir)
        && matches!(open(), Ok(_) | Err(Errno::NOENT))
}

/// The paths that jobs do not see.
pub(super) struct Hidden {
    pub paths: Vec<Resolved>,
    /// Visible only if named explicitly: the directories of hidden files, which tend to hold other keys and copies.
    unless_named: Vec<PathBuf>,
}

impl Hidden {
    pub(crate) fn new<'a>(paths: impl Iterator<Item = &'a Path>) -> Self {
        let mut hidden = Self { paths: Vec::new(), unless_named: HOST_TMP.map(PathBuf::from).to_vec() };
        for path in paths {
            let resolved = Resolved::of(path);
            if resolved.path.is_file() {
                let parents = [path.parent(), resolved.path.parent()].into_iter().flatten();
                let parents = parents.map(|dir| Resolved::of(&Path::new(".").join(dir)).path);
                hidden.unless_named.extend(parents);
            }
            hidden.paths.push(resolved);
        }
        hidden
    }

    /// Returns true if this resolved path is hidden.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.paths.iter().any(|hidden| hidden.path == path)
    }

    /// Returns true if `path` is left out of the visible directory `dir`.
    pub(crate) fn omits(&self, dir: &Path, path: &Path) -> bool {
        let mut all = self.paths.iter().map(|hidden| &hidden.path).chain(&self.unless_named);
        all.any(|hidden| hidden != dir && hidden.starts_with(dir) && path.starts_with(hidden))
    }

    fn has_any_below(&self, dir: &Path) -> bool {
        let all = self.paths.iter().map(|hidden| &hidden.path).chain(&self.unless_named);
        all.into_iter().any(|path| path != dir && path.starts_with(dir))
    }
}

/// The binds and links of a job's root file system.
#[derive(Default)]
pub(super) struct Visible {
    /// Whether each path is writable. The order puts parents first.
    binds: BTreeMap<PathBuf, bool>,
    links: BTreeMap<PathBuf, PathBuf>,
}

impl Visible {
    /// Adds a path with all its content, if it exists.
    pub(crate) fn add(&mut self, resolved: &Resolved, is_writable: bool) {
        if resolved.path.exists() {
            self.links.extend(resolved.links.iter().cloned());
            self.binds.insert(resolved.path.clone(), is_writable);
        }
    }

    /// Adds a path read-only, without what is hidden, if it exists.
    pub(crate) fn add_without(&mut self, resolved: &Resolved, hidden: &Hidden, user: &Account) {
        if resolved.path.exists() && !hidden.contains(&resolved.path) {
            self.links.extend(resolved.links.iter().cloned());
            self.add_entries(&resolved.path, hidden, user);
        }
    }

    fn add_entries(&mut self, path: &Path, hidden: &Hidden, user: &Account) {
        if !hidden.has_any_below(path) {
            self.binds.insert(path.to_owned(), false);
            return;
        }
        // The directory's replacement is open to all, so its own permissions are applied here.
        if !permits(user, path, READ | EXECUTE) {
            return;
        }
        for entry in fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if hidden.contains(&entry) || hidden.unless_named.contains(&entry) {
                continue;
            }
            match fs::read_link(&entry) {
                Ok(target) => drop(self.links.insert(entry, target)),
                Err(_) => self.add_entries(&entry, hidden, user),
            }
        }
    }

    /// Replaces a visible file with a link to `copy`, which must be visible too.
    pub(crate) fn redirect(&mut self, file: &Path, copy: PathBuf) {
        // A file inside a visible directory is always current.
        if !file.ancestors().skip(1).any(|dir| self.binds.contains_key(dir)) {
            self.binds.remove(file);
            self.links.insert(file.to_owned(), copy);
        }
    }

    /// Drops the read-only paths that a read-only bind already shows, because each would cost a mount.
    pub(crate) fn drop_nested(&mut self) {
        let is_shown =
            |path: &Path| path.ancestors().skip(1).find_map(|dir| self.binds.get(dir)) == Some(&false);
        let nested = self.binds.iter().filter(|(path, is_writable)| !**is_writable && is_shown(path));
        for path in Vec::from_iter(nested.map(|(path, _)| path.clone())) {
            self.binds.remove(&path);
        }
    }

    pub(crate) fn binds(&self) -> Vec<Bind> {
        self.binds
            .iter()
            .map(|(path, is_writable)| Bind {
                path: path.clone(),
                is_writable: *is_writable,
                is_replaceable: false,
            })
            .collect()
    }

    pub(crate) fn links(&self) -> Vec<(PathBuf, PathBuf)> {
        self.links.clone().into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_link_is_found_wherever_it_is_in_a_path() {
        let scratch = tempfile::tempdir().unwrap();
        let top = scratch.path().canonicalize().unwrap();
        fs::create_dir(top.join("dir")).unwrap();
        symlink("dir", top.join("link")).unwrap();
        symlink("gone", top.join("dangling")).unwrap();
        for (path, expected, links) in [
            ("dir/./", "dir", 0),
            ("missing/file", "missing/file", 0),
            ("link", "dir", 1),
            ("link/missing", "dir/missing", 1),
            ("dangling/file", "gone/file", 1),
            ("missing/../link", "dir", 1),
        ] {
            let resolved = Resolved::of(&top.join(path));
            assert_eq!((resolved.path, resolved.links.len()), (top.join(expected), links), "{path}");
        }
    }

    #[test]
    fn a_nested_path_is_mounted_only_if_that_changes_what_a_job_may_do() {
        let all = [
            ("/a", false),
            ("/a/b", false),
            ("/a/b/c", false),
            ("/a/w", true),
            ("/a/w/r", false),
            ("/ab", false),
        ];
        let binds = all.map(|(path, is_writable)| (PathBuf::from(path), is_writable)).into();
        let mut visible = Visible { binds, ..Visible::default() };
        visible.drop_nested();
        assert_eq!(
            Vec::from_iter(visible.binds.into_keys()),
            ["/a", "/a/w", "/a/w/r", "/ab"].map(PathBuf::from)
        );
    }

    #[test]
    fn a_directory_with_a_hidden_path_is_replaced_by_its_other_entries() {
        let scratch = tempfile::tempdir().unwrap();
        let top = scratch.path().canonicalize().unwrap();
        for file in
            ["etc/app/keys/tls.key", "etc/app/keys/old.key", "etc/app/open", "etc/lib/a", "etc/data/x"]
        {
            fs::create_dir_all(top.join(file).parent().unwrap()).unwrap();
            fs::write(top.join(file), "").unwrap();
        }
        symlink("app/../app/keys", top.join("etc/current")).unwrap();
        symlink("loop", top.join("loop")).unwrap();
        let paths = ["etc/current/tls.key", "etc/data", "loop"].map(|path| top.join(path));
        let hidden = Hidden::new(paths.iter().map(PathBuf::as_path));
        let visible_of = |path: &str| {
            let mut visible = Visible::default();
            visible.add_without(&Resolved::of(&top.join(path)), &hidden, &crate::sandbox::account::own());
            let paths = visible.binds.into_keys();
            paths.map(|path| path.strip_prefix(&top).unwrap().display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(visible_of("etc"), ["etc/app/open", "etc/lib"]);
        assert_eq!(visible_of("etc/current"), ["etc/app/keys/old.key"], "named explicitly");
        assert_eq!(visible_of("etc/data/x"), ["etc/data/x"], "named explicitly");
        assert!(visible_of("etc/app/keys/tls.key").is_empty() && visible_of("etc/data").is_empty());
    }
}
