//! Finds what a JAR's `Class-Path` names among a job's packages and files, in the order in which the JVM searches it.
//!
//! A JAR is uploaded without the files next to it, so packages and files take the role of its directory. They may have
//! lost the start of a path: `-C ./lib` makes a package that has `lib/a.jar` as `a.jar`. Nothing else on the node is
//! looked at, because the run's report would tell which paths exist there.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use flink_api::jar::{Archive, Manifest};
use records::packages::is_named_after;

use super::class_path::{MAX_FOLLOWED, entries_of, list};

/// The most leading directories that the path of an entry may have lost.
const MAX_LOST_DIRECTORIES: usize = 8;

/// A package of a job.
#[derive(Debug, Clone)]
pub(in crate::engine) struct Package {
    pub name: String,
    pub dir: PathBuf,
    pub role: Role,
}

/// How a job uses a package.
#[derive(Debug, Clone)]
pub(in crate::engine) enum Role {
    /// It has the program's JAR.
    Program,
    /// These JARs and its directory are on the class path.
    Library(Vec<PathBuf>),
    /// Its files will be in this working directory.
    Files(PathBuf),
}

/// What the `Class-Path` of a program and those of the JARs in it name.
#[derive(Debug, Default)]
pub(super) struct Named {
    /// The paths for the JVM. That of a directory ends with a slash.
    pub paths: Vec<PathBuf>,
    /// The same in their packages, where they can be read before the job starts.
    pub sources: Vec<PathBuf>,
    /// The entries that the job does not have, first those of the program's own manifest.
    missing: Vec<PathBuf>,
    /// An entry beside the program's JAR follows one that is elsewhere. The JVM would search it first.
    pub is_overtaken: bool,
}

/// Where the entries of a `Class-Path` are looked for.
pub(super) struct Search<'a> {
    pub packages: &'a [Package],
    /// The names of the JARs inside the program's JAR.
    pub nested: &'a [String],
    pub working_dir: &'a Path,
    /// The paths of the secrets in the working directory.
    pub secret_files: &'a [PathBuf],
}

/// A file or directory in a package.
#[derive(Clone)]
struct Found<'a> {
    package: &'a Package,
    path: PathBuf,
}

/// An entry of the `Class-Path` of a JAR.
struct Wanted<'a> {
    entry: PathBuf,
    /// The entry's path from the directory of the program's JAR.
    path: PathBuf,
    /// The JAR, unless it is in no package.
    jar: Option<Found<'a>>,
    is_programs: bool,
}

impl Named {
    /// Returns the warning about the missing entries, if there are any.
    pub(crate) fn warning(&self) -> Option<String> {
        if self.missing.is_empty() {
            return None;
        }
        let names = list(self.missing.iter().map(PathBuf::as_path));
        let mut text = format!(
            "the job's packages and files lack entries of its Class-Path: {names}; add them with -C or --file"
        );
        if self.missing.iter().any(|entry| entry.is_absolute()) {
            text.push_str(
                ". If the node has an absolute entry, Java searches it there, before the job's entries",
            );
        }
        Some(text)
    }
}

