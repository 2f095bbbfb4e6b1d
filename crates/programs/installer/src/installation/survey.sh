# Prints what this host has of the installation, one fact per line, for survey.rs to interpret.
# shellcheck shell=sh disable=SC2154 # common.sh sets the variables.
home=$(realpath -m -- "$home") || exit

# instance PID: prints its start time, its id, and whether it runs the installed binary.
instance() {
  binary=replaced
  [ "$(stat -Lc %d.%i "/proc/$1/exe")" != "$(stat -Lc %d.%i "$server")" ] || binary=installed
  printf '%s %s %s' "$(sed 's/.*) //' "/proc/$1/stat" | cut -d ' ' -f 20)" "$1" "$binary"
}

# Under systemd, an archive without its units is no installation.
has_units() { [ -n "$found" ] || systemctl list-unit-files --no-legend 'metastore-*.service' | grep -q .; }
if [ -x "$server" ] && { [ -z "${METASTORE_UNITS:-}" ] || has_units; }; then
  echo "installed $("$server" --version 2> /dev/null), $(stat -Lc %s "$server") bytes"
  ! has_package || echo package
  installed_digest | sed 's/^/release /'
fi
cat "$home/.staged/.digest" ${METASTORE_UNITS:+"$cache/staged/.digest"} 2> /dev/null | sed 's/^/staged /'

if [ -n "${METASTORE_UNITS:-}" ]; then
  for role in $roles; do
    [ -e "$METASTORE_UNITS/$role.toml" ] || continue
    if ! printed=$("$server" "$role" --config "$METASTORE_UNITS/$role.toml" --print-config 2>&1); then
      printf 'unreadable %s %s\n' "$role" "$(printf %s "$printed" | tr '\n' ' ')"
      continue
    fi
    printf '%s\n' "$printed" | sed "s/^/config $role /"
    echo "file $role $(base64 -w 0 "$METASTORE_UNITS/$role.toml")"
    systemctl show --property KillMode --property RestartKillSignal "metastore-$role" |
      grep -cx -e KillMode=process -e RestartKillSignal=12 | grep -qx 2 || echo "stops-jobs $role"
    pid=$(systemctl show --property MainPID --value "metastore-$role") || exit
    [ "$pid" = 0 ] || echo "unit $role $(instance "$pid" 2> /dev/null)"
  done
else
  # The command line of a process that is stuck in the kernel cannot be read, so other programs are ruled out by their name.
  { grep -lsx metastored /proc/[0-9]*/comm | cut -d / -f 3; cat "$home"/run/*.pid; } 2> /dev/null | sort -un | while read -r pid; do
    timeout 10 grep -qszxF -e "$home/conf/replica.toml" -e "$home/conf/dispatcher.toml" -e "$home/conf/jobmaster.toml" \
      "/proc/$pid/cmdline" || continue
    printf 'process %s %s\n' "$(instance "$pid")" "$(tr '\0\n' '  ' < "/proc/$pid/cmdline")"
  done 2> /dev/null
  data=${METASTORE_DATA:-$home/data}
  [ "${data%%/*}" != '~' ] || [ -e "$data" ] || data=$HOME${data#?}
  for dir in "$data"/replica-* "$data"/dispatcher-* "$data"/jobmaster-*; do
    [ -d "$dir" ] || continue
    name=${dir##*/}
    printf 'directory %s\n' "$name"
    for file in "$dir/identity" "$dir/work/id"; do
      [ ! -f "$file" ] || printf 'id %s %s\n' "$name" "$(cksum < "$file")"
    done
    if [ -s "$dir/addresses" ]; then
      printf 'addresses %s %s\n' "$name" "$(tr '\n' ' ' < "$dir/addresses")"
    else
      printf 'log %s %s\n' "$name" "$(tac "$home/log/$name.log" 2> /dev/null | grep -am 1 '^ready [a-z]* [a-z]*=')"
    fi
  done
fi
echo "clock $(date +%s)"
echo 'end of records'
