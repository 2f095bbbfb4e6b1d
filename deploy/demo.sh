#!/usr/bin/env bash
# Runs an end-to-end demo: starts three replicas, two dispatchers and two nodes on free loopback ports,
# submits a Java job twice under one triggerId, kills the leader in between, and checks that exactly one job finishes.
#
#   demo.sh [--flink] [--keep] [--no-install] [--release]
#
# --flink instead runs a stateful Flink application, kills its JobManager and upgrades it; FLINK_HOME may name a Flink.
# --keep leaves the cluster running, --no-install never installs Java, --release runs optimized binaries.
# Needs Rust (in a checkout) and Java 11 or newer, or 11 to 21 for Flink. The script finds or installs Java before it builds anything.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
forget_other_clusters

readonly trigger=demo-1
flink='' keep='' install=yes release=()
for flag in "$@"; do
  case $flag in
    --flink) flink=yes ;;
    --keep) keep=yes ;;
    --no-install) install=no ;;
    --release) release=(--release) ;;
    *) sed -n '2,9s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2 ;;
  esac
done

step() { printf '\n== %s\n' "$*"; }
tell() { printf '   %s\n' "$*"; }
local_cluster() { "$deploy_dir/local-cluster.sh" "$@" --dir "$dir"; }
ctl() { "$bin/metactl" --endpoints "$@"; }

# post_run DISPATCHER: the POST that the demo repeats. A 503 says that the store did not answer in time, so nobody
# knows whether the run was accepted; under its triggerId it is safe to ask again.
post_run() {
  local code tries
  for tries in 1 2 3; do
    code=0
    http POST "$1/run-async" "$dir/run.json" || code=$?
    [ "$code" = 4 ] && [ "$tries" != 3 ] || return "$code"
    say "retrying with the same triggerId"
  done
}

upload() {
  local boundary=metastore-demo-boundary
  {
    printf -- '--%s\r\nContent-Disposition: form-data; name="jarfile"; filename="hello.jar"\r\n' "$boundary"
    printf 'Content-Type: application/java-archive\r\n\r\n'
    cat "$root_dir/examples/hello.jar"
    printf '\r\n--%s--\r\n' "$boundary"
  } > "$dir/upload"
  http POST "$1/jars/upload" "$dir/upload" "multipart/form-data; boundary=$boundary" > "$dir/uploaded" ||
    die "the upload failed"
  sed -n 's/.*"filename" *: *"\([^"]*\)".*/\1/p' "$dir/uploaded" | sed 's|.*/||'
}

job_state() { ctl "${replicas[0]}" -o json job status "$job" | sed -n 's/.*"state" *: *"\([A-Z]*\)".*/\1/p' | head -n 1; }
job_ended() { [[ $(job_state) =~ ^(FINISHED|FAILED|CANCELED|CANCELLED)$ ]]; }
job_id() { sed -n 's/.*"jobid" *: *"\([0-9a-f]*\)".*/\1/p'; }
run_completed() { grep -q '"jobid"\|"failure-cause"' <<< "$(http GET "${dispatchers[1]}/run-async/$trigger")"; }

# show_run ROLE URL: prints the run's status and its job as that process reports them, and checks both.
show_run() {
  local run seen
  run=$(http GET "$2/run-async/$trigger") || die "the $1 at $2 did not report the run"
  seen="run $(field phase <<< "$run"), job $(job_id <<< "$run") $(field job-state <<< "$run")"
  tell "$(printf '%-10s' "$1") ${2#http://}: $seen"
  [[ $seen = "run COMPLETED, job $job "* ]] || die "the $1 at $2 reports another result: $run"
}
field() { sed -n "s/.*\"$1\" *: *\"\([^\"]*\)\".*/\1/p"; }

clean_up() {
  local status=$?
  [ -e "$dir/cluster" ] || { rm -rf "$dir"; return; }
  if [ "$status" != 0 ]; then
    say "The demo failed; logs and data are kept in $dir"
    local_cluster stop > /dev/null 2>&1 || true
  elif [ -n "$keep" ]; then
    tell "The cluster is still running: endpoints $endpoints, dispatchers ${dispatchers[*]}"
    tell "Web console: ${dispatchers[0]}/ui/"
    tell "Stop it with: $deploy_dir/local-cluster.sh stop --dir $dir"
  else
    # The directories of packages are read-only.
    local_cluster stop > /dev/null && chmod -R u+w "$dir" && rm -rf "$dir"
  fi
}

