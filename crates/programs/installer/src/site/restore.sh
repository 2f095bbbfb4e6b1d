# The operations of a restore. They follow units.sh. Each can be repeated after it was interrupted.
# DATA is the data-dir of a replica, or the work-dir of another process. WAL is a replica's wal-dir, or empty.
# shellcheck shell=sh disable=SC2154 # common.sh sets the variables.
umask 077

# An operation outlives an interrupted metactl, so the next one waits for it.
exec 9> /run/metastore-restore.lock
[ "$1" = accepts ] || flock 9

metactl() { "${server%/*}/metactl" -o table "$@"; }

# Prints the directory that holds the received backup.
received() { echo "$(realpath -m "$1").metastore-restore"; }

# entries DIRECTORY [ARGUMENT]...: runs find on what the directory holds, apart from the entries of its file system.
entries() {
  [ -d "$1" ] || return 0
  from=$1
  shift
  find "$from/" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name .snapshot ! -name .snapshots ! -name .zfs "$@"
}

# has_files DIRECTORY...: a work-dir's id does not count, because set_aside leaves it.
has_files() {
  for dir in "$@"; do
    [ -z "$(entries "$dir" ! -name id -exec find {} ! -type d -print -quit \;)" ] || return 0
  done
  return 1
}

# inspect DATA WAL: prints yes if the process has data. Fails if that data could not be kept.
inspect() {
  has_files "$1" "$2" || return 0
  parent=$(dirname "$(realpath -m "$1")") needed=0
  for dir in "$1" "$2"; do
    [ ! -d "$dir" ] || [ "$(stat -Lc %m "$dir/.")" = "$(stat -c %m "$parent")" ] || needed=$((needed + $(du -skx "$dir/" | cut -f 1)))
  done
  [ "$needed" -le "$(df -k --output=avail "$parent" | tail -n 1)" ] ||
    die "$parent has no space for a copy of the $needed KiB that the restore replaces: free some, or stop the unit and empty $1"
  echo yes
}

# has_backup DATA ID: prints yes if that backup was received and verified.
has_backup() { [ "$(cat "$(received "$1")/id" 2> /dev/null)" != "$2" ] || echo yes; }

# receive_backup ROLE DATA ID [rehearse]: unpacks and verifies standard input. A rehearsal also restores it to a scratch directory.
receive_backup() {
  # On a new host, the parents of the directory must belong to the unit's user.
  as "$(unit_user "$1")" mkdir -p "$2"
  to=$(received "$2")
  rm -rf "$to"
  mkdir "$to"
  trap 'rm -rf "$to"' EXIT
  unpack "$to/backup"
  mkdir -p "$to/backup/manifests" "$to/backup/files"
  if [ -z "${4:-}" ]; then
    output=$(metactl backup verify "$to/backup" 2>&1) || die "$output"
  else
    output=$(metactl backup restore "$to/backup" --config "$METASTORE_UNITS/$1.toml" --set "data-dir=$to/rehearsal" --set wal-dir= 2>&1) ||
      die "$output"
    rm -r "$to/rehearsal"
  fi
  echo "$3" > "$to/id"
  trap - EXIT
}

# forget_backup DATA
forget_backup() { rm -rf "$(received "$1")"; }

# halt ROLE: stops the unit and every process of its jobs. It stays disabled, so that a reboot does not start it without data.
halt() {
  control "$1" disable --quiet --now
  tries=300
  while grep -qsE "/metastore-$1\.service(/|\$)" /proc/[0-9]*/cgroup; do
    [ $((tries -= 1)) != 0 ] || die "processes of metastore-$1 survive SIGKILL: see systemctl status metastore-$1, or reboot the host"
    systemctl kill --signal KILL "metastore-$1" 2> /dev/null || true
    sleep 0.1
  done
}

# move_entries FROM TO [ARGUMENT]...: FROM itself stays, because it may be a mount point, and the unit's ReadWritePaths name it.
move_entries() {
  source=$1 target=$2
  shift 2
  mkdir -p "$target"
  if [ "$(stat -Lc %m "$source/.")" = "$(stat -c %m "$target")" ]; then
    entries "$source" "$@" -exec mv -t "$target" {} +
  else
    # Unlike mv, this can be repeated after a partial copy.
    entries "$source" "$@" -exec cp -a --remove-destination -t "$target" {} +
    sync -f "$target"
    entries "$source" "$@" -exec rm -rf {} +
  fi
  sync -f "$source"
}