impl<'a> Search<'a> {
    /// Follows the `Class-Path` of the program's `jar` depth first, for at most [`MAX_FOLLOWED`] entries.
    pub(crate) fn follow(&self, jar: &Path, manifest: &Manifest) -> Named {
        let program = self.packages.iter().find_map(|package| Found::at(package, jar));
        let mut pending = wanted_by(manifest, Path::new(""), program.as_ref(), true);
        let (mut named, mut of_libraries) = (Named::default(), Vec::new());
        let mut visited = HashSet::from([jar.to_path_buf()]);
        let claimed: HashSet<PathBuf> = pending.iter().flat_map(|wanted| self.find_exact(wanted)).collect();
        let mut has_entry_elsewhere = false;
        for _ in 0..MAX_FOLLOWED {
            let Some(wanted) = pending.pop() else { break };
            let (mut found, is_provided) = (self.find(&wanted), self.is_in_working_dir(&wanted));
            // A missing `patches/a.jar` must not stand for `lib/a.jar`, which has its own place in the order.
            if wanted.is_programs && !wanted.is_directory() {
                found.retain(|found| wanted.is_exactly(found) || !claimed.contains(&found.source()));
            }
            if wanted.is_programs {
                let beside = wanted.beside_its_jar();
                // The directory of an uploaded JAR has nothing else.
                let has_content = |found: &Found<'_>| {
                    found.path != Path::new("") || !matches!(found.package.role, Role::Program)
                };
                named.is_overtaken |= has_entry_elsewhere && beside.as_ref().is_some_and(has_content);
                has_entry_elsewhere |=
                    if beside.is_some() { found.len() > 1 } else { is_provided || !found.is_empty() };
            }
            if is_provided {
                named.paths.push(self.working_dir.join(&wanted.path).join(""));
            } else if found.is_empty() && !self.is_nested(&wanted) {
                if wanted.is_programs { &mut named.missing } else { &mut of_libraries }.push(wanted.shown());
            }
            for found in found.iter().filter(|found| visited.insert(found.source())) {
                named.sources.push(found.source());
                if wanted.is_directory() {
                    named.paths.push(found.for_jvm().join(""));
                    continue;
                }
                named.paths.push(found.for_jvm());
                if let Ok(archive) = File::open(found.source()).and_then(Archive::open) {
                    let dir = wanted.path.parent().unwrap_or(&wanted.path);
                    pending.extend(wanted_by(archive.manifest(), dir, Some(found), false));
                    // The next entry is at the end, so those beyond `MAX_FOLLOWED` are dropped from the start.
                    pending.drain(..pending.len().saturating_sub(MAX_FOLLOWED));
                }
            }
        }
        named.missing.extend(of_libraries);
        named
    }

    /// Returns the JAR that an entry names, or its directory in each package that has one.
    fn find(&self, wanted: &Wanted<'a>) -> Vec<Found<'a>> {
        let mut found = Vec::from_iter(wanted.beside_its_jar());
        if wanted.is_directory() {
            let beside = found.first().map(Found::source);
            found
                .extend(self.find_by_path(wanted).into_iter().filter(|other| Some(other.source()) != beside));
        } else if found.is_empty() {
            found.extend(self.find_by_path(wanted).into_iter().next().or_else(|| self.find_by_name(wanted)));
        }
        found
    }

    /// Returns the source of the JAR that an entry names, unless only its file name matches.
    fn find_exact(&self, wanted: &Wanted<'a>) -> Option<PathBuf> {
        self.find(wanted).first().filter(|found| wanted.is_exactly(found)).map(Found::source)
    }

    /// Returns the matches with the longest end of the entry's path.
    fn find_by_path(&self, wanted: &Wanted<'a>) -> Vec<Found<'a>> {
        let is_outside = !is_inside(&wanted.path);
        let parts = wanted.path.components().filter(|part| matches!(part, Component::Normal(_)));
        let parts: Vec<&OsStr> = parts.map(Component::as_os_str).collect();
        let mut found = Vec::new();
        for lost in 0..=parts.len().min(MAX_LOST_DIRECTORIES) {
            let path = PathBuf::from_iter(&parts[lost..]);
            let all = self.packages.iter().map(|package| Found { package, path: path.clone() });
            let last_lost = parts[..lost].last().and_then(|part| part.to_str());
            let (named_so, others): (Vec<_>, Vec<_>) = all
                .filter(|found| wanted.is(found))
                .partition(|found| last_lost.is_some_and(|name| is_named_after(&found.package.name, name)));
            // A JAR is known by its name, but a directory such as `conf/` is not `test/conf/`.
            let is_same = match (wanted.is_directory(), is_outside) {
                (false, _) => true,
                (true, false) => lost == 0,
                (true, true) => lost < parts.len(),
            };
            let matches = if named_so.is_empty() && is_same { others } else { named_so };
            found.extend(matches);
            if !found.is_empty() {
                break;
            }
        }
        found
    }

    /// Finds a JAR that a library has in another directory than the entry says.
    fn find_by_name(&self, wanted: &Wanted<'a>) -> Option<Found<'a>> {
        self.packages.iter().find_map(|package| {
            let Role::Library(jars) = &package.role else { return None };
            Found::at(package, jars.iter().find(|jar| jar.file_name() == wanted.path.file_name())?)
        })
    }

    /// True for the working directory itself, and for a directory there that has a secret.
    fn is_in_working_dir(&self, wanted: &Wanted<'_>) -> bool {
        let has_secret = || self.secret_files.iter().any(|file| file.starts_with(&wanted.path));
        wanted.is_directory() && (wanted.path.as_os_str().is_empty() || has_secret())
    }

    fn is_nested(&self, wanted: &Wanted<'_>) -> bool {
        self.nested.iter().any(|name| Path::new(name).file_name() == wanted.path.file_name())
    }
}

impl<'a> Found<'a> {
    fn at(package: &'a Package, source: &Path) -> Option<Self> {
        Some(Self { package, path: source.strip_prefix(&package.dir).ok()?.to_owned() })
    }

    fn source(&self) -> PathBuf {
        self.package.dir.join(&self.path)
    }

    fn for_jvm(&self) -> PathBuf {
        match &self.package.role {
            Role::Files(working_dir) => working_dir.join(&self.path),
            Role::Program | Role::Library(_) => self.source(),
        }
    }
}

impl<'a> Wanted<'a> {
    /// Returns what the JVM itself finds for this entry.
    fn beside_its_jar(&self) -> Option<Found<'a>> {
        let jar = self.jar.as_ref()?;
        let found = Found { package: jar.package, path: normalized(&jar.path.parent()?.join(&self.entry)) };
        (is_inside(&found.path) && self.is(&found)).then_some(found)
    }

    /// True if `found` has the entry's whole path, or the rest of it in a package that is named after its directory.
    fn is_exactly(&self, found: &Found<'_>) -> bool {
        let lost = self.path.ancestors().nth(found.path.components().count()).and_then(Path::file_name);
        let is_named_so =
            lost.and_then(OsStr::to_str).is_some_and(|name| is_named_after(&found.package.name, name));
        found.path.ends_with(&self.path) || (self.path.ends_with(&found.path) && is_named_so)
    }

    /// The JVM takes any other URL for a JAR.
    fn is_directory(&self) -> bool {
        let last = self.entry.as_os_str().as_bytes().rsplit(|byte| *byte == b'/').next();
        matches!(last, Some(b"" | b"." | b".."))
    }

    fn is(&self, found: &Found<'_>) -> bool {
        if self.is_directory() { found.source().is_dir() } else { found.source().is_file() }
    }

    /// Returns the entry as its manifest has it, and the library of that manifest.
    fn shown(&self) -> PathBuf {
        match self.jar.as_ref().and_then(|jar| jar.path.file_name()).filter(|_| !self.is_programs) {
            Some(library) => format!("{} (of {})", self.entry.display(), library.display()).into(),
            None => self.entry.clone(),
        }
    }
}

/// Returns the entries of a manifest whose JAR is in `dir`, the first one last.
fn wanted_by<'a>(
    manifest: &Manifest,
    dir: &Path,
    jar: Option<&Found<'a>>,
    is_programs: bool,
) -> Vec<Wanted<'a>> {
    let wanted = |entry: PathBuf| Wanted {
        path: normalized(&dir.join(&entry)),
        entry,
        jar: jar.cloned(),
        is_programs,
    };
    let mut all: Vec<Wanted<'a>> = entries_of(manifest).take(MAX_FOLLOWED).map(wanted).collect();
    all.reverse();
    all
}

/// Resolves `.` and `..` as in a URL.
fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir if result.file_name().is_some() => {
                result.pop();
            }
            _ => result.push(part),
        }
    }
    result
}

fn is_inside(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_)))
}
