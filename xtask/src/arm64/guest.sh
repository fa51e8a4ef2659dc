# Usage: guest.sh PACKAGES EXAMPLES TEST...
#
# Runs test programs in an arm64 guest, which it builds in the current directory. PACKAGES has the unpacked kernel and programs.
set -eu
PATH=$PATH:/usr/sbin:/sbin
packages=$1 examples=$2
shift 2
kernel=$(ls "$packages"/boot/vmlinuz-* | sort -V | tail -1)
version=${kernel##*/vmlinuz-}

# Debian 12 has files in both /bin and /usr/bin.
mkdir -p root/usr initrd/modules initrd/dev initrd/new
cp -al "$packages/usr" "$packages/etc" root/
for dir in bin sbin lib; do
	[ ! -d "$packages/$dir" ] || cp -alf "$packages/$dir" root/usr/
	ln -s usr/$dir root/$dir
done
# Numbers the modules in the order of their dependencies. One without a file is built into the kernel.
find "root/usr/lib/modules/$version" -name '*.ko*' >modules
add_module() (
	file=$(grep "/$(echo "$1" | sed 's/[-_]/[-_]/g')\.ko" modules) || exit 0
	for dependency in $(modinfo -F depends "$file" | tr , ' '); do add_module "$dependency"; done
	ls initrd/modules | grep -q "^..-$1\$" || xz -dcf "$file" >"initrd/modules/$((10 + $(ls initrd/modules | wc -l)))-$1"
)
for module in virtio_pci virtio_blk crc32c_generic ext4 fuse loop nbd ublk_drv; do add_module $module; done
cp root/bin/busybox initrd/
cp "$(dirname "$0")/init.sh" initrd/init
chmod +x initrd/init
(cd initrd && find . | cpio --quiet -o -H newc) >initrd.cpio

rm -r root/usr/lib/modules root/usr/share/doc
(cd root && mkdir -p dev proc sys run tmp mnt var/tmp tests/deps tests/examples && chmod 1777 tmp)
printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' >root/etc/passwd
echo 127.0.0.1 localhost >root/etc/hosts
ln -s ../proc/mounts root/etc/mtab
cp -l "$@" root/tests/deps/
find "$examples" -type f -executable -not -name '*-*' -exec cp -l {} root/tests/examples/ \;
cp "$(dirname "$0")"/../../../crates/frontends/blockdev/tests/devices/*.sh root/tests/
mkfs.ext4 -q -b 4096 -d root disk 4G >/dev/null
rm -r root initrd

qemu-system-aarch64 -machine virt -cpu neoverse-n1 -smp 2 -m 2G -nic none -display none -monitor none -serial stdio -no-reboot \
	-kernel "$kernel" -initrd initrd.cpio -append 'console=ttyAMA0 loglevel=3 panic=-1' \
	-drive file=disk,format=raw,if=virtio,cache=unsafe </dev/null | stdbuf -oL tr -d '\r' | tee console.log
rm disk
grep -qx 'all test programs have passed' console.log
