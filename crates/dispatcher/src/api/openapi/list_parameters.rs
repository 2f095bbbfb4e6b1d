//! Describes the parameters of the filtered lists.

use utoipa::IntoParams;

/// The parameters of a list of runs or jobs.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "only describes the request")]
pub(crate) struct ListParameters {
    /// Return only rows whose job is in this state, such as RUNNING or FAILED
    state: Option<String>,
    /// Return only rows whose job has this label, as KEY=VALUE. Repeat it to require up to 16 labels
    label: Option<String>,
    /// Return only rows whose job this user submitted
    submitter: Option<String>,
    /// Return only rows that this team owns
    team: Option<String>,
    /// Return only rows whose job had an attempt on this node, or is active and placed on it
    node: Option<String>,
    /// Return only rows accepted at or after this time: RFC 3339, or milliseconds since the Unix epoch
    since: Option<String>,
    /// Return only rows accepted before this time, in the same forms as `since`
    until: Option<String>,
    /// `id` (the default), `newest` for the newest first, or `any` for whichever is faster to read to the end
    order: Option<String>,
    /// The maximum number of rows in the response. A filtered page has at most 1000, which is also its default
    limit: Option<u64>,
    /// Where the page starts. The previous page provides the value
    cursor: Option<String>,
    /// Allow any replica to serve the read, which may return stale data
    stale: Option<bool>,
}

/// The further parameters of a list of runs.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "only describes the request")]
pub(crate) struct RunListParameters {
    /// Return only IN_PROGRESS or only COMPLETED runs
    status: Option<String>,
}
