# The operations that put a release or a Flink on a host. Each can be repeated after it was interrupted.
# A release arrives as a tar archive with either package.deb, package.rpm, or the parts of an unpacked archive.
# shellcheck shell=sh disable=SC2154 # common.sh sets the variables.
[ -z "${METASTORE_UNITS:-}" ] || umask 022
parts='systemd integrations examples docs helm monitoring LICENSE README.md ARCHITECTURE.md CONTRIBUTING.md'

# Prints the file of a unit, unless it is the package's.
own_unit() { systemctl show --property FragmentPath --value "$1" | grep -vE '^(/usr)?/lib/' || true; }

# shipped_unit DIRECTORY NAME: prints a unit of an archive, with this host's path of that archive.
shipped_unit() { sed "s|/opt/metastore|$(printf %s "$home" | sed 's/[|&\\]/\\&/g')|g" "$1/systemd/$2" 2> /dev/null; }

# is_unedited FILE NAME
is_unedited() { cmp -s "$1" "$home/systemd/$2" || shipped_unit "$home" "$2" | cmp -s - "$1"; }

# This operation and the next print the version of the staged release.
stage_archive() {
  [ -z "${METASTORE_UNITS:-}" ] || rm -rf "$cache/staged"
  unpack "$home/.staged"
  [ -z "${METASTORE_UNITS:-}" ] || chmod -R go+rX,go-w "$home/.staged"
  "$home/.staged/bin/metastored" --version 2> /dev/null || true
}

stage_package() {
  for role in $roles; do
    file=$(own_unit "metastore-$role")
    [ -z "$file" ] || is_unedited "$file" "metastore-$role.service" ||
      die "$file would hide the package's unit, and differs from the archive's: move your changes into a drop-in with" \
        "systemctl edit, and copy $home/systemd/metastore-$role.service over it"
  done
  rm -rf "$home/.staged"
  unpack "$cache/staged"
  cd "$cache/staged" || exit
  chmod 644 package.*
  if [ -e package.deb ]; then
    command -v dpkg-deb > /dev/null || die 'this host cannot install a .deb'
    dpkg-deb --fsys-tarfile package.deb | tar -x --strip-components 2 ./usr/bin/metastored
  else
    command -v rpm2archive > /dev/null || die 'this host cannot install an .rpm'
    rpm2archive - < package.rpm | tar -xz --strip-components 2 ./usr/bin/metastored
  fi
  bin/metastored --version
}

# staged DIGEST: marks the staged release as complete.
staged() {
  if [ -d "$home/.staged" ]; then echo "$1" > "$home/.staged/.digest"; else echo "$1" > "$cache/staged/.digest"; fi
}

# Replaces the software with the staged release. Running processes keep the old one.
install_release() {
  if [ -d "$home/.staged" ]; then install_archive; else install_package; fi
}

install_archive() {
  from=$home/.staged
  digest=$(cat "$from/.digest")
  [ -z "${METASTORE_UNITS:-}" ] || install_units
  for part in $parts; do [ ! -e "$from/$part" ] || cp -Rp --remove-destination "$from/$part" "$home/"; done
  mkdir -p "$home/bin"
  # The new scripts need the new metactl and lib.sh, so those go first.
  for file in "$from/bin/metactl" "$from/bin/lib.sh" "$from"/bin/*; do
    [ ! -e "$file" ] || mv -f "$file" "$home/bin/"
  done
  server=$home/bin/metastored
  update_plugins
  echo "$(stat -Lc %i-%s-%Y "$server") $digest" > "$home/bin/.release"
  rm -r "$from"
  sync "$home/bin"
}

install_units() {
  ! has_package || echo "warning: the units of the archive in $home now hide those of the package" >&2
  if [ -e "$from/systemd/prepare-host.sh" ]; then
    sh "$from/systemd/prepare-host.sh"
  else
    getent passwd metastore > /dev/null || useradd --system --user-group metastore
  fi
  if [ -e "$from/systemd/needrestart.conf" ] && [ ! -e /etc/needrestart/conf.d/metastore.conf ]; then
    install -D -m 644 "$from/systemd/needrestart.conf" /etc/needrestart/conf.d/metastore.conf
  fi
  for path in "$from"/systemd/metastore-*; do
    [ -e "$path" ] || continue
    name=${path##*/}
    file=$(own_unit "$name")
    if [ -z "$file" ] || is_unedited "$file" "$name"; then
      file=${file:-/etc/systemd/system/$name}
      shipped_unit "$from" "$name" > "$file.new"
      mv -f "$file.new" "$file"
    elif ! shipped_unit "$from" "$name" | cmp -s - "$file"; then
      echo "warning: $file has your changes, and stays: compare it with $home/systemd/$name" >&2
    fi
  done
  systemctl daemon-reload
  for program in metactl metastored; do
    has_package || [ -e "/usr/local/bin/$program" ] || [ -L "/usr/local/bin/$program" ] || ln -s "$home/bin/$program" /usr/local/bin/ || true
  done
}

