# Builds a small guest in $1: guest.kernel and guest.initrd from the kernel unpacked in $2, and guest.raw with busybox, fio
# and resize2fs.
cd "$1"
modules="virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci virtio_blk"
for tree in initrd system; do
	mkdir -p $tree/bin $tree/dev $tree/proc $tree/sys $tree/mnt
	cp /bin/busybox $tree/bin/
	ln -s busybox $tree/bin/sh
done

for module in $modules; do
	find "$2" -name "$module.ko*" -exec cp {} initrd/ \;
done
cat >initrd/init <<END
#!/bin/sh
/bin/busybox --install -s /bin
# Load the modules twice, because their dependency order differs between kernels.
for module in $modules $modules; do insmod /\$module.ko* 2>/errors; done
mount -t devtmpfs dev /dev
mount -t ext4 /dev/vda /mnt
exec switch_root /mnt /init
END

# fio writes each block only once, so a lost write cannot be masked by an older one. When a line arrives on the console,
# the guest grows the file system to the size of its disk and powers off.
cat >system/init <<'END'
#!/bin/sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
echo "the guest is up"
fio --name=guest --thread --filename=/data --size=256m --bs=4k --rw=randwrite --direct=1 --fsync=32 --rate_iops=,200 \
	--verify=crc32c --verify_backlog=512 --verify_fatal=1 --verify_state_save=0 --eta=never &
read -r _
resize2fs /dev/vda
kill $! && wait
mount -o remount,ro / && echo "the guest is done"
poweroff -f
END
chmod +x initrd/init system/init
(cd initrd && find . | busybox cpio -o -H newc) >guest.initrd
cp "$2"/boot/vmlinuz-* guest.kernel
for program in /usr/bin/fio /sbin/resize2fs; do
	cp $program system/bin/
	ldd $program | grep -o '/[^ ]*' | xargs cp -L --parents -t system
done
mkfs.ext4 -q -b 4096 -d system guest.raw 512M
