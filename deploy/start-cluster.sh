#!/usr/bin/env bash
# Starts the processes of a cluster, each on its host: those that `metactl cluster init` wrote into secure/ (or
# $METASTORE_SECURE_DIR), or else those that conf/REPLICAS, conf/DISPATCHERS and conf/JOB_MASTERS list.
#
#   start-cluster.sh           in a secured cluster, first copy each process's TLS files to secrets/ on its host
#   start-cluster.sh --push    only copy them; running processes reload them
#   start-cluster.sh --restore BACKUP    first restore a backup or a snapshot file (also etcd's) from this machine into the stopped cluster
#
# $METASTORE_HOME is the path of the unpacked archive on every host (default: the archive that contains this script).
# localhost and 127.0.0.0/8 are started locally, other hosts through ssh $METASTORE_SSH_OPTS HOST. The script skips running
# processes and returns when all are ready. Each host has process ids in run/, logs in log/ and data in data/ (or
# $METASTORE_DATA). If a process fails, the script names it and its host, leaves the others running, and exits 1. Unless
# the cluster is secured, a host with an address other than loopback needs security.insecure = true in its conf/*.toml.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lists.sh"
. "$deploy_dir/restore.sh"

[[ $# = 0 || $* = --push || ($# = 2 && $1 = --restore) ]] || { sed -n '2,13s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }
read_lists
keep_inventory
if [ $# = 1 ]; then
  [ -n "$secure_dir" ] || die_usage "--push needs the directory that 'metactl cluster init' wrote: set METASTORE_SECURE_DIR"
  for role in replicas dispatchers jobmasters; do each "$role" push_process; done
  [ "${#failed[@]}" = 0 ] || die "failed: ${failed[*]}"
  exit
fi
single=$(single_enable) || die "conf/dispatcher.toml is invalid"
if [[ $single != true && -z $inventory ]]; then
  echo "jobmanager.jobmaster.single.enable = false: the dispatchers host the JobMasters, conf/JOB_MASTERS is not used"
  jobmasters=()
fi
claim_ports "$single"
survey "${replicas[@]}" "${dispatchers[@]}" "${jobmasters[@]}"
assign_all_names
claim_ports "$single"
warn_of_unused_replicas
warn_of_mixed_hosts "${replicas[@]}" "${dispatchers[@]}" "${jobmasters[@]}"
[ $# = 0 ] || restore_cluster "$2" "$single"
each replicas start_process "$single"
[ "${#failed[@]}" -lt "${#replicas[@]}" ] || die "no replica is ready; not starting dispatchers or JobMaster processes"
each dispatchers start_process "$single"
each jobmasters start_process "$single"
[ -z "$remaining_step" ] || say "$remaining_step"
[ "${#failed[@]}" = 0 ] || die "failed: ${failed[*]}"
