//! Implements `metactl icp register`: creates a package from files that are already on the nodes and identical on all.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    client::packages::Registration,
    exit::{CONFLICT, CommandResult, Failure, OK},
    show,
};
use records::PackageId;
use rest_types::FileRow;

/// The flags of `icp register`.
#[derive(Debug, Args)]
pub(crate) struct Register {
    /// Package to create.
    #[arg(value_name = "NAME:VERSION")]
    package: PackageId,
    /// Directory on each node to copy the files from [default: use the files in WORK-DIR/icp/NAME/VERSION in place]
    #[arg(long, value_name = "DIR")]
    from: Option<String>,
    /// Nodes that must have the files: all, or a comma-separated list of names.
    #[arg(long, default_value = "all")]
    nodes: String,
    /// Fail unless the files have this digest, as `icp status` shows it on another cluster.
    #[arg(long, value_name = "DIGEST")]
    expect: Option<String>,
    /// Timeout for the registration.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

impl Register {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let Self { package, from, nodes, expect, timeout } = self;
        let (failure, response) =
            match (Registration { package, from, nodes, expect, timeout }).send(globals.client()).await? {
                Ok(registered) => return print(globals, &registered, Some(&registered.rows)),
                Err((failure, None)) => return Err(failure),
                Err((failure, Some(response))) => (failure, response),
            };
        print(globals, &response, response.rows.as_deref())?;
        if let Some(left_out @ 1..) = response.rows_left_out {
            eprintln!("{left_out} more rows are omitted");
        }
        // Files that differ are a negative result of the comparison, so the exit code is 1 and not that of a conflict.
        Err(if response.rows.is_some() && failure.code == CONFLICT {
            Failure::failed(failure.to_string())
        } else {
            failure
        })
    }
}

/// Prints a response as JSON, or its findings as a table.
pub(crate) fn print(
    globals: &Globals,
    response: &impl serde::Serialize,
    rows: Option<&[FileRow]>,
) -> CommandResult {
    if globals.json() {
        show::json_line(response)?;
    } else if let Some(rows) = rows {
        let cells = |row: &FileRow| vec![row.node.clone(), row.file.clone(), row.state.clone()];
        show::table(&["node", "file", "state"], &rows.iter().map(cells).collect::<Vec<_>>())?;
    }
    Ok(OK)
}
