#!/usr/bin/env bash
# Stops the processes that start-cluster.sh started, on all hosts. JobMaster processes and dispatchers stop first, so that
# they can release their jobs and runs; the replicas stop last.
#
#   stop-cluster.sh
#
# A process that is still running after METASTORE_STOP_SECONDS (30) is killed. Failures are listed by host, with exit 1.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lists.sh"

[ $# = 0 ] || { sed -n '2,7s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }
read_lists
single=$(single_enable) || die "conf/dispatcher.toml is invalid"
# A secured cluster lists only the JobMaster processes that it uses.
[ -z "$inventory" ] || single=true
[ "$single" = true ] || jobmasters=()
survey "${replicas[@]}" "${dispatchers[@]}" "${jobmasters[@]}"
assign_all_names
if [ "$single" = true ]; then
  each jobmasters stop_process
  stop_unlisted jobmaster "${jobmasters[@]}"
else
  echo "conf/JOB_MASTERS is not used; jobmaster.sh stop-all stops JobMaster processes that were started manually"
fi
each dispatchers stop_process
stop_unlisted dispatcher "${dispatchers[@]}"
each replicas stop_process
stop_unlisted replica "${replicas[@]}"
[ "${#failed[@]}" = 0 ] || die "failed: ${failed[*]}"
