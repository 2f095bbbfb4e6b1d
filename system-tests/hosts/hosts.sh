#!/usr/bin/env bash
# Runs hosts for tests: containers with a real systemd, sshd and sudo, on a network that nothing else reaches. Needs root.
#
#   hosts.sh lacking                      prints what this machine lacks for it, if anything
#   hosts.sh serve DIR [PATH[:PATH]]...   prints "ready", and keeps the hosts until standard input closes; they all mount the paths
#   hosts.sh boot DIR NAME ADDRESS        starts a host, at an address in 10.0.0.0/24, and waits until it has booted
#   hosts.sh root DIR NAME COMMAND...     runs a command there as root
#   hosts.sh admin DIR NAME COMMAND...    or as `admin`, who has umask 027, may use sudo, and may log in to every host
#   hosts.sh cut DIR NAME                 cuts its power and its cable, and keeps its disk
#   hosts.sh wipe DIR NAME                also deletes its disk
#   hosts.sh move DIR NAME NEW            or gives its disk to the host NEW, which has not booted yet
#
# A host's disk is this machine's root file system below a tmpfs, without its services and settings, so no image is needed.
# The hosts r1 to r9 resolve to 10.0.0.1 to 10.0.0.9.
set -euo pipefail
self=$(realpath "$0")
verb=$1 dir=${2:-} name=${3:-}
disks=$dir/disks
export PATH=/usr/sbin:/usr/bin:/sbin:/bin

lacking() {
  [ "$(id -u)" = 0 ] || { echo root && return; }
  for program in systemd-nspawn sshd sudo ip setpriv dbus-daemon; do
    command -v "$program" > /dev/null || { echo "$program" && return; }
  done
}

# mount_disk NAME LOWER: mounts a disk at $disks/NAME/root.
mount_disk() {
  mkdir -p "$disks/$1"/{changes,work,root}
  mount -t overlay -o "lowerdir=$2,upperdir=$disks/$1/changes,workdir=$disks/$1/work" overlay "$disks/$1/root"
}

# Writes the layer that all hosts share.
write_base() {
  mount_disk base /
  cd "$disks/base/root"
  rm -rf etc/systemd/system etc/rc?.d etc/fstab etc/resolv.conf etc/hosts etc/hostname etc/machine-id etc/ssh/ssh_host_* \
    etc/ssh/sshd_config.d etc/apt/sources.list* var/lib/apt/lists usr/sbin/policy-rc.d var/log/journal
  # The hosts use Debian's Java, which the package recommends. A later one does not start Flink.
  rm -f usr/local/bin/java
  mkdir -p etc/systemd/system/multi-user.target.wants var/lib/apt/lists/partial home/admin/.ssh
  touch etc/machine-id etc/fstab
  ln -s /lib/systemd/system/ssh.service etc/systemd/system/multi-user.target.wants/
  for unit in ldconfig systemd-{journal-catalog-update,hwdb-update,sysusers,logind,firstboot,update-utmp,update-done} console-getty; do
    ln -s /dev/null "etc/systemd/system/$unit.service"
  done
  echo '127.0.0.1 localhost' > etc/hosts
  for number in {1..9}; do echo "10.0.0.$number r$number"; done >> etc/hosts
  ssh-keygen -q -t ed25519 -N '' -f etc/ssh/ssh_host_ed25519_key
  ssh-keygen -q -t ed25519 -N '' -f home/admin/.ssh/id_ed25519
  cp home/admin/.ssh/id_ed25519.pub home/admin/.ssh/authorized_keys
  echo "* $(< etc/ssh/ssh_host_ed25519_key.pub)" > etc/ssh/ssh_known_hosts
  # The default key exchange takes ten times the CPU.
  printf 'UsePAM no\nKexAlgorithms curve25519-sha256\nMaxStartups 100\n' > etc/ssh/sshd_config
  printf 'admin ALL=(ALL) NOPASSWD: ALL\nDefaults !fqdn, !use_pty\n' > etc/sudoers.d/admin
  echo 'umask 027' > home/admin/.bashrc
  chroot . sh -ec 'useradd --no-user-group --shell /bin/bash --password "*" admin; chown -R admin: /home/admin'
  cd /
  umount "$disks/base/root"
}

# Runs as the first process of the namespaces, so its end is that of every host.
hold() {
  mkdir -p "$disks"
  mount -t tmpfs disks "$disks"
  mount -t tmpfs run /run
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  mkdir "$(< "$dir/group")"
  ip -batch - <<< $'link set lo up\nlink add bridge up type bridge'
  write_base
  echo ready
  cat > /dev/null
}

