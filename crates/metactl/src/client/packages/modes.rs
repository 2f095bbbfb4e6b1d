//! Decides whether a create sends executable bits and empty directories, given the stored package and the nodes.

use records::{
    Scope, UnitId,
    keys::UnitKey,
    nodes::live_servers,
    record::{Capability, UnitState},
};
use rest_model::{FileList, ListedFile};

use super::files::Content;
use crate::{
    client::Client,
    exit::{CONFLICT, Failure},
};

/// Returns the file list that creates `unit` on `nodes` (the value of `--nodes`).
pub async fn file_list(
    client: Client<'_>,
    unit: &UnitId,
    content: &Content,
    nodes: &str,
) -> Result<FileList, Failure> {
    if !content.has_modes() {
        return list_of(content, false);
    }
    let view = client.load(Scope::nodes().and_key(&UnitKey::new(unit))).await?;
    let stored = view.get(&UnitKey::new(unit))?;
    if stored.is_some_and(|stored| stored.state == UnitState::Ready && !stored.records_modes()) {
        eprintln!(
            "warning: {unit} was stored without executable bits and empty directories; to keep them, remove it first \
             or use another version"
        );
        return list_of(&content.clone().without_modes(), false);
    }
    let servers = live_servers(&view)?;
    let older = servers.iter().filter(|(_, node)| !node.capabilities().contains(Capability::FILE_MODES));
    let older: Vec<&str> = older.map(|(server, _)| server.node.as_str()).collect();
    if !older.is_empty() && older.len() == servers.len() {
        let text = format!(
            "{unit} has executable files or empty directories, which no live node supports: upgrade the nodes, or \
             pass --ignore-modes"
        );
        return Err(Failure::new(CONFLICT, text));
    }
    if matches!(nodes, "all" | "majority") {
        for node in older {
            eprintln!(
                "warning: node {node} does not support executable files and empty directories; it is not a target of {unit}"
            );
        }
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
    // Sent even if it is empty: an older coordinator ignores `executable`, but rejects this field.
    list.directories = has_modes.then(|| content.directories.clone());
    Ok(list)
}
