# The operations on a host's systemd units. Each can be repeated after it was interrupted.
# shellcheck shell=sh disable=SC2154 # common.sh sets the variables.
umask 022

# Prints the user of a role's unit.
unit_user() {
  systemctl cat "metastore-$1" > /dev/null
  systemctl show --property User --value "metastore-$1" | grep . || echo root
}

# as USER COMMAND...
as() {
  uid=$(id -u "$1") gid=$(id -g "$1")
  shift
  setpriv --reuid "$uid" --regid "$gid" --init-groups "$@"
}

# Prints a word for a unit file.
unit_word() { printf '"%s"' "$(printf %s "$1" | sed 's/[\\"]/\\&/g; s/%/%%/g')"; }

# configure ROLE SIZE [DIRECTORY]...: creates the config from standard input, and the directories that it names.
configure() {
  user=$(unit_user "$1")
  config=$METASTORE_UNITS/$1.toml size=$2 drop_in=/etc/systemd/system/metastore-$1.service.d/directories.conf
  shift 2
  paths='' owned=/var/lib/metastore
  for dir in "$@"; do
    case $dir/ in /var/lib/metastore/* | "$owned"/* | [!/]*) continue ;; esac
    if [ ! -k "$dir" ] && [ -z "$(find "$dir/" -mindepth 1 ! -name lost+found -print -quit 2> /dev/null)" ]; then
      install -d -m 700 -o "$user" -g "$(id -g "$user")" "$dir"
    fi
    [ "$(stat -Lc %U "$dir")" != "$user" ] || owned=$dir
    paths="$paths $(unit_word "$dir")"
  done
  if [ -n "$paths" ]; then
    mkdir -p "${drop_in%/*}"
    printf '[Unit]\nRequiresMountsFor=%s\n\n[Service]\nReadWritePaths=%s\n' "${paths# }" "${paths# }" > "$drop_in"
    systemctl daemon-reload
  fi
  mkdir -p "$METASTORE_UNITS"
  install -m 640 -g "$(id -g "$user")" /dev/null "$config.new"
  cat > "$config.new"
  [ "$(wc -c < "$config.new")" = "$size" ]
  sync "$config.new"
  mv "$config.new" "$config"
}

# check ROLE [staged]: checks the config in a copy of the unit, which has the same user, variables and restrictions.
check() {
  [ -z "${2:-}" ] || server=$(find "$cache/staged/bin" "$home/.staged/bin" -name metastored 2> /dev/null | head -n 1)
  service=$(systemctl cat "metastore-$1")
  scratch=$(mktemp -d /run/metastore-check-XXXXXXXX)
  unit=${scratch##*/}.service
  trap 'systemctl reset-failed "$unit" 2> /dev/null || true; rm -rf "$scratch" "/run/systemd/system/$unit"' EXIT
  chmod 755 "$scratch"
  install -m 600 /dev/null "$scratch/output"
  printf '%s\n' "$server" "$1" "$METASTORE_UNITS/$1.toml" > "$scratch/arguments"
  cat > "$scratch/check" << 'END'
{ read -r server && read -r role && read -r config; } < "${0%/*}/arguments"
# This unit has its credentials under its own name.
for setting in $("$server" "$role" --config "$config" --print-config 2> /dev/null |
  sed -n "s|^\([a-z.-]*\) = .\?/run/credentials/metastore-$role.service/\([^\"]*\).*|\1=$CREDENTIALS_DIRECTORY/\2|p"); do
  set -- "$@" --set "$setting"
done
"$server" "$role" --config "$config" "$@" --check-config || exit
"$server" "$role" --config "$config" --print-config |
  sed -nE 's/^(data-dir|wal-dir|work-dir|web\.tmpdir) = "(.+)"  # (.).*/\3 \1 \2/p' | while read -r source key path; do
  # A dispatcher that runs no jobs also works without its default directories.
  [ "$role $source" != 'dispatcher d' ] || continue
  dir=$path
  until [ -e "$dir" ]; do dir=$(dirname "$dir"); done
  [ -w "$dir" ] && continue
  echo "$key: user $(id -un) cannot write to $path in the unit metastore-$role: create the directory for that user," \
    "and add it to the unit's ReadWritePaths with systemctl edit"
  exit 1