serve() {
  # These outlive this call of the function, for the trap.
  group=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup | sed 's|/$||')/metastore-hosts-$$
  trap 'unshare --mount sh -c "mount -t cgroup2 cgroup2 /sys/fs/cgroup && find \"\$0\" -depth -type d -delete" "$group"' EXIT
  echo "$group" > "$dir/group"
  printf '%s\n' "${@:3}" > "$dir/mounts"
  # shellcheck disable=SC2016 # The inner shell expands $$.
  bash -c 'echo $$ > "$2/pid" && exec unshare --mount --net --pid --fork --mount-proc --kill-child "$1" hold "$2"' bash "$self" "$dir"
}

# Prints the id of the host's systemd.
first_process() { head -n 1 "$(< "$dir/group")/$name/payload/init.scope/cgroup.procs"; }

# Runs a host until it is turned off. systemd-nspawn exits with 133 when its container reboots.
power() {
  local group flags=(--quiet --boot --register=no --keep-unit --console=passive --link-journal=no --resolv-conf=off --timezone=off)
  group=$(< "$dir/group")/$name
  while read -r paths; do [ -z "$paths" ] || flags+=("--bind=$paths"); done < "$dir/mounts"
  while mkdir -p "$group"; do
    (echo 0 > "$group/cgroup.procs" &&
      exec systemd-nspawn "${flags[@]}" --machine "$name" --directory "$disks/$name/root" --network-namespace-path "/run/netns/$name") &&
      break || [ $? = 133 ] || break
  done
}

boot() {
  mountpoint -q "$disks/$name/root" || mount_disk "$name" "$disks/base/changes:/"
  ip netns add "$name"
  # The others remember the hardware address of a host that comes back.
  ip link add "to-${4##*.}" up master bridge type veth peer name eth0 netns "$name" address "$(printf 02:00:00:00:00:%02x "${4##*.}")"
  echo "to-${4##*.}" > "$disks/$name/cable"
  ip -netns "$name" -batch - <<< "link set lo up
    address add $4/24 dev eth0
    link set eth0 up"
  setsid "$self" power "$dir" "$name" < /dev/null > "$dir/$name.console" 2>&1 &
  for _ in {1..1200}; do
    if pid=$(first_process 2> /dev/null) && [ -n "$pid" ] && [ -S "/proc/$pid/root/run/systemd/private" ]; then
      # A unit that has failed is the test's business.
      nsenter --all --target "$pid" timeout 120 systemctl is-system-running --wait | grep -qE 'running|degraded' && return
    fi
    sleep 0.1
  done
  echo "$name has not booted: $(< "$dir/$name.console")" >&2
  exit 1
}

cut() {
  local group
  group=$(< "$dir/group")/$name
  [ -e "/run/netns/$name" ] || return 0
  ip link delete "$(< "$disks/$name/cable")"
  echo 1 > "$group/cgroup.kill"
  for _ in {1..600}; do grep -q 'populated 1' "$group/cgroup.events" || break; sleep 0.1; done
  find "$group" -depth -type d -delete
  ip netns delete "$name"
  rm -rf "/run/systemd/nspawn/"*"/$name"
}

# enter HOME COMMAND...
enter() {
  exec nsenter --all --target "$(first_process)" env -i -C "$1" HOME="$1" PATH="$PATH" "${@:2}"
}

case $verb in
  lacking | hold | serve | power) "$verb" "$@" ;;
  boot | root | admin | cut | wipe | move)
    holder=/proc/$(< "$dir/pid")/ns
    exec nsenter --mount="$holder/mnt" --net="$holder/net" --pid="$holder/pid_for_children" "$self" "inside-$verb" "${@:2}"
    ;;
  inside-boot) boot "$@" ;;
  inside-root) enter /root "${@:4}" ;;
  inside-admin) umask 027 && enter /home/admin setpriv --reuid admin --regid users --init-groups "${@:4}" ;;
  inside-cut) cut ;;
  inside-wipe) cut && umount "$disks/$name/root" && rm -rf "${disks:?}/$name" ;;
  inside-move) cut && umount "$disks/$name/root" && mv -T "$disks/$name" "$disks/$4" ;;
  *) sed -n '2,14s/^# \?//p' "$self" >&2 && exit 2 ;;
esac
