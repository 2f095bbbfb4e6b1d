#!/usr/bin/env bash
# boot.sh BIN DIR: boots Debian for arm64 in QEMU with the binaries in BIN, and runs guest.sh there.
#
# The guest has no network. Its packages are unpacked and not configured, so that no arm64 program has to run on this machine.
# DIR keeps them, and the console's output.
set -euo pipefail

bin=$(realpath "$1") here=$(dirname "$(realpath "$0")")
mkdir -p "$2"
cd "$2"
readonly packages=base-files,bash,busybox-static,coreutils,dash,findutils,grep,linux-image-arm64,mawk,openjdk-17-jre-headless,sed,util-linux
# In the order of their dependencies.
modules=(virtio_mmio virtio_blk crc16 crc32c_generic mbcache jbd2 ext4)

if [ ! -d debian ]; then
  rm -rf fetched
  mmdebstrap --quiet --variant=extract --architectures=arm64 --include=$packages bookworm fetched < /dev/null
  mv fetched debian
fi

rm -rf root initrd disk.img
trap 'rm -rf root initrd initrd.cpio disk.img' EXIT
cp -al debian root
rm -rf root/{boot,lib/modules}
mkdir -p root/opt/metastore/bin
cp "$here/guest.sh" "$here"/../../deploy/*.sh root/opt/metastore/bin/
cp -R "$here/../../examples" root/opt/metastore/
for program in metastored metactl; do aarch64-linux-gnu-strip -o "root/opt/metastore/bin/$program" "$bin/$program"; done
mke2fs -q -t ext4 -d root disk.img 8G

mkdir -p initrd/{bin,dev,root}
cp debian/bin/busybox initrd/bin/
for module in "${modules[@]}"; do find debian/lib/modules -name "$module.ko" -exec cp {} initrd/ \;; done
cat > initrd/init <<INIT
#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
for module in ${modules[*]}; do insmod /\$module.ko; done
mount -t devtmpfs dev /dev
mount -t ext4 /dev/vda /root
mount --move /dev /root/dev
exec switch_root /root /bin/bash -c '/opt/metastore/bin/guest.sh; /bin/busybox poweroff -f'
INIT
chmod +x initrd/init
(cd initrd && find . | cpio --quiet -o -H newc) > initrd.cpio

# This is the core of many servers. QEMU's own CPU has pointer authentication, which is slow to emulate.
timeout 1200 qemu-system-aarch64 -machine virt -accel tcg -cpu neoverse-n1 -smp 2 -m 4G -nodefaults -nic none -display none \
  -no-reboot -serial file:console.log -kernel debian/boot/vmlinuz-* -initrd initrd.cpio \
  -drive file=disk.img,format=raw,if=none,id=root,cache=unsafe -device virtio-blk-device,drive=root \
  -append 'console=ttyAMA0 loglevel=2 panic=-1 mitigations=off' ||
  echo "QEMU failed or timed out"
cat console.log
grep -q '^all checks passed' console.log
