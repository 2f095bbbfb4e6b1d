#!/usr/bin/env bash
# Runs a whole cluster on loopback ports, for experiments and tests.
#
#   local-cluster.sh start --replicas N --dispatchers N --jobmasters N --dir DIR
#                          [--port-base N] [--release] [--secure] [--set KEY=VALUE]...
#   local-cluster.sh kill NAME|leader --dir DIR      send SIGKILL; for leader, also print: endpoint HOST:PORT
#   local-cluster.sh start NAME --dir DIR            restart a stopped process with its data and ports
#   local-cluster.sh stop --dir DIR                  send SIGTERM to all processes, then SIGKILL after 15 s
#
# start prints endpoints=HOST:PORT,..., dispatchers=URL,... and "pid NAME N" for each process. The processes are named
# replica-N, dispatcher-N and jobmaster-N. Each has its data in DIR/NAME, its work-dir in DIR/NAME/work, its log in
# DIR/NAME.log and its config in DIR/NAME.toml. With --jobmasters 0, the dispatchers run the jobs. --set applies to every
# process whose role has that key. --secure runs `metactl cluster init` into DIR/secure and starts a secured cluster;
# start then also prints ca=FILE and context=FILE, the administrator's context for metactl --context.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

# Below the range from which systems take ports for outgoing connections, so that a killed process finds its own again.
readonly first_port=12000 last_port=31000
readonly ready_s=60

