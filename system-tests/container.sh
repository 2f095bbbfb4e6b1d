#!/usr/bin/env bash
# Runs a command on a read-only view of a root file system. The caller has created mount and PID namespaces for it.
#
#   container.sh BASE STAGING chroot|pivot_root [ro|rw SOURCE TARGET]... -- COMMAND...
#
# The kernel denies user namespaces below a chroot, as the default seccomp profiles of Docker and containerd do.
set -euo pipefail
base=$1 staging=$2 enter=$3
shift 3

mount -t tmpfs tmpfs "$staging"
root=$staging/root
mkdir "$root" "$staging/upper" "$staging/work"
mount -t overlay overlay -o "lowerdir=$base,upperdir=$staging/upper,workdir=$staging/work" "$root"
mkdir -p "$root"/{dev,proc,sys,old}
# No query leaves the container: a name resolves only if the caller has put it into /etc/hosts.
rm -f "$root/etc/nsswitch.conf"
printf '%s: files\n' passwd group hosts > "$root/etc/nsswitch.conf"
chmod 644 "$root/etc/nsswitch.conf"

# bind ro|rw SOURCE TARGET
bind() {
  if [ -d "$2" ]; then
    (umask 022 && mkdir -p "$root$3")
  else
    rm -f "$root$3"
    (umask 022 && install -D /dev/null "$root$3")
  fi
  mount --bind -o "$1" "$2" "$root$3"
}

mount -t proc proc "$root/proc"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
for device in full null random urandom zero; do bind rw "/dev/$device" "/dev/$device"; done
ln -s /proc/self/fd "$root/dev/fd"
mkdir -m 1777 "$root/dev/shm"
while [ "$1" != -- ]; do
  bind "$1" "$2" "$3"
  shift 3
done
shift
mount -o remount,bind,ro "$root"

[ "$enter" = pivot_root ] || exec chroot "$root" "$@"
cd "$root"
pivot_root . old
umount --lazy --no-mtab /old
exec "$@"
