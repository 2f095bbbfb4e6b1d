#!/bin/sh
# Stops and disables the units, and deletes the AppArmor profile, when the package is removed but not when it is upgraded.
# Configs, data and users stay.
set -e

# dpkg names the action, and rpm passes the number of versions that remain.
if [ "$1" = remove ] || [ "$1" = 0 ]; then
  for unit in backup.timer backup.service jobmaster.service dispatcher.service replica.service; do
    # A unit in /etc belongs to an archive.
    if [ -d /run/systemd/system ] && [ ! -f "/etc/systemd/system/metastore-$unit" ]; then
      systemctl disable --quiet --now "metastore-$unit" || true
      rm -f "/etc/systemd/system/metastore-$unit.d/delegate-subgroup.conf"
    fi
  done
  # An archive still needs the AppArmor profile.
  profile=/etc/apparmor.d/metastore
  if [ ! -f /etc/systemd/system/metastore-jobmaster.service ] && grep -qs "^# Written by Metastore's installation" "$profile"; then
    apparmor_parser --remove "$profile" > /dev/null 2>&1 || true
    rm -f "$profile"
  fi
fi
