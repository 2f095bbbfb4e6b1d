//! Writes `launcher.jar`, whose manifest passes the entry class, the class path and the launch attributes to the JVM.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use flink_api::jar::{Manifest, write_manifest_only};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use records::record::ExitClass;

use super::{CommandError, entry};
use crate::engine::failure;

/// Bytes of the class path as URLs. Some JVMs read no manifest over 8,000,000 bytes.
const MAX_CLASS_PATH_BYTES: usize = 6 << 20;
/// Attributes that are copied from the program's manifest.
const MAX_ATTRIBUTES: usize = 1000;
/// Attributes that are replaced, or that refer to the content of the program's JAR.
const NOT_COPIED: [&str; 5] =
    ["main-class", "class-path", "boot-class-path", "splashscreen-image", "javafx-application-class"];
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

/// Writes the launcher into `dir` and returns its path. `manifest` is that of the program's `jar`.
pub(super) fn write(
    dir: &Path,
    class_path: &[PathBuf],
    jar: &Path,
    manifest: &Manifest,
) -> Result<PathBuf, CommandError> {
    let urls: Vec<String> = class_path.iter().map(|entry| format!("file:{}", url_path(entry))).collect();
    let urls = urls.join(" ");
    if urls.len() > MAX_CLASS_PATH_BYTES {
        let text = format!(
            "the class path has {} entries and {} bytes, which exceeds the limit of {MAX_CLASS_PATH_BYTES} bytes; \
             merge JARs or shorten their names",
            class_path.len(),
            urls.len()
        );
        return Err(failure(ExitClass::BadConfiguration, text).into());
    }
    let boot_path = manifest.get("Boot-Class-Path").map(|entries| absolute(entries, jar));

    // Copy the other attributes too: a program that reads the first manifest on its class path gets this one.
    let mut copied = BTreeMap::new();
    for (name, value) in manifest.attributes().rev() {
        let key = name.to_ascii_lowercase();
        if copied.len() < MAX_ATTRIBUTES && is_valid(name, value) && !NOT_COPIED.contains(&key.as_str()) {
            copied.entry(key).or_insert((name, value));
        }
    }
    let attributes = [("Main-Class", entry::CLASS), ("Class-Path", urls.as_str())]
        .into_iter()
        .chain(boot_path.as_deref().map(|entries| ("Boot-Class-Path", entries)))
        .chain(copied.into_values());
    let launcher = dir.join("launcher.jar");
    write_manifest_only(attributes, &launcher).map_err(CommandError::Disk)?;
    Ok(launcher)
}

/// The JVM takes an entry for a directory only if it ends with a slash.
fn url_path(path: &Path) -> String {
    let encoded = percent_encode(path.as_os_str().as_bytes(), ESCAPED).to_string();
    if path.is_dir() && !encoded.ends_with('/') { encoded + "/" } else { encoded }
}

/// Resolves URL paths that are relative to `jar`.
fn absolute(entries: &str, jar: &Path) -> String {
    let base = url_path(jar.parent().unwrap_or(jar));
    let resolve =
        |entry: &str| if entry.starts_with('/') { entry.to_owned() } else { format!("{base}{entry}") };
    entries.split_ascii_whitespace().take(MAX_ATTRIBUTES).map(resolve).collect::<Vec<_>>().join(" ")
}

/// The JVM rejects a whole manifest for one invalid attribute.
fn is_valid(name: &str, value: &str) -> bool {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=70).contains(&name.len()) && name.bytes().all(is_name_byte) && !value.contains('\0')
}
