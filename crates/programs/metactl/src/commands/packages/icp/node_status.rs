//! Implements `metactl icp status --node`: compares a node's package records with its disk.

use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show,
};
use records::packages::NodePackage;

use super::status::PackageSelector;

/// Prints the packages of `node`, optionally only those that `selector` matches.
pub(crate) async fn show(globals: &Globals, selector: Option<&PackageSelector>, node: &str) -> CommandResult {
    let mut response = globals.client().node_packages(node).await?;
    if let Some(selector) = selector {
        response.packages.retain(|row| selector.matches(&row.name, &row.version));
        if response.packages.is_empty() {
            return Err(Failure::not_found(format!(
                "node {node} has no {selector}, on its disk or in its records"
            )));
        }
    }
    let reason = response.disk_error.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    show::result(globals, &response, format!("{node} {}{reason}", response.status))?;
    if !globals.json() {
        let rows: Vec<_> = response.packages.into_iter().map(row).collect();
        show::table(&["package", "status", "disk", "op", "uses", "bytes", "drift", "error"], &rows)?;
    }
    Ok(OK)
}

fn row(found: NodePackage) -> Vec<String> {
    let NodePackage { name, version, disk, .. } = found;
    vec![
        if version.is_empty() { name } else { format!("{name}:{version}") },
        found.status.unwrap_or_default().to_owned(),
        disk.state.to_owned(),
        disk.op.or(found.op).unwrap_or_default().chars().take(8).collect(),
        found.usage_count.to_string(),
        if disk.bytes > 0 { disk.bytes } else { found.bytes }.to_string(),
        if found.drift { "yes" } else { "no" }.to_owned(),
        [found.why, found.error].into_iter().flatten().collect::<Vec<_>>().join("; "),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_shows_the_disk_and_falls_back_on_the_record() {
        let mut found = serde_json::json!({
            "name": "lib", "version": "1", "status": "PRESENT", "op": "0123456789abcdef", "usageCount": 2, "bytes": 7,
            "error": null, "holders": [], "alive": true, "drift": true, "why": "it is not on disk",
            "disk": { "state": "ABSENT", "op": null, "bytes": 0, "files": 0 },
        });
        assert_eq!(
            row(serde_json::from_value(found.clone()).unwrap()),
            ["lib:1", "PRESENT", "ABSENT", "01234567", "2", "7", "yes", "it is not on disk"]
        );
        (found["version"], found["status"], found["disk"]["state"]) =
            ("".into(), ().into(), "OF_A_LATER_RELEASE".into());
        assert_eq!(row(serde_json::from_value(found).unwrap())[..3], ["lib", "", "UNKNOWN"]);
    }
}
