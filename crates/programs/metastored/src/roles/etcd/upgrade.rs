//! Finds the data directory of a member whose config file an earlier release read differently.
//!
//! | how the file was read | conversion |
//! |---|---|
//! | every YAML document counted | [`move_data_dir_to_first_document`] |
//! | a key with capitals, or after a UTF-8 byte order mark, was ignored | [`keep_directory_of_ignored_key`] |
//!
//! Without these conversions, the same file would start an empty member next to the existing data. They change only the
//! settings, never a file.

use std::path::{Path, PathBuf};

use replica::ReplicaOptions;
use syntax::yaml::{Node, Pair};

use super::mapping;
use super::settings::{Settings, Source};

/// Moves each `data-dir` that has a member's data from the entries of the `later` documents to those of the `first`.
pub(super) fn move_data_dir_to_first_document(first: &mut Vec<Pair>, later: &mut Vec<Pair>) {
    first.extend(later.extract_if(.., |pair| names_used_data_dir(pair)));
}

fn names_used_data_dir(pair: &Pair) -> bool {
    let Node::Scalar(dir) = &*pair.value else { return false };
    pair.key == "data-dir" && Path::new(dir).join("identity").exists()
}

/// Selects the default data directory if the member's data is there, because the key that selects another was ignored.
pub(super) fn keep_directory_of_ignored_key(settings: &mut Settings) {
    let (flag, name) = if settings.has("--data-dir") {
        ("--data-dir", settings.text("--name"))
    } else {
        ("--name", "default")
    };
    let old_dir = format!("{name}.etcd");

    if was_ignored(settings, flag)
        && has_member(old_dir.clone().into())
        && !has_member(mapping::data_dir(settings))
    {
        settings
            .notes
            .push(format!("ignoring {flag}: this member's data is in {old_dir}; move it to apply the key"));
        settings.replace("--data-dir", old_dir);
    }
}

/// True if `flag` comes from a key of the config file that has capitals or follows a byte order mark.
fn was_ignored(settings: &Settings, flag: &str) -> bool {
    let Some(Source::File(file, line)) = settings.get(flag).map(|given| &given.source) else { return false };
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let Some(written) = text.lines().nth(line - 1) else { return false };
    written.starts_with('\u{FEFF}') || !written.contains(flag.trim_start_matches('-'))
}

fn has_member(data_dir: PathBuf) -> bool {
    ReplicaOptions { data_dir, ..ReplicaOptions::default() }.stored_names().is_some()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::roles::etcd::config_file;

    const IDENTITY: &[u8] = include_bytes!("../../../../../store/raft-storage/testdata/identity-v1");

    fn create_member(data_dir: &Path) {
        fs::create_dir(data_dir).unwrap();
        fs::write(data_dir.join("identity"), IDENTITY).unwrap();
    }

    /// Returns the data directory that a config file with the content `yaml` selects.
    fn selected_dir(home: &Path, yaml: &str) -> PathBuf {
        let file = home.join("etcd.yaml");
        fs::write(&file, yaml).unwrap();

        let mut settings = Settings::default();
        config_file::read(&file, &mut settings).unwrap();
        keep_directory_of_ignored_key(&mut settings);
        mapping::data_dir(&settings)
    }

    #[test]
    fn a_later_document_selects_only_a_directory_with_data() {
        let home = tempfile::tempdir().unwrap();
        let first = home.path().join("first");
        let later = home.path().join("later");
        let yaml = format!("data-dir: {}\n---\ndata-dir: {}\n", first.display(), later.display());
        assert_eq!(selected_dir(home.path(), &yaml), first);

        create_member(&later);
        assert_eq!(selected_dir(home.path(), &yaml), later);
    }

    #[test]
    fn a_key_that_was_ignored_applies_only_if_it_abandons_no_data() {
        for key in ["Data-Dir", "\u{FEFF}data-dir"] {
            let home = tempfile::tempdir().unwrap();
            let named = home.path().join("named");
            // A name that is a path keeps the default directory out of the working directory.
            let name = home.path().join("member");
            let default = name.with_extension("etcd");
            let yaml = |key: &str| format!("{key}: {}\nname: {}\n", named.display(), name.display());
            assert_eq!(selected_dir(home.path(), &yaml(key)), named);

            create_member(&default);
            assert_eq!(selected_dir(home.path(), &yaml(key)), default);
            assert_eq!(selected_dir(home.path(), &yaml("data-dir")), named);

            create_member(&named);
            assert_eq!(selected_dir(home.path(), &yaml(key)), named);
        }
    }
}