usage() { sed -n '2,14s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }

port_is_free() { ! { exec 9<> "/dev/tcp/127.0.0.1/$1"; } 2> /dev/null; }

# free_block COUNT: the first port of a random block of free ones.
free_block() {
  local count=$1 base port try
  for try in $(seq 200); do
    base=$((first_port + (RANDOM * 32768 + RANDOM) % (last_port - first_port - count)))
    for ((port = base; port < base + count; port++)); do
      port_is_free "$port" || continue 2
    done
    printf '%s\n' "$base"
    return
  done
  die "no block of $count free ports between $first_port and $last_port"
}

role_of() { printf '%s\n' "${1%-*}"; }
pid_of() { cat "$dir/$1.pid" 2> /dev/null || true; }

is_alive() { is_process "$(pid_of "$1")" "$dir/$1.toml "; }
is_gone() { is_no_process "$(pid_of "$1")" "$dir/$1.toml "; }
names() { sed -n 's/^name=//p' "$dir/cluster"; }

launch_one() {
  local name=$1 args=()
  ! is_alive "$name" || die "$name is already running"
  wait_for 10 is_gone "$name" || die "$name was killed but still holds its ports"
  mapfile -t args < "$dir/$name.args"
  launch "$dir/$name.pid" "$dir/$name.log" \
    "$bin/metastored" "$(role_of "$name")" --config "$dir/$name.toml" "${args[@]}"
}

# await NAME PATH: waits until it answers, and gives up at once if it died.
await() {
  tls_probe=("$bin/metactl" cluster probe --trust "$dir/secure/ca.crt")
  await_launched "$(pid_of "$1")" "$1" "$(cat "$dir/$1.url")/$2" "$dir/$1.log" "$ready_s" || exit 1
}

# ---- start of a cluster -------------------------------------------------------------------------------------------

# known_sets ROLE: those of the --set flags whose key the role knows, one flag or value a line.
known_sets() {
  local set keys
  keys=$("$bin/metastored" "$1" --print-config | sed -E 's/^# ([^ ]+) is not set$/\1 =/; s/ =.*//')
  for set in "${sets[@]}"; do
    grep -qxF -- "${set%%=*}" <<< "$keys" && printf -- '--set\n%s\n' "$set"
  done
  return 0
}

check_sets() {
  local set known
  # Not through a pipe: grep -q ends at the first match, and what it leaves unread would fail the pipe.
  known=$(for role in replica dispatcher jobmaster; do known_sets "$role"; done)
  for set in "${sets[@]}"; do
    [[ $set = *=* ]] || die_usage "--set $set: expected KEY=VALUE"
    grep -qxF -- "$set" <<< "$known" && continue
    die_usage "--set $set: unknown config key ${set%%=*}"
  done
}

quoted_list() {
  local item out=
  for item in "$@"; do out+="${out:+, }\"$item\""; done
  printf '[%s]\n' "$out"
}

# Issues the certificates, for the ports that lay_out uses, and hides the cluster's directory from jobs.
init_secure() {
  local i at=$base flags=()
  for ((i = 0; i < replicas; i++, at += 2)); do flags+=(--replicas "127.0.0.1:$at"); done
  for ((i = 0; i < dispatchers; i++, at += 2)); do flags+=(--dispatchers "127.0.0.1:$at"); done
  for ((i = 0; i < jobmasters; i++, at++)); do flags+=(--jobmasters "127.0.0.1:$at"); done
  "$bin/metactl" cluster init --dir "$dir/secure" --secrets-dir "$dir/secure/processes" --data-dir "$dir" \
    "${flags[@]}" > /dev/null || die "metactl cluster init failed"
  sets=("job.sandbox.hidden-paths=$(quoted_list "$dir")" "${sets[@]}")
}

# Creates the dispatchers' key for secrets. With --secure, the cluster directory has it.
init_key() {
  mkdir -p "$dir/keys"
  "$bin/metactl" secret key add "$dir/keys/secrets.key" > /dev/null || die "metactl secret key add failed"
}

# add NAME URL: remembers a process; its config comes on stdin.
add() {
  { printf 'node.name = "%s"\n' "$1"; cat; } > "$dir/$1.toml"
  [ -z "$secure" ] || grep -E '^(tls|security|secrets)\.' "$dir/secure/processes/$1/config.toml" >> "$dir/$1.toml"
  printf '%s\n' "$2" > "$dir/$1.url"
  known_sets "$(role_of "$1")" > "$dir/$1.args"
  printf 'name=%s\n' "$1" >> "$dir/cluster"
}

lay_out() {
  local i at members=() endpoints=() urls=()
  for ((i = 1; i <= replicas; i++)); do
    at=$((base + 2 * (i - 1)))
    endpoints+=("127.0.0.1:$at")
    members+=("replica-$i=127.0.0.1:$((at + 1))")
  done
  for ((i = 1; i <= replicas; i++)); do
    at=$((base + 2 * (i - 1)))
    add "replica-$i" "$scheme://127.0.0.1:$at" <<TOML
cluster.name = "local"
cluster.initial = $(quoted_list "${members[@]}")
data-dir = "$dir/replica-$i"
listen.client = "127.0.0.1:$at"
listen.peer = "127.0.0.1:$((at + 1))"
TOML
  done
  for ((i = 1; i <= dispatchers; i++)); do
    at=$((base + 2 * replicas + 2 * (i - 1)))
    urls+=("$scheme://127.0.0.1:$at")
    add "dispatcher-$i" "$scheme://127.0.0.1:$at" <<TOML
store.endpoints = $(quoted_list "${endpoints[@]}")
listen.rest = "127.0.0.1:$at"
listen.node = "127.0.0.1:$((at + 1))"
work-dir = "$dir/dispatcher-$i/work"
web.tmpdir = "$dir/dispatcher-$i/upload"
jobmanager.jobmaster.single.enable = $([ "$jobmasters" = 0 ] && echo false || echo true)
$([ ! -e "$dir/keys/secrets.key" ] || echo "secrets.key-file = \"$dir/keys/secrets.key\"")
TOML
  done
  for ((i = 1; i <= jobmasters; i++)); do
    at=$((base + 2 * replicas + 2 * dispatchers + i - 1))
    add "jobmaster-$i" "$scheme://127.0.0.1:$at" <<TOML
store.endpoints = $(quoted_list "${endpoints[@]}")
listen.node = "127.0.0.1:$at"
work-dir = "$dir/jobmaster-$i/work"
TOML
  done
  (IFS=,; printf 'endpoints=%s\ndispatchers=%s\n' "${endpoints[*]}" "${urls[*]}") >> "$dir/cluster"
  [ -z "$secure" ] ||
    printf 'ca=%s\ncontext=%s\n' "$dir/secure/ca.crt" "$dir/secure/users/admin/context.toml" >> "$dir/cluster"
}

start_cluster() {
  local name profile=debug
  [ -z "$release" ] || profile=release
  bin=$(bin_dir "$profile")
  mkdir -p "$dir"
  [ ! -e "$dir/cluster" ] || die "$dir already contains a cluster: stop it and remove the directory, or restart one process with start NAME"
  check_sets
  [ -n "$base" ] || base=$(free_block $((2 * replicas + 2 * dispatchers + jobmasters)))
  if [ -n "$secure" ]; then init_secure; else init_key; fi
  printf 'bin=%s\n' "$bin" > "$dir/cluster"
  lay_out
  for name in $(names); do mkdir -p "$dir/$name"; launch_one "$name"; done
  for name in $(names); do await "$name" readyz; done
  grep -E '^(endpoints|dispatchers|ca|context)=' "$dir/cluster"
  for name in $(names); do printf 'pid %s %s\n' "$name" "$(pid_of "$name")"; done
}

# ---- one process --------------------------------------------------------------------------------------------------

# A replica serves only with a majority: when others are down, answering at all is enough.
start_one() {
  local other path=readyz
  mkdir -p "$dir/$1"
  launch_one "$1"
  for other in $(names); do
    # The new process does not have its command line until it has called exec.
    [[ $other != replica-* || $other = "$1" ]] || is_alive "$other" || path=livez
  done
  await "$1" "$path"
  printf 'pid %s %s\n' "$1" "$(pid_of "$1")"
}

kill_one() {
  local name=$1 pid endpoint
  if [ "$name" = leader ]; then
    find_leader() { name=$(leader_name); }
    wait_for 15 find_leader || die "no replica became the leader within 15 s"
    endpoint=$(cat "$dir/$name.url")
  fi
  is_alive "$name" || die "$name is not running"
  pid=$(pid_of "$name")
  kill -KILL "$pid"
  wait_for 10 is_gone "$name" || die "$name is still running after SIGKILL"
  [ -z "${endpoint:-}" ] || printf 'endpoint %s\n' "${endpoint#*://}"
}

# The leader says so in its own status; its member id is also in LEADER.
leader_name() {
  local endpoint name
  endpoint=$(METACTL_CONTEXT=$(sed -n 's/^context=//p' "$dir/cluster") \
    "$bin/metactl" --endpoints "$(sed -n 's/^endpoints=//p' "$dir/cluster")" endpoint status 2> /dev/null |
    awk 'NR == 1 { for (i = 1; i <= NF; i++) if ($i == "LEADER") column = i } NR > 1 && $column == "true" { print $1 }' |
    head -n 1)
  [ -n "$endpoint" ] || return 1
  for name in $(names); do
    [[ $(cat "$dir/$name.url") != *"://${endpoint#*://}" ]] || { printf '%s\n' "$name"; return; }
  done
  return 1
}

stop_all() {
  local name
  # Consumers before the store: a JobMaster that can still reach it hands its leases back.
  for name in $(names | tac); do
    [[ $name != replica-* ]] || await_consumers
    is_gone "$name" || kill -TERM "$(pid_of "$name")" 2> /dev/null || true
  done
  for name in $(names); do
    is_gone "$name" || await_end "$name" "$(pid_of "$name")" "$dir/$name.toml " 15 || exit 1
  done
}

await_consumers() {
  local name
  for name in $(names); do
    [[ $name = replica-* ]] || wait_for 15 is_gone "$name" || true
  done
}

# ---- command line -------------------------------------------------------------------------------------------------

[ $# -gt 0 ] || usage
command=$1
shift
name='' dir='' base='' release='' secure='' scheme=http replicas=3 dispatchers=2 jobmasters=2 sets=()
while [ $# -gt 0 ]; do
  case $1 in
    --dir | --port-base | --replicas | --dispatchers | --jobmasters | --set) [ $# -gt 1 ] || usage ;;
  esac
  case $1 in
    --dir) dir=$2; shift 2 ;;
    --port-base) base=$2; shift 2 ;;
    --replicas) replicas=$2; shift 2 ;;
    --dispatchers) dispatchers=$2; shift 2 ;;
    --jobmasters) jobmasters=$2; shift 2 ;;
    --set) sets+=("$2"); shift 2 ;;
    --secure) secure=yes scheme=https; shift ;;
    --release) release=yes; shift ;;
    -*) die_usage "unknown flag $1" ;;
    *) [ -z "$name" ] || usage; name=$1; shift ;;
  esac
done
[ -n "$dir" ] || die_usage "--dir DIR is missing"
dir=$(absolute_path "$dir")
case $command in
  start | kill | stop) ;;
  *) usage ;;
esac
if [ "$command" = start ] && [ -z "$name" ]; then
  [[ "$replicas$dispatchers$jobmasters${base:-0}" =~ ^[0-9]+$ ]] && [ "$replicas" -gt 0 ] || die_usage "--replicas, --dispatchers, --jobmasters and --port-base must be numbers, and --replicas at least 1"
  start_cluster
  exit
fi
[ -f "$dir/cluster" ] || die "there is no cluster in $dir"
bin=$(sed -n 's/^bin=//p' "$dir/cluster")
[ -z "$name" ] || [ "$name" = leader ] || grep -qxF "name=$name" "$dir/cluster" || die_usage "no process $name in $dir"
case $command in
  start) start_one "$name" ;;
  kill) [ -n "$name" ] || usage; kill_one "$name" ;;
  stop) stop_all ;;
esac
