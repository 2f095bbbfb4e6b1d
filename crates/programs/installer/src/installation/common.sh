# Precedes every script that is sent to a host. The scripts are sent because the host may have an earlier release or none.
# $METASTORE_UNITS is the directory of the units' configs if systemd runs the processes.
# shellcheck shell=sh disable=SC2034 # The other scripts use these variables.
roles='replica dispatcher jobmaster'
# The package that is installed, the next one, and their digests.
cache=/var/cache/metastore
# The archive, and the program that runs the processes.
home=$METASTORE_HOME
server=$home/bin/metastored

# Prints the program of the units that have a config, or else of any unit.
unit_server() {
  for role in $roles; do [ ! -e "$METASTORE_UNITS/$role.toml" ] || set -- "$@" "metastore-$role"; done
  [ $# != 0 ] || set -- metastore-replica metastore-dispatcher metastore-jobmaster
  # The second pattern is for a wrapper such as nice.
  systemctl show --property ExecStart --value "$@" |
    sed -n 's|^{ path=\(.*/bin/metastored\) ; argv.*|\1|p; s|.* \(/[^ ]*/bin/metastored\) .*|\1|p' | head -n 1
}

has_package() { [ "$server" = /usr/bin/metastored ]; }

if [ -n "${METASTORE_UNITS:-}" ]; then
  [ -d /run/systemd/system ] || { echo 'systemd does not run on this host' >&2 && exit 1; }
  # shellcheck disable=SC2119 # Its arguments are a local list.
  found=$(unit_server)
  [ -n "$found" ] || [ -x "$server" ] || [ ! -x /usr/bin/metastored ] || found=/usr/bin/metastored
  server=${found:-$server}
  has_package || home=${server%/bin/metastored}
fi

# Prints the digest of the installed release. It holds only until the binary is replaced by hand.
installed_digest() {
  if has_package; then set -- "$cache"; else set -- "$home/bin"; fi
  sed -n "s/^$(stat -Lc %i-%s-%Y "$server") //p" "$1/.release" 2> /dev/null || true
}

die() {
  echo "$*" >&2
  exit 1
}

# unpack DIRECTORY: fills it with the tar archive on standard input, and nothing else.
unpack() {
  rm -rf "$1"
  mkdir -p "$1"
  tar -xmpf - --no-same-owner -C "$1"
  find "$1" -type f -exec sync {} +
}
