# Sourced by start-cluster.sh: restores a backup into a stopped cluster. The first server node gets the packages, and
# the first replica the store. The other processes fetch both after they start.
# shellcheck shell=bash disable=SC2154,SC2034 # the variables and associative arrays of lists.sh and names.sh

# What the operator must do after the start.
remaining_step=''

# check_restorable: exits unless every host is reachable, no process runs, and no replica has data.
check_restorable() {
  local name rank id
  for name in "${replicas[@]}" "${dispatchers[@]}" "${jobmasters[@]}"; do
    may_start "$name" || die "nothing was restored"
    read -r _ _ _ rank id <<< "${record_of[$name]:-- - - 0 -}"
    [ "$rank" != 3 ] || die "$name is running on ${host_of[$name]}: run stop-cluster.sh first; nothing was restored"
    [[ $name != replica-* || $id = - ]] || die "$name has data on ${host_of[$name]}: move the directory of each replica \
out of the data directory; nothing was restored"
  done
}

# restore_process NAME BACKUP SINGLE_ENABLE: restores its data on its host.
restore_process() {
  local name=$1 host=${host_of[$1]} address settings=()
  address=$(address_of "$host") || return 1
  push_secrets "$name" || return 1
  settings_of "$name" "$address" "$3"
  if needs_no_ssh "$host"; then
    on_host "$host" process.sh restore "${name%%-*}" "$name" "$2" "${settings[@]}"
  elif [ -f "$2" ]; then
    tar -chf - -C "${2%/*}/" --transform 's,.*,snapshot,' -- "${2##*/}" |
      ssh_input=yes on_host "$host" process.sh restore replica "$name" - "${settings[@]}"
  else
    tar -cf - -C "$2" . | ssh_input=yes on_host "$host" process.sh restore "${name%%-*}" "$name" - "${settings[@]}"
  fi
}

# restore_cluster BACKUP SINGLE_ENABLE: restores, and starts the restored replica.
restore_cluster() {
  local backup printed name servers=("${dispatchers[@]}") first=("${replicas[0]}")
  [ "$2" != true ] || servers=("${jobmasters[@]}")
  check_restorable
  backup=$(absolute_path "$1")
  if [ -f "$backup" ]; then
    "$home/bin/metactl" -o table snapshot status "$backup" || die "nothing was restored"
    # A snapshot has no packages.
    servers=()
  else
    printed=$("$home/bin/metactl" -o table backup verify "$backup") || die "nothing was restored"
    printf '%s\n' "$printed"
    backup=${printed% is intact: *}
    [[ ${#servers[@]} != 0 || $printed = *' 0 packages, '* ]] || say "warning: no server node is listed; not restoring the packages"
  fi
  # The store comes last, so that the command can be repeated after any failure.
  for name in "${servers[@]:0:1}" "${first[@]}"; do
    printed=$(restore_process "$name" "$backup" "$2" 2>&1) ||
      { say "$printed"; die "failed to restore $name on host ${host_of[$name]}"; }
    sed -En "s/^(restored |warning: )/$name: &/p" <<< "$printed"
  done
  remaining_step=$(sed -n '/^to decide: /p' <<< "$printed")
  if [[ $remaining_step = *'was secured'* ]]; then
    say "$remaining_step"
    die "the backup is restored, but nothing was started: put the cluster directory at secure/, or set \
METASTORE_SECURE_DIR, and run start-cluster.sh; without it, start-cluster.sh starts the cluster without security"
  fi
  if [[ $printed = *'metactl cluster unfreeze'* ]]; then
    # No process can register in a frozen cluster, so none becomes ready.
    node_probe=livez
    remaining_step+="${remaining_step:+$'\n'}the cluster is restored and frozen; to let it run jobs, run: metactl cluster unfreeze"
  fi
  # Empty replicas that do not find the restored one could form another cluster.
  # One that was restored from etcd's format is not ready before a majority runs.
  [[ $printed != *'restoring the same data there'* ]] || replica_probe=livez
  each first start_process "$2"
  replica_probe=readyz
  [ "${#failed[@]}" = 0 ] || die "the backup is restored, but ${first[0]} did not start: fix that, and run start-cluster.sh"
}
