//! Implements `metactl icp list`: one row per package, with its status and number of copies.

use meta_client::TypedKey as _;
use records::{
    Scope,
    keys::{UnitKey, UseKey, below},
    ownership::Owned as _,
};
use serde_json::{Value, json};

use super::{
    copies::{Copies, inspect},
    word,
};
use crate::{
    cli::Globals,
    exit::{CommandResult, OK},
    show, view,
};

/// Lists the packages. Only intact copies on live nodes count.
pub async fn list(globals: &Globals) -> CommandResult {
    let view = view::load(globals, Scope::packages()).await?;
    view::warn_unreadable(&view);
    let packages = inspect(globals, &view).await?;
    let (mut rows, mut objects) = (Vec::new(), Vec::new());
    for (key, unit) in view.all::<UnitKey>()? {
        let Some(Copies { status, intact: copies, .. }) = packages.get(&key.unit) else { continue };
        let uses = view.count(&below(UseKey::PREFIX, &key.unit))?;
        rows.push(vec![
            key.unit.to_string(),
            (*status).to_owned(),
            copies.to_string(),
            uses.to_string(),
            unit.files.to_string(),
            unit.bytes.to_string(),
            word(&unit.origin),
        ]);
        objects.push(json!({
            "name": key.unit.name, "version": key.unit.version, "status": status, "copies": copies,
            "usageCount": uses, "files": unit.files, "bytes": unit.bytes, "origin": unit.origin,
            "createdBy": unit.created_by(),
        }));
    }
    if globals.json() {
        show::json_line(&Value::Array(objects))?;
    } else {
        show::table(&["package", "status", "copies", "uses", "files", "bytes", "origin"], &rows)?;
    }
    Ok(OK)
}