# set_aside ROLE DATA WAL TIME: empties both directories into DATA.replaced-TIME, and prints that if it has anything.
set_aside() {
  user=$(unit_user "$1") data=$(realpath -m "$2") wal=${3:+$(realpath -m "$3")}
  as "$user" mkdir -p "$data" ${wal:+"$wal"}
  kept=$data.replaced-$4
  # What an interrupted restore has written since must not mix with the data that it had set aside.
  to=$kept number=0
  while [ -e "$to/complete" ]; do to=$kept/attempt-$((number += 1)); done
  if [ -d "$to" ] || has_files "$data" "$wal"; then
    [ -z "$wal" ] || move_entries "$wal" "$to/wal"
    # A job that never moves waits for the id of its work-dir. The wal-dir may be below the data-dir.
    below=${wal#"$data"/}
    # A log shipper may have a mount of the directory logs.
    [ ! -d "$data/logs" ] || move_entries "$data/logs" "$to/data/logs"
    move_entries "$data" "$to/data" ! -name id ! -name logs ! -path "$data/${below%%/*}"
    [ ! -e "$data/id" ] || cp -a "$data/id" "$to/data/"
    touch "$to/complete"
    sync -f "$to"
  fi
  [ ! -d "$kept" ] || echo "$kept"
}

# restore_store HOLDER BUMP: restores the backup that was received beside HOLDER, and prints what the operator must decide.
restore_store() {
  output=$(metactl backup restore "$(received "$1")/backup" --config "$METASTORE_UNITS/replica.toml" --bump-revision "$2" 2>&1) || die "$output"
  printf '%s\n' "$output" | sed -n 's/^to decide: //p'
}

# restore_packages HOLDER WORK-DIR
restore_packages() { output=$(metactl backup restore "$(received "$1")/backup" --work-dir "$2" 2>&1) || die "$output"; }

# accepts HOST PORT: prints yes if this host can connect there.
# shellcheck disable=SC2016 # Bash expands the arguments.
accepts() {
  status=0
  timeout 3 bash -c 'exec 3<> "/dev/tcp/$0/$1"' "$1" "$2" 2> /dev/null || status=$?
  [ "$status" != 127 ] || die "cannot check port $2 of $1: install bash"
  [ "$status" != 0 ] || echo yes
}

# has_identity DATA: prints yes if a replica has started there.
has_identity() { if [ -e "$1/identity" ] || has_files "$1/checkpoints"; then echo yes; fi; }

# stored_revision DATA: prints the revision of a stopped replica, or `none` if it has no state. It prints nothing if the
# replica runs.
stored_revision() {
  as "$(unit_user replica)" "$server" salvage "$1" 2>&1 > /dev/null |
    sed -n 's/^the state has revision //p; s/.*no checkpoint and no log entry is readable.*/none/p'
}

# salvage DATA: saves the state of a stopped replica, with its whole log applied, and describes it. DATA stays as it is.
# It prints nothing for a replica without a state, such as one that was emptied and then started.
salvage() {
  to=$(received "$1") user=$(unit_user replica)
  rm -rf "$to"
  install -d -m 700 -o "$user" "$to"
  if ! as "$user" "$server" salvage "$1" --output "$to/store.snap" > "$to/losses" 2> "$to/messages"; then
    grep -q 'no checkpoint and no log entry is readable' "$to/messages" || die "$(cat "$to/messages")"
    return 0
  fi
  # A restore that cannot work must fail before any data is set aside.
  output=$("$server" restore "$to/store.snap" --config "$METASTORE_UNITS/replica.toml" --set "data-dir=$to/rehearsal" --set wal-dir= 2>&1) ||
    die "$output"
  rm -r "$to/rehearsal"
  sync -f "$to"
  echo "summary $(sed -n '2{p;q}' "$to/store.snap")"
  sed -n 's/^the log ends in term /term /p' "$to/messages"
  sed 's/^/loss /' "$to/losses"
}

# restore_salvaged DATA BUMP: restores what salvage has saved, and prints what the operator must decide.
restore_salvaged() {
  output=$("$server" restore "$(received "$1")/store.snap" --config "$METASTORE_UNITS/replica.toml" --bump-revision "$2" 2>&1) || die "$output"
  printf '%s\n' "$output" | sed -n 's/^to decide: //p'
}