# In a checkout, Flink's plugin is compiled.
[ -z "$flink" ] || ! in_checkout || needs_jdk=yes
needs_flink=$flink
java=$(find_java "$([ "$install" = yes ] || echo no-install)") || exit $?
dir=$(mktemp -d "${TMPDIR:-/tmp}/metastore-demo.XXXXXX")
trap clean_up EXIT
trap 'exit 130' INT TERM

step "Java $(java_version "$java") at $java"
if [ -n "$flink" ]; then
  "$deploy_dir/demo-flink.sh" "$java" "$dir" "${release[@]}"
  endpoints=$(sed -n 's/^endpoints=//p' "$dir/up") dispatchers=("$(sed -n 's/^dispatchers=//p' "$dir/up")")
  exit
fi
step "Building, and starting three replicas, two dispatchers and two nodes (data in $dir)"
local_cluster start --replicas 3 --dispatchers 2 --jobmasters 2 "${release[@]}" \
  --set "engine.process.java=$java" > "$dir/up" || exit 1
bin=$(sed -n 's/^bin=//p' "$dir/cluster")
endpoints=$(sed -n 's/^endpoints=//p' "$dir/up")
IFS=, read -r -a replicas <<< "$endpoints"
IFS=, read -r -a dispatchers <<< "$(sed -n 's/^dispatchers=//p' "$dir/up")"
tell "replicas    ${replicas[*]}"
tell "dispatchers ${dispatchers[*]}"

step "Uploading examples/hello.jar: POST ${dispatchers[0]}/jars/upload"
jar=$(upload "${dispatchers[0]}")
[ -n "$jar" ] || die "no jar id in the response: $(cat "$dir/uploaded")"
tell "jar id $jar"

printf '{"jarId":"%s","triggerId":"%s","parallelism":1,"programArgsList":["6","500"]}' "$jar" "$trigger" > "$dir/run.json"
step "Submitting a run with triggerId $trigger: POST ${dispatchers[0]}/run-async"
first=$(post_run "${dispatchers[0]}") || die "the run was not accepted"
tell "response $first"

step "Killing the store's leader with SIGKILL while the job starts"
killed=$(local_cluster kill leader | sed -n 's/^endpoint //p')
tell "killed the replica at $killed"

step "Repeating the POST through the other dispatcher: ${dispatchers[1]}/run-async"
second=$(post_run "${dispatchers[1]}") || die "the second POST failed"
tell "response $second"
[ "$first" = "$second" ] || die "the two responses differ"

step "Waiting for the run to complete"
wait_for 60 run_completed || die "the run did not complete within 60 s: $(http GET "${dispatchers[1]}/run-async/$trigger" 2>&1)"
status=$(http GET "${dispatchers[1]}/run-async/$trigger")
job=$(job_id <<< "$status")
[ -n "$job" ] || die "the run created no job: $status"
tell "job $job"

for i in "${!replicas[@]}"; do
  [ "${replicas[i]}" != "$killed" ] || { step "Restarting the killed replica"; local_cluster start "replica-$((i + 1))" > /dev/null; }
done

step "Waiting for the job to end"
wait_for 60 job_ended || die "the job did not end within 60 s: $(job_state)"

step "The run as each replica and each dispatcher sees it"
for at in "${replicas[@]}"; do show_run replica "http://$at"; done
for at in "${dispatchers[@]}"; do show_run dispatcher "$at"; done

step "Checking that the two POSTs created one job"
http GET "${dispatchers[0]}/jobs" > "$dir/jobs"
tell "$(cat "$dir/jobs")"
[ "$(grep -o '"id"' "$dir/jobs" | wc -l)" = 1 ] || die "there should be exactly one job"

step "The job's output"
ctl "${replicas[0]}" job logs "$job" | tee "$dir/output" | sed 's/^/   | /'
grep -q "Hello from job $job" "$dir/output" || die "the output does not name the job"

step "The job's state: $(job_state)"
[ "$(job_state)" = FINISHED ] || die "the job should have FINISHED"
