#!/usr/bin/env bash
# Starts the processes of a cluster, each on its host: those that `metactl cluster init` wrote into secure/ (or
# $METASTORE_SECURE_DIR), or else those that conf/REPLICAS, conf/DISPATCHERS and conf/JOB_MASTERS list.
#
#   start-cluster.sh           in a secured cluster, first copy each process's TLS files to secrets/ on its host
#   start-cluster.sh --push    only copy them, and wait until running processes have loaded them
#   start-cluster.sh --dry-run    only print the name and the address that each process would get
#   start-cluster.sh --restore BACKUP    first restore a backup or a snapshot file (also etcd's) from this machine into the stopped cluster
#
# $METASTORE_HOME is the path of the unpacked archive on every host (default: the archive that contains this script).
# localhost and 127.0.0.0/8 are started locally, other hosts through ssh $METASTORE_SSH_OPTS HOST. The script skips running
# processes and returns when all are ready. Each host has process ids in run/, logs in log/ and data in data/ (or
# $METASTORE_DATA). If a process fails, the script names it and its host, leaves the others running, and exits 1. Unless
# the cluster is secured, a host with an address other than loopback needs security.insecure = true in its conf/*.toml.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

[[ $# = 0 || $* = --push || $* = --dry-run || ($# = 2 && $1 = --restore) ]] ||
  { sed -n '2,14s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }
exec_metactl start-cluster.sh "$@"
