#!/usr/bin/env bash
# Stops the processes that start-cluster.sh started, on all hosts. Nodes and dispatchers stop first, so that
# they can release their jobs and runs; the replicas stop last.
#
#   stop-cluster.sh
#
# A process that is still running after METASTORE_STOP_SECONDS (30) is killed. Failures are listed by host, with exit 1.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

[ $# = 0 ] || { sed -n '2,7s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }
exec_metactl stop-cluster.sh "$@"
