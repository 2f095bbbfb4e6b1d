#!/usr/bin/env bash
# Starts or stops one process on this machine. start-cluster.sh, stop-cluster.sh and jobmaster.sh run it on each host.
#
#   process.sh start ROLE NAME URL [KEY=VALUE]...    start it unless it is running, and wait until URL responds
#   process.sh run ROLE NAME [KEY=VALUE]...          run it in the foreground, replacing this script
#   process.sh stop NAME                             send SIGTERM, then SIGKILL after the stop timeout
#   process.sh stop-all ROLE                         stop every process of that role in this installation
#   process.sh install NAME                          unpack its TLS files from standard input into secrets/NAME
#   process.sh restore ROLE NAME BACKUP [KEY=VALUE]...    restore its data; BACKUP - reads a tar archive from standard input
#
# ROLE is replica, dispatcher or jobmaster. Its config is $METASTORE_HOME/conf/ROLE.toml, and each KEY=VALUE overrides a
# key. The process id is in run/NAME.pid, the log in log/NAME.log, and the data in data/NAME (or $METASTORE_DATA/NAME).
# METASTORE_START_SECONDS (default 60) and METASTORE_STOP_SECONDS (default 30) set the timeouts.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
. "$deploy_dir/secrets.sh"

usage() { sed -n '2,14s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }

# The real path: a process is found again by whichever way its directory was named.
home=$(realpath -- "${METASTORE_HOME:-$root_dir}")
data=$(absolute_path "${METASTORE_DATA:-$home/data}")
[ -x "$home/bin/metastored" ] || die "there is no $home/bin/metastored: set METASTORE_HOME to an unpacked archive"
for name in METASTORE_START_SECONDS METASTORE_STOP_SECONDS; do
  [[ ${!name:-0} =~ ^[[:blank:]]*[0-9]+[[:blank:]]*$ ]] || die_usage "$name is \"${!name}\": expected a number of seconds"
done
mkdir -p "$home/run" "$home/log"

pid_file() { printf '%s\n' "$home/run/$1.pid"; }
# What the command line of process NAME has, and of no other.
mark_of() { printf '%s\n' "--config $home/conf/${1%%-*}.toml --set node.name=$1 "; }

# pid_of NAME: of the process that runs, else nothing. What run/ says is tried first; the file may be gone, or name a
# process that ended while another start went on.
pid_of() {
  local pid mark
  mark=$(mark_of "$1")
  for pid in "$(cat "$(pid_file "$1")" 2> /dev/null)" $(with_argument "node\.name=${1//./\\.}" -l | cut -d / -f 3); do
    if is_process "$pid" "$mark"; then
      printf '%s\n' "$pid"
      return
    fi
  done
}
is_running() { [ -n "$(pid_of "$1")" ]; }

# with_argument PATTERN FLAG: grep for a whole argument among those of all processes.
with_argument() { grep -szx "$2" -- "$1" /proc/[0-9]*/cmdline || true; }

# names_of ROLE: of what may run here, by run/ and by the system.
names_of() {
  local file
  {
    for file in "$home/run/$1"-*.pid; do [ ! -e "$file" ] || basename "$file" .pid; done
    with_argument "node\.name=$1-.*" -h | tr '\0' '\n' | sed 's/^node\.name=//'
  } | sort -u
}

# take_lock NAME: holds NAME's lock in $lock until it is closed, so that two starts at once start one process.
take_lock() {
  exec {lock}> "$home/run/$1.lock"
  flock -w 120 "$lock" || die "$1: timed out waiting for another start or stop of this process"
}

# The whole command of a process, an argument a line.
command_of() {
  local role=$1 name=$2 set own=()
  shift 2
  case $role in
    replica) own=("data-dir=$data/$name") ;;
    dispatcher) own=("work-dir=$data/$name/work" "web.tmpdir=$data/$name/upload") ;;
    jobmaster) own=("work-dir=$data/$name/work") ;;
  esac
  printf '%s\n' "$home/bin/metastored" "$role" --config "$home/conf/$role.toml"
  for set in "node.name=$name" "${own[@]}" "${secured[@]}" "$@"; do printf '%s\n' --set "$set"; done
}