done
END
  (
    umask 077
    printf '%s\n' "$service" | sed -n '/^\[Service\]/,/^\[\(Unit\|Install\)\]/p' | sed '/^\[\(Unit\|Install\)\]/d' > "$scratch/unit"
    printf '%s\n' '[Service]' Type=oneshot Restart=no RestartForceExitStatus= RuntimeDirectoryPreserve=yes TimeoutStartSec=60s \
      ExecStartPre= ExecStart= ExecStartPost= ExecReload= ExecStop= ExecStopPost= "ExecStart=/bin/sh $scratch/check" \
      "StandardOutput=file:$scratch/output" StandardError=inherit >> "$scratch/unit"
  )
  mv "$scratch/unit" "/run/systemd/system/$unit"
  systemctl start "$unit" 2> /dev/null || die "$(grep . "$scratch/output" || journalctl --quiet --output cat --unit "$unit")"
}

# control ROLE VERB...: runs systemctl, and says why it has failed.
control() {
  unit=metastore-$1 began=$(date +%s)
  shift
  systemctl "$@" "$unit" 2> /dev/null && return
  journalctl --sync 2> /dev/null || true
  journalctl --quiet --output cat --unit "$unit" --priority warning --since "@$began" --lines 4 >&2
  die "systemctl $* $unit has failed: see journalctl -u $unit"
}

# hand_over ROLE: stops the unit's process as a restart does, so that its jobs keep running for the next one.
hand_over() {
  pid=$(systemctl show --property MainPID --value "metastore-$1")
  [ "$pid" = 0 ] || kill -USR2 "$pid"
  tries=300
  while [ "$pid" != 0 ] && [ -e "/proc/$pid" ] && [ $((tries -= 1)) != 0 ]; do sleep 0.1; done
  control "$1" stop
}

# offer_shared ROLE DIRECTORY NAME: creates the directory if its parent exists, and in it a private one for the user.
offer_shared() {
  user=$(unit_user "$1")
  [ -d "$2" ] || as "$user" mkdir -m 700 "$2" 2> /dev/null || { mkdir -m 700 "$2" && chown "$user:" "$2"; } ||
    die "create $2 for user $user, on storage that all nodes share"
  as "$user" mkdir -m 700 "$2/$3" || die "user $user needs write access to $2"
}

# use_shared ROLE DIRECTORY NAME: writes into the private directory that another host has created.
use_shared() {
  user=$(unit_user "$1")
  # An NFS client may remember for a minute that a name is missing. Listing the parents refreshes that.
  for _ in 1 2 3 4 5; do
    as "$user" ls "${2%/*}/" "$2" > /dev/null 2>&1 || true
    as "$user" touch "$2/$3/used" 2> /dev/null && return
    sleep 1
  done
  die "user $user cannot write to a directory that another node has created in $2: mount the same storage on all nodes," \
    "and give that user the same id on all"
}

# forget_shared ROLE DIRECTORY NAME
forget_shared() { as "$(unit_user "$1")" rm -rf "$2/$3"; }

# Prints a line for each JobManager and TaskManager: its role, its job, and the hexadecimal ports on which other hosts reach it.
flink_ports() {
  grep -lsE '/metastore-[a-z]*\.service' /proc/[0-9]*/cgroup | while read -r file; do
    process=${file%/*}
    # The command line of a process that is stuck in the kernel cannot be read.
    timeout 2 grep -qszE '^(-Dmetastore\.command=)?org\.apache\.flink\.[^ ]*(ClusterEntryPoint|TaskManagerRunner)( |$)' \
      "$process/cmdline" || continue
    role=$(sed -n 's|.*/metastore-\([a-z]*\)\.service.*|\1|p' "$process/cgroup" | head -n 1)
    job=$(tr '\0' '\n' < "$process/environ" | sed -n 's/^JOB_ID=//p' | head -n 1)
    sockets=$(find "$process/fd" -lname 'socket:*' -printf '%l' || true)
    ports=$(cat /proc/net/tcp* | awk -v own="$sockets" \
      '$4 == "0A" && $2 !~ /(7F|^0+1000000):/ && index(own, "[" $10 "]") { sub(/.*:/, "", $2); printf " %s", $2 }')
    [ -z "$role" ] || echo "$role $job$ports"
  done 2> /dev/null
}