install_package() {
  cd "$cache/staged" || exit
  digest=$(cat .digest)
  if [ -e package.deb ]; then install_deb; else install_rpm; fi > ../log 2>&1 || die "$(tail -n 12 ../log | tr '\t' ' ')"
  for path in /usr/lib/systemd/system/metastore-*; do
    name=${path##*/}
    file=$(own_unit "$name")
    if [ -z "$file" ] || ! is_unedited "$file" "$name"; then continue; fi
    was_enabled=$(systemctl is-enabled "$name" || true)
    rm -f "/etc/systemd/system/$name"
    [ "$was_enabled" != enabled ] || systemctl reenable --quiet "$name"
  done
  systemctl daemon-reload
  # shellcheck disable=SC2119 # Its arguments are a local list.
  server=$(unit_server)
  has_package || die "a unit still starts $server: remove its own ExecStart"
  # These links to an archive would hide the package's programs.
  for program in metactl metastored; do
    [ "$(readlink "/usr/local/bin/$program")" != "$home/bin/$program" ] || rm "/usr/local/bin/$program"
  done
  update_plugins
  # A new host gets this file.
  rm -f ../package.*
  ln package.* ..
  echo "$(stat -Lc %i-%s-%Y "$server") $digest" > ../.release
  rm -r "$cache/staged"
}

install_deb() {
  # needrestart would restart the host's other services.
  DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install --yes --quiet --reinstall --allow-downgrades --no-install-recommends \
    -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold ./package.deb < /dev/null
}

install_rpm() {
  if command -v dnf > /dev/null && ! rpm --quiet --query metastore; then
    dnf install --assumeyes --setopt=install_weak_deps=False ./package.rpm
  else
    rpm --upgrade --replacepkgs --oldpackage package.rpm
  fi
}

# Installs the Java that the package recommends, unless the host has one. Prints the cause if the host still has none.
provide_java() {
  ! command -v java > /dev/null || return 0
  has_package || { echo 'the archive does not install one' && return 0; }
  if dpkg-query --show metastore > /dev/null 2>&1; then
    apt-get update -o Acquire::Retries=0 > /dev/null 2>&1 || true
    set -- env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get satisfy --yes --quiet --no-install-recommends \
      -o DPkg::Lock::Timeout=300 "$(dpkg-query --show --showformat '${Recommends}' metastore)"
  else
    set -- dnf install --assumeyes "$(rpm --query --recommends metastore || true)"
  fi
  log=$("$@" < /dev/null 2>&1) || printf 'its installation has failed: %s\n' "$(printf '%s\n' "$log" | tail -n 4 | tr -s '\n ' ' ')"
}

# Prints the directory with the JARs of Flink's plugin.
plugins() { if has_package; then echo /usr/share/metastore/integrations/flink-ha; else echo "$home/integrations/flink-ha"; fi; }

# Gives the release's plugin to the installations of Flink that the nodes' configs name, and that have an earlier one.
update_plugins() {
  for role in dispatcher jobmaster; do
    "$server" "$role" --config "${METASTORE_UNITS:-$home/conf}/$role.toml" --print-config 2> /dev/null || true
  done | sed -nE 's/^engine\.flink\.(home|other-homes) = (.*)  # .*/\2/p' | grep -o '"/[^"]*"' | tr -d '"' | sort -u |
    while read -r flink; do
      [ -n "$(find "$flink/lib/" -name 'metastore-flink-ha-*.jar' 2> /dev/null)" ] || continue
      problem=$(bash "$(plugins)/install.sh" "$flink" 2>&1) || echo "warning: $flink keeps its plugin: $problem" >&2
    done
}

# Writes the installed release to standard output. With the start scripts, it has conf/ too.
pack() {
  if has_package; then
    cd "$cache" && exec tar -cf - package.*
  fi
  cd "$home" || exit
  set -- bin
  [ -n "${METASTORE_UNITS:-}" ] || set -- bin conf
  for part in $parts; do [ ! -e "$part" ] || set -- "$@" "$part"; done
  tar -chf - --exclude 'bin/.*' "$@"
}

# Installs what `pack` wrote, for the start scripts.
provision() {
  unpack "$home/.provisioned"
  for part in conf $parts; do
    [ -e "$home/$part" ] || [ ! -e "$home/.provisioned/$part" ] || mv "$home/.provisioned/$part" "$home/"
  done
  mv -T "$home/.provisioned/bin" "$home/bin"
  rm -r "$home/.provisioned"
}

# pack_flink DIRECTORY
pack_flink() {
  cd "$1" || exit
  set --
  for part in bin conf lib opt plugins; do [ ! -e "$part" ] || set -- "$@" "$part"; done
  tar -chf - "$@"
}

# receive_flink DIRECTORY ROLE: unpacks a Flink beside the directory. Only the role's user reads its configuration.
receive_flink() {
  user=$(systemctl show --property User --value "metastore-$2")
  (umask 022 && mkdir -p "${1%/*}" && umask 077 && unpack "$1.staged")
  chgrp -R "$(id -g "${user:-root}")" "$1.staged/conf"
  chmod -R g+rX,g-w,o= "$1.staged/conf"
  find "$1.staged" -path "$1.staged/conf" -prune -o -exec chmod go+rX,go-w {} +
}

# install_flink DIRECTORY: moves a received Flink into place, and adds the plugin.
install_flink() {
  if [ -d "$1/lib" ]; then echo "warning: $(uname -n) keeps the Flink that it has in $1" >&2; else mv -T "$1.staged" "$1"; fi
  problem=$(bash "$(plugins)/install.sh" "$1" 2>&1) || die "$problem"
}
