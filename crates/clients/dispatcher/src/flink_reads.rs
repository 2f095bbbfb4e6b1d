//! Lists the routes of Flink that a viewer may read. They change nothing. The proxy masks a job's secrets in them, and hides its settings.

use crate::params::has_odd_segment;

/// The `environment` routes are absent, because they show JVM options.
const ROUTES: &[&str] = &[
    "/applications/overview",
    "/applications/{applicationid}",
    "/applications/{applicationid}/exceptions",
    "/applications/{applicationid}/jobmanager/config",
    "/config",
    "/datasets",
    "/datasets/delete/{triggerid}",
    "/jobmanager/config",
    "/jobmanager/log",
    "/jobmanager/logs",
    "/jobmanager/logs/{filename}",
    "/jobmanager/metrics",
    "/jobmanager/profiler",
    "/jobmanager/profiler/{filename}",
    "/jobmanager/stdout",
    "/jobmanager/thread-dump",
    "/jobs",
    "/jobs/metrics",
    "/jobs/overview",
    "/jobs/{jobid}",
    "/jobs/{jobid}/accumulators",
    "/jobs/{jobid}/checkpoints",
    "/jobs/{jobid}/checkpoints/config",
    "/jobs/{jobid}/checkpoints/details/{checkpointid}",
    "/jobs/{jobid}/checkpoints/details/{checkpointid}/subtasks/{vertexid}",
    "/jobs/{jobid}/checkpoints/{triggerid}",
    "/jobs/{jobid}/config",
    "/jobs/{jobid}/exceptions",
    "/jobs/{jobid}/execution-result",
    "/jobs/{jobid}/jobmanager/config",
    "/jobs/{jobid}/jobmanager/log-url",
    "/jobs/{jobid}/metrics",
    "/jobs/{jobid}/plan",
    "/jobs/{jobid}/rescales/config",
    "/jobs/{jobid}/rescales/details/{rescaleuuid}",
    "/jobs/{jobid}/rescales/history",
    "/jobs/{jobid}/rescales/overview",
    "/jobs/{jobid}/rescales/summary",
    "/jobs/{jobid}/rescaling/{triggerid}",
    "/jobs/{jobid}/resource-requirements",
    "/jobs/{jobid}/savepoints/{triggerid}",
    "/jobs/{jobid}/status",
    "/jobs/{jobid}/taskmanagers/{taskmanagerid}/log-url",
    "/overview",
    "/savepoint-disposal/{triggerid}",
    "/taskmanagers",
    "/taskmanagers/metrics",
    "/taskmanagers/{taskmanagerid}",
    "/taskmanagers/{taskmanagerid}/log",
    "/taskmanagers/{taskmanagerid}/logs",
    "/taskmanagers/{taskmanagerid}/logs/{filename}",
    "/taskmanagers/{taskmanagerid}/metrics",
    "/taskmanagers/{taskmanagerid}/profiler",
    "/taskmanagers/{taskmanagerid}/profiler/{filename}",
    "/taskmanagers/{taskmanagerid}/stdout",
    "/taskmanagers/{taskmanagerid}/thread-dump",
];

/// Every `GET` route at and below this one only reads.
const VERTEX: &str = "/jobs/{jobid}/vertices/{vertexid}";

/// True if the router's template is one of these routes.
pub(crate) fn is_route(route: &str) -> bool {
    ROUTES.contains(&route) || route.starts_with(VERTEX)
}

/// True for the routes of a session cluster with the output or the exceptions of any job. No job's mask applies to them.
pub(crate) fn shows_all_jobs_output(route: &str) -> bool {
    let of_process =
        route.strip_prefix("/jobmanager/").or(route.strip_prefix("/taskmanagers/{taskmanagerid}/"));
    matches!(of_process, Some("log" | "logs" | "logs/{filename}" | "stdout"))
        || route == "/applications/{applicationid}/exceptions"
}

/// True if a viewer may `GET` this path, in whichever way Flink decodes it.
pub(crate) fn is_safe_path(path: &str) -> bool {
    let path = path.strip_prefix("/v1").filter(|rest| rest.starts_with('/')).unwrap_or(path);
    let starts_with = |route: &str| {
        let mut segments = path.split('/');
        route
            .split('/')
            .all(|part| segments.next().is_some_and(|segment| part.starts_with('{') || part == segment))
    };
    let matches = |route: &&str| {
        starts_with(route) && route.split('/').count() == path.split('/').count() && is_safe_file(route, path)
    };
    !has_odd_segment(path) && (ROUTES.iter().any(matches) || starts_with(VERTEX) || is_web_file(path))
}

/// False if the path names another file than a log or a profile. Flink serves every file of those two directories, which
/// may have heap dumps and a JVM's crash reports, and the second is the host's `/tmp` by default.
pub(crate) fn is_safe_file(route: &str, path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    if route.ends_with("/profiler/{filename}") {
        return name.ends_with(".html");
    }
    let is_rotation = |part: &&str| *part == "current" || part.bytes().all(|byte| byte.is_ascii_digit());
    let extension = name.rsplit('.').find(|part| !is_rotation(part)).filter(|_| name.contains('.'));
    let is_log = matches!(extension, Some("log" | "out" | "err" | "gc"))
        && !name.contains('%')
        && !name.starts_with("hs_err");
    is_log || !route.ends_with("/logs/{filename}")
}

/// Returns true for a file of Flink's web UI. None of Flink's routes has such a path.
pub(crate) fn is_web_file(path: &str) -> bool {
    match path.trim_start_matches('/').split_once('/') {
        Some((directory, _)) => matches!(directory, "assets" | "libs" | "media"),
        None => path == "/" || path.contains('.'),
    }
}

#[cfg(test)]
mod tests {
    use super::is_safe_path;

    #[test]
    fn only_listed_routes_and_log_files_are_safe() {
        for path in [
            "/overview",
            "/v1/jobs/a/plan",
            "/jobs/a/vertices/b/subtasks/0/metrics",
            "/main.1a2b.js",
            "/jobmanager/logs/flink-me-standalonejob-0-a.example.log",
            "/taskmanagers/a/logs/flink-me-taskexecutor-0-a.log.10",
            "/jobmanager/profiler/cpu.html",
        ] {
            assert!(is_safe_path(path), "{path}");
        }
        for path in [
            "/v1/jobmanager/environment",
            "/jobs/a/jobmanager/%65nvironment",
            "/jobs/a/yarn-stop",
            "/jobs/a/a-route-of-tomorrow",
            "/jobs/a/vertices/b/../../yarn-stop",
            "/jobmanager/logs/kafka.keytab",
            "/jobmanager/logs/log",
            "/taskmanagers/a/logs/flink.log.hprof",
            "/taskmanagers/a/logs/hs_err_pid1.log",
            "/taskmanagers/a/logs/%68s_err_pid1.log",
            "/jobmanager/profiler/krb5cc_1000",
        ] {
            assert!(!is_safe_path(path), "{path}");
        }
    }
}
