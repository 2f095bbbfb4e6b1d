//! Reads `Class-Path` attributes, and checks that the entry class is on the class path.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use flink_api::jar::{Archive, Manifest, class_file};
use percent_encoding::percent_decode_str;
use records::record::{Exit, ExitClass};

use crate::engine::failure;

/// Packages in which the JDK itself has classes.
const JDK_PACKAGES: [&str; 5] = ["java/", "javax/", "jdk/", "sun/", "com/sun/"];
/// Entries that are followed in one `Class-Path` attribute, and in all of them together.
pub(super) const MAX_FOLLOWED: usize = 10_000;
/// Names that an error lists, and characters of each.
const LISTED_NAMES: usize = 10;
const LISTED_CHARS: usize = 200;

/// Fails if the class is certainly not on the class path. The JVM would report that too, but possibly so late that the
/// job counts as created.
pub(super) fn find_class(class: &str, path: &[PathBuf], hint: Option<&str>) -> Result<(), Exit> {
    if may_hold(class, path) {
        return Ok(());
    }
    let searched = list(path.iter().filter_map(|entry| entry.file_name().map(Path::new)));
    let class: String = class.chars().take(LISTED_CHARS).collect();
    let hint = hint.map(|hint| format!("\n{hint}")).unwrap_or_default();
    let text = format!(
        "class {class} is not on the class path ({searched}); pass its fully qualified name as entryClass (-c), or \
         add its library to the run (-C){hint}"
    );
    Err(failure(ExitClass::NoEntryClass, text))
}

/// Follows `Class-Path` attributes as the JVM does. True in case of doubt, which leaves the decision to the JVM.
fn may_hold(class: &str, path: &[PathBuf]) -> bool {
    let file = class_file(class);
    if JDK_PACKAGES.iter().any(|package| file.starts_with(package)) {
        return true;
    }
    let mut pending: Vec<PathBuf> = path.iter().rev().cloned().collect();
    let (mut visited, mut followed) = (HashSet::new(), 0);
    while let Some(entry) = pending.pop() {
        if !entry.canonicalize().is_ok_and(|real| visited.insert(real)) {
            continue;
        }
        if entry.is_dir() {
            if !file.starts_with('/') && entry.join(&file).is_file() {
                return true;
            }
            continue;
        }
        // Opening a FIFO or a device could block.
        let opened = entry.is_file().then(|| File::open(&entry).and_then(Archive::open));
        let Some(Ok(mut archive)) = opened else { return true };
        let before = pending.len();
        pending.extend(entries_of(archive.manifest()).take(MAX_FOLLOWED).map(|it| resolve(&entry, &it)));
        followed += pending.len() - before;
        let has_boot_path = archive.manifest().get("Boot-Class-Path").is_some();
        if followed >= MAX_FOLLOWED || has_boot_path || archive.holds_class(class).unwrap_or(true) {
            return true;
        }
    }
    false
}

/// The paths in a `Class-Path` attribute, which is a list of URLs.
pub(super) fn entries_of(manifest: &Manifest) -> impl Iterator<Item = PathBuf> {
    manifest.get("Class-Path").unwrap_or_default().split_ascii_whitespace().map(|url| {
        let has_scheme = url.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("file:"));
        let path = if has_scheme { &url[5..] } else { url };
        let path = path.strip_prefix("//localhost").unwrap_or(path);
        OsString::from_vec(percent_decode_str(path).collect()).into()
    })
}

fn resolve(jar: &Path, entry: &Path) -> PathBuf {
    jar.parent().unwrap_or(jar).join(entry)
}

/// The first few names: the text is stored in the job's record.
pub(super) fn list<'a>(mut names: impl Iterator<Item = &'a Path>) -> String {
    let shorten = |name: &Path| {
        name.to_string_lossy().replace(char::is_control, " ").chars().take(LISTED_CHARS).collect::<String>()
    };
    let first = names.by_ref().take(LISTED_NAMES).map(shorten).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
