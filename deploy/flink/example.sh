#!/usr/bin/env bash
# Runs a job on an existing Flink session cluster, kills a dispatcher, and stops the job through the other one.
#
#   example.sh FLINK_HOME JAR [HOST:PORT]
#
# FLINK_HOME is a Flink installation of the cluster's version. JAR is a job that runs until it is stopped, such as
# FLINK_HOME/examples/streaming/TopSpeedWindowing.jar. HOST:PORT is the cluster's REST address (default 127.0.0.1:8081).
# To start a local Flink cluster, run FLINK_HOME/bin/start-cluster.sh.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
forget_other_clusters

[ $# -ge 2 ] || { sed -n '2,8s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }
flink=$1 jar=$2 rest=${3:-127.0.0.1:8081}
[ -x "$flink/bin/flink" ] || die "$flink has no bin/flink"
http GET "http://$rest/overview" > /dev/null || die "cannot reach Flink's REST API at $rest"

step() { printf '\n== %s\n' "$*"; }
local_cluster() { "$deploy_dir/local-cluster.sh" "$@" --dir "$dir"; }

dir=$(mktemp -d "${TMPDIR:-/tmp}/metastore-flink.XXXXXX")
trap 'local_cluster stop > /dev/null 2>&1 || true; rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM

step "Starting three replicas, two dispatchers and two nodes with engine = flink"
# The same three keys in dispatcher.toml and jobmaster.toml do it for good.
local_cluster start --set engine=flink --set "engine.flink.rest=$rest" --set "engine.flink.home=$flink" > "$dir/up"
bin=$(sed -n 's/^bin=//p' "$dir/cluster")
METACTL_ENDPOINTS=$(sed -n 's/^endpoints=//p' "$dir/up")
export METACTL_ENDPOINTS
IFS=, read -r first second <<< "$(sed -n 's/^dispatchers=//p' "$dir/up")"

step "Submitting a run: main() runs in a local JVM, which exits once Flink has the job"
"$bin/metactl" run submit --trigger-id example "$jar"
has_job() { job=$(http GET "$first/run-async/example" | sed -n 's/.*"jobid" *: *"\([0-9a-f]*\)".*/\1/p') && [ -n "$job" ]; }
wait_for 90 has_job || die "the run has no job: $("$bin/metactl" run status example)"

step "Listing the jobs with Flink's own client, through a dispatcher"
"$flink/bin/flink" list -m "${first#http://}"

step "Killing that dispatcher, then stopping the job with a savepoint through the other one"
local_cluster kill dispatcher-1
# A savepoint needs all tasks at work.
tasks_run() { http GET "$second/jobs/$job" | grep -q '"status-counts":{[^}]*"RUNNING":[1-9]'; }
wait_for 60 tasks_run || die "the job's tasks did not start within 60 s"
"$flink/bin/flink" stop -m "${second#http://}" -p "file://$dir/savepoints" "$job"

step "The job's final status"
is_over() { "$bin/metactl" job status "$job" | grep -q "state: FINISHED"; }
wait_for 30 is_over || true
"$bin/metactl" job status "$job"
