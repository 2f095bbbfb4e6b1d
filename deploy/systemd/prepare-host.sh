#!/bin/sh
# Creates Metastore's users and directories, unless they exist, adapts the units to the host's systemd, and installs the
# AppArmor profile. It starts and restarts nothing.
# The packages run it after they are installed, and so does `metactl cluster install` for an archive.
set -e

# add_user NAME ID: the id is the same on all hosts unless it is taken, because a shared file system knows only ids.
add_user() {
  ! getent passwd "$1" > /dev/null || return 0
  getent group "$1" > /dev/null || groupadd --system --gid "$2" "$1" 2> /dev/null || groupadd --system "$1"
  id=$2
  set -- --system --gid "$1" --no-create-home --home-dir "/var/lib/$1" --shell /usr/sbin/nologin "$1"
  useradd --uid "$id" "$@" 2> /dev/null || useradd "$@"
}

# add_directory PATH MODE OWNER GROUP
add_directory() { [ -e "$1" ] || install -d -m "$2" -o "$3" -g "$4" "$1"; }

add_user metastore 781
add_user metastore-backup 782
add_directory /etc/metastore 755 root root
add_directory /etc/metastore/secrets 750 root metastore
add_directory /etc/metastore-backup 750 root metastore-backup
add_directory /var/lib/metastore 700 metastore metastore

# An older systemd would warn of this key at every reload, so the units cannot have it. Newer ones than 257 start
# the process in the unit's own group even with it, which fails while jobs remain there.
systemd_version=$(systemctl --version 2> /dev/null | sed -n '1s/^systemd \([0-9]*\).*/\1/p')
for role in dispatcher jobmaster; do
  drop_in=/etc/systemd/system/metastore-$role.service.d/delegate-subgroup.conf
  if [ "${systemd_version:-0}" -ge 254 ] && [ "$systemd_version" -le 257 ]; then
    (
      umask 022
      mkdir -p "${drop_in%/*}"
      printf '%s\n' "# Written by Metastore's installation. Keeps the limits of running jobs in force during a restart." \
        '[Service]' 'DelegateSubgroup=metastore' > "$drop_in"
    )
  else
    rm -f "$drop_in"
  fi
done

# Prints the AppArmor profile, with the real path of an archive's metastored.
shipped_profile() {
  case $0 in
    *prepare-host.sh)
      archive=$(cd "$(dirname "$0")/.." && pwd -P)
      sed "s|/opt/metastore|$(printf %s "${archive%/.staged}" | sed 's/[|&\\]/\\&/g')|" "$(dirname "$0")/apparmor.profile"
      ;;
    *) cat /usr/share/metastore/apparmor.profile ;;
  esac
}

# A profile that the host cannot parse would fail its apparmor.service. An operator's own profile stays the only one.
installed=/etc/apparmor.d/metastore
if [ ! -e "$installed" ] || grep -q "^# Written by Metastore's installation" "$installed"; then
  # If two profiles match one program, the kernel attaches neither.
  others=$(find /etc/apparmor.d/ -maxdepth 1 ! -type d ! -name metastore -exec grep -ls metastored {} + 2> /dev/null) || true
  if [ -z "$others" ] && profile=$(shipped_profile 2> /dev/null) &&
    printf '%s\n' "$profile" | apparmor_parser --skip-kernel-load --skip-cache > /dev/null 2>&1; then
    (umask 022 && printf '%s\n' "$profile" > "$installed")
    if aa-enabled --quiet 2> /dev/null && ! apparmor_parser --replace --skip-cache "$installed"; then
      echo "warning: failed to load $installed, so jobs may get no user namespaces" >&2
    fi
  else
    rm -f "$installed"
  fi
fi

if [ -d /run/systemd/system ]; then
  systemctl --system daemon-reload > /dev/null || true
fi
