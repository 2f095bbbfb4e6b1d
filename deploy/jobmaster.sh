#!/usr/bin/env bash
# Starts and stops individual nodes.
#
#   jobmaster.sh start [HOST[:PORT]]               start the processes that conf/JOB_MASTERS lists for HOST
#   jobmaster.sh stop [HOST[:PORT]]                stop them
#   jobmaster.sh stop-all [HOST]                   stop every node of HOST, listed or not
#   jobmaster.sh start-foreground [HOST[:PORT]]    run the first one that is not running, in the foreground
#
# HOST defaults to this machine. An unlisted HOST gets a process named jobmaster-HOST. The store's addresses come from
# conf/REPLICAS. Starting a process that is already running does nothing and exits 0. See also start-cluster.sh --help.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

[[ $# -le 2 && ${1:-} =~ ^(start|stop|stop-all|start-foreground)$ ]] ||
  { sed -n '2,10s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }
exec_metactl jobmaster.sh "$@"
