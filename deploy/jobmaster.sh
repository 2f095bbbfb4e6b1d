#!/usr/bin/env bash
# Starts and stops individual JobMaster processes.
#
#   jobmaster.sh start [HOST[:PORT]]               start the processes that conf/JOB_MASTERS lists for HOST
#   jobmaster.sh stop [HOST[:PORT]]                stop them
#   jobmaster.sh stop-all [HOST]                   stop every JobMaster process of HOST, listed or not
#   jobmaster.sh start-foreground [HOST[:PORT]]    run the first one that is not running, in the foreground
#
# HOST defaults to this machine. An unlisted HOST gets a process named jobmaster-HOST. The store's addresses come from
# conf/REPLICAS. Starting a process that is already running does nothing and exits 0. See also start-cluster.sh --help.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lists.sh"

usage() { sed -n '2,10s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }

# A host of the list that is this machine.
is_here() {
  is_local "$1" && return
  grep -qxF -- "${1//[][]/}" <<< "$(hostname 2> /dev/null; hostname -f 2> /dev/null; hostname -I 2> /dev/null | tr ' ' '\n')"
}

# listed_on HOST PORT: fills $chosen with the listed processes there. Without a host it is this machine.
listed_on() {
  local name host=$1 port=$2
  chosen=()
  for name in "${jobmasters[@]}"; do
    if [ -z "$host" ]; then
      is_here "${host_of[$name]}" || continue
      this_machine[${host_of[$name]}]=yes
    else
      [ "$(same_host "${host_of[$name]}")" = "$(same_host "$host")" ] || continue
      [ -z "$port" ] || [ "${port_of[$name]}" = "$port" ] || continue
    fi
    chosen+=("$name")
  done
}

# choose: fills $chosen with the processes of $host and $port.
choose() {
  local name address
  [ "$command" = stop ] || claim_ports true
  listed_on "$host" ''
  survey "${chosen[@]}"
  assign_all_names
  listed_on "$host" ''
  # A new process needs a name that no other host has.
  for name in "${chosen[@]}"; do
    [[ $command = start* && ${record_of[$name]} != *" ${address_on[$(same_host "${host_of[$name]}")]}:"* ]] || continue
    survey "${jobmasters[@]}"
    assign_all_names
    break
  done
  listed_on "$host" "$port"
  [ "${#chosen[@]}" = 0 ] || return 0
  [ -n "$host" ] ||
    die_usage "$home/conf/JOB_MASTERS lists no process of this machine: add a line, or pass the HOST that other machines connect to"
  name=jobmaster-${host//[][:]/_}${port:+-$port}
  add_process "$name" "$host" "${port:-$node_port}" 0
  survey "$name"
  # Its line may have been removed from the list.
  address=${address_on[$(same_host "$host")]}:${port_of[$name]}
  name=$(awk -v at="$address" -v name="$name" '$1 ~ /^jobmaster-/ && $2 == at && $4 > rank { name = $1; rank = $4 }
    END { print name }' <<< "${records_on[$(same_host "$host")]:-}")
  add_process "$name" "$host" "${port:-$node_port}" 0
  jobmasters+=("$name")
  chosen=("$name")
}

# The first that is not running; one that runs says so by process.sh.
run_in_foreground() {
  local name=${chosen[0]} candidate
  for candidate in "${chosen[@]}"; do
    if is_free "$candidate"; then name=$candidate; break; fi
  done
  # So that a signal to this script is one to the process.
  replace='exec'
  start_process "$name" false run
}

# is_free NAME: nothing answers where it would.
is_free() {
  local address
  address=$(address_of "${host_of[$1]}" 2> /dev/null) || return 0
  [ -z "$inventory" ] || { ! (: <> "/dev/tcp/${address//[][]/}/${port_of[$1]}") 2> /dev/null; return; }
  ! http GET "http://$address:${port_of[$1]}/livez" > /dev/null 2>&1
}

case $# in 1 | 2) ;; *) usage ;; esac
command=$1 host='' port=''
[ -z "${2:-}" ] || split_address "$2" || die_usage "$(not_an_address "$2")"
[ -z "$port" ] || is_port "$port" || die_usage "$2: the port must be from 1 to 65534"
chosen=()
read_lists
case $command in
  start)
    choose
    claim_ports true
    each chosen start_process false
    ;;
  stop)
    choose
    each chosen stop_process
    ;;
  stop-all)
    [ -z "$port" ] || die_usage "stop-all takes a HOST without a port, because it stops every JobMaster process on the host"
    on_host "${host:-localhost}" process.sh stop-all jobmaster || die "stop-all failed on host ${host:-localhost}"
    ;;
  start-foreground)
    choose
    claim_ports true
    run_in_foreground
    ;;
  *) usage ;;
esac
[ "${#failed[@]}" = 0 ] || die "failed: ${failed[*]}"
