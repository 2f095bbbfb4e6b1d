#!/usr/bin/env bash
# boot.sh BIN DIR: boots Debian's kernel in QEMU with only cgroup v2, and runs guest.sh there under systemd.
#
# The guest has no network. Its root file system is this machine's, read-only below a tmpfs, so it needs no image. DIR
# keeps the kernel and the console's output. Exit code 3 means that the kernel cannot be fetched.
set -euo pipefail

bin=$(realpath "$1") here=$(dirname "$(realpath "$0")")
mkdir -p "$2"
cd "$2"
# In the order of their dependencies, except for the first two, which differ between kernels.
modules=(virtio_ring virtio virtio_ring virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci netfs fscache 9pnet 9pnet_virtio 9p overlay)

if [ ! -d kernel ]; then
  package=$(apt-cache depends linux-image-amd64 | awk '/Depends/ { print $2; exit }') || exit 3
  rm -rf fetched && mkdir fetched
  (cd fetched && apt-get -qq -o APT::Sandbox::User="$(id -un)" download "$package") || exit 3
  dpkg-deb --fsys-tarfile fetched/*.deb | tar -x -C fetched --wildcards '*/vmlinuz-*' '*/virtio/*' '*/9p/*' '*/kernel/fs/*'
  rm fetched/*.deb
  mv fetched kernel
fi

rm -rf initrd
mkdir -p initrd/{bin,host,upper,root,files}
cp "$(command -v busybox)" initrd/bin/
cp "$here/guest.sh" "$here"/../../deploy/systemd/*.service "$here/../../examples/hello.jar" initrd/files/
for program in metastored metactl; do strip -o "initrd/files/$program" "$bin/$program"; done
for module in "${modules[@]}"; do
  # A module that is missing is built into the kernel. Newer ones are compressed.
  for file in $(find kernel -name "$module.ko" -o -name "$module.ko.xz" | sort); do xzcat -f "$file" > "initrd/$module.ko"; done
done
cat > initrd/files/check.service <<'UNIT'
[Service]
Type=oneshot
ExecStart=/bin/bash /opt/metastore/bin/guest.sh
ExecStopPost=/bin/systemctl reboot --force --force
StandardOutput=file:/dev/ttyS1
UNIT
cat > initrd/init <<INIT
#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
for module in ${modules[*]}; do [ ! -e /\$module.ko ] || insmod /\$module.ko 2> /dev/null || true; done
mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 host /host
mount -t tmpfs upper /upper
mkdir /upper/data /upper/work
mount -t overlay -o lowerdir=/host,upperdir=/upper/data,workdir=/upper/work root /root
# In the initramfs, /root is the mount point of the guest's root file system.
rm -rf /root/etc/fstab /root/etc/systemd/system /root/etc/metastore /root/opt/metastore /root/var/lib/metastore
mkdir -p /root/etc/systemd/system /root/opt/metastore
mv /files/*.service /root/etc/systemd/system/
mv /files /root/opt/metastore/bin
# Without these, systemd would spend minutes on deleting this machine's temporary files from the overlay.
mount -t tmpfs tmp /root/tmp
ln -s /dev/null /root/etc/systemd/system/systemd-tmpfiles-setup.service
exec switch_root /root /lib/systemd/systemd --unit=check.service
INIT
chmod +x initrd/init
(cd initrd && find . | busybox cpio -o -H newc 2> /dev/null) > initrd.cpio

# Emulated, because KVM is rarely usable inside a CI machine.
timeout 600 qemu-system-x86_64 -accel tcg -cpu max -smp 2 -m 2G -nodefaults -nic none -display none -no-reboot \
  -serial file:console.log -serial file:checks.log -kernel "$(find kernel -name 'vmlinuz-*')" -initrd initrd.cpio \
  -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap \
  -append 'console=ttyS0 loglevel=2 panic=-1 mitigations=off cgroup_no_v1=all' ||
  echo "QEMU failed or timed out"
rm -rf initrd initrd.cpio
cat checks.log
grep -q '^all checks passed' checks.log || { echo "the guest's console is in $PWD/console.log"; exit 1; }
