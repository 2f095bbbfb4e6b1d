//! Decides whether a create sends executable bits and empty directories, given the stored package.

use records::{PackageId, Scope, keys::PackageKey, record::PackageState};
use rest_types::{FileList, ListedFile};

use super::files::Content;
use crate::{client::Client, exit::Failure};

/// Returns the file list that creates `package`.
pub(crate) async fn file_list(
    client: Client<'_>,
    package: &PackageId,
    content: &Content,
) -> Result<FileList, Failure> {
    if !content.has_modes() {
        return list_of(content, false);
    }
    let view = client.load(Scope::default().and_key(&PackageKey::new(package))).await?;
    let stored = view.get(&PackageKey::new(package))?;
    if stored.is_some_and(|stored| stored.state == PackageState::Ready && !stored.records_modes) {
        eprintln!(
            "warning: {package} was stored without executable bits and empty directories; to keep them, remove it first \
             or use another version"
        );
        return list_of(&content.clone().without_modes(), false);
    }
    list_of(content, true)
}

fn list_of(content: &Content, has_modes: bool) -> Result<FileList, Failure> {
    let mut list = FileList::default();
    for file in &content.files {
        let hash = file.blake3.parse().map_err(|error| Failure::usage(format!("{}: {error}", file.path)))?;
        list.files.push(ListedFile {
            path: file.path.clone(),
            size: file.size,
            blake3: hash,
            executable: file.executable,
        });
    }
    list.directories = has_modes.then(|| content.directories.clone());
    Ok(list)
}