# begin ROLE NAME [KEY=VALUE]...: fills $words with the command; exits if the process is running already.
begin() {
  take_lock "$2"
  local pid
  pid=$(pid_of "$2")
  if [ -n "$pid" ]; then
    printf '%s\n' "$pid" > "$(pid_file "$2")"
    printf '%s is already running (pid %s)\n' "$2" "$pid"
    [ ! -e "$home/secrets/$2" ] || is_process "$pid" ' --set tls.cert-file=' ||
      say "warning: $2 was started before it had a certificate, and is not secured until it restarts"
    exit 0
  fi
  secured_settings "$1" "$2"
  mkdir -p "$data/$2"
  mapfile -t words < <(command_of "$@")
}

# save_addresses NAME [KEY=VALUE]...: names.sh finds the directory of a line by them. A replica's directory stays
# empty until it is a member.
save_addresses() {
  [[ $1 != replica-* || -e $data/$1/identity ]] || return 0
  printf '%s\n' "${@:2}" | sed -n '/^listen\./p' > "$data/$1/addresses" || true
}

start() {
  local role=$1 name=$2 url=$3 pid
  shift 3
  begin "$role" "$name" "$@"
  choose_probe "$name"
  # Without the lock: the process would hold it for as long as it lives.
  launch "$(pid_file "$name")" "$home/log/$name.log" "${words[@]}" {lock}>&-
  pid=$!
  exec {lock}>&-
  await_launched "$pid" "$name" "$url" "$home/log/$name.log" "${METASTORE_START_SECONDS:-60}" || exit 1
  save_addresses "$name" "$@"
  url=${url#*://}
  printf 'started %s at %s (pid %s)\n' "$name" "${url%%/*}" "$pid"
}

run() {
  begin "$@"
  save_addresses "${@:2}"
  printf '%s\n' "$$" > "$(pid_file "$2")"
  exec "${words[@]}" {lock}>&-
}

# restore ROLE NAME BACKUP [KEY=VALUE]...: a replica gets the store, any other process the packages.
restore() {
  local role=$1 name=$2 backup=$3 target=(--work-dir "$data/$2/work")
  take_lock "$name"
  ! is_running "$name" || die "$name is running: stop it before you restore"
  mkdir -p "$data"
  if [ "$backup" = - ]; then
    backup=$data/.backup-of-$name
    rm -rf "$backup"
    # shellcheck disable=SC2064 # the variable is local
    trap "rm -rf $(printf %q "$backup")" EXIT
    mkdir -m 700 "$backup"
    tar -xmf - --no-same-owner --no-overwrite-dir -C "$backup" || die "failed to receive the backup for $name"
    # An archive with a single file holds a snapshot.
    local files=("$backup"/*)
    [ "${#files[@]}" != 1 ] || backup=${files[0]}
  fi
  if [ "$role" = replica ]; then
    secured_settings "$role" "$name"
    mapfile -t words < <(command_of "$role" "$name" "${@:4}")
    target=("${words[@]:2}")
  fi
  if [ -f "$backup" ]; then
    "$home/bin/metactl" snapshot restore "$backup" "${target[@]}"
  else
    "$home/bin/metactl" -o table backup restore "$backup" "${target[@]}"
  fi
}

stop() {
  local pid
  take_lock "$1"
  pid=$(pid_of "$1")
  if [ -z "$pid" ]; then
    printf '%s is not running\n' "$1"
    return
  fi
  kill -TERM "$pid" 2> /dev/null || true
  await_end "$1" "$pid" "$(mark_of "$1")" "${METASTORE_STOP_SECONDS:-30}" || return 1
  rm -f "$(pid_file "$1")"
  printf 'stopped %s\n' "$1"
}

stop_all() {
  local name stopping=() failed=0
  for name in $(names_of "$1"); do
    is_running "$name" || continue
    stop "$name" &
    stopping+=("$!")
  done
  [ "${#stopping[@]}" -gt 0 ] || printf 'no %s is running\n' "$1"
  for name in "${stopping[@]}"; do wait "$name" || failed=1; done
  return "$failed"
}

case ${1:-} in
  start | run | restore | stop-all) [[ ${2:-} =~ ^(replica|dispatcher|jobmaster)$ ]] || usage ;;
esac
case ${1:-}:$# in
  start:[4-9] | start:[1-9][0-9]) start "${@:2}" ;;
  run:[3-9] | run:[1-9][0-9]) run "${@:2}" ;;
  restore:[4-9] | restore:[1-9][0-9]) restore "${@:2}" ;;
  install:2) install_secrets "$2" ;;
  stop:2) stop "$2" ;;
  stop-all:2) stop_all "$2" ;;
  *) usage ;;
esac
