#!/usr/bin/env bash
# Starts or stops one process on this machine. start-cluster.sh, stop-cluster.sh and jobmaster.sh run it on each host.
#
#   process.sh start ROLE NAME URL [KEY=VALUE]...    start it unless it is running, and wait until URL responds
#   process.sh run ROLE NAME [KEY=VALUE]...          run it in the foreground, replacing this script
#   process.sh stop NAME                             send SIGTERM, then SIGKILL after the stop timeout
#   process.sh hand-over NAME                        like stop, but its jobs keep running for the next start
#   process.sh stop-all ROLE                         stop every process of that role in this installation
#   process.sh install NAME                          unpack its TLS files from standard input into secrets/NAME
#   process.sh restore ROLE NAME BACKUP [KEY=VALUE]...    restore its data; BACKUP - reads a tar archive from standard input
#
# ROLE is replica, dispatcher or jobmaster. Its config is $METASTORE_HOME/conf/ROLE.toml, and each KEY=VALUE overrides a
# key. The process id is in run/NAME.pid, the log in log/NAME.log, and the data in data/NAME (or $METASTORE_DATA/NAME).
# METASTORE_START_SECONDS (default 60) and METASTORE_STOP_SECONDS (default 30) set the timeouts.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

usage() { sed -n '2,15s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }

case ${1:-} in
  start | run | restore | stop-all) [[ ${2:-} =~ ^(replica|dispatcher|jobmaster)$ ]] || usage ;;
esac
case ${1:-}:$# in
  start:[4-9] | start:[1-9][0-9] | run:[3-9] | run:[1-9][0-9] | restore:[4-9] | restore:[1-9][0-9]) ;;
  install:2 | stop:2 | hand-over:2 | stop-all:2) ;;
  *) usage ;;
esac
exec_metactl process.sh "$@"
