# Fills the current directory with `kernel`, `initrd`, `busybox` and the tree `root`. $flavor selects one of Debian's
# kernels, and $more_modules are added to the usual ones.

# The newest kernel. Debian builds the ublk driver since 6.12.
find_kernel() {
	kernel=$(apt-cache pkgnames linux-image- | grep -E "^linux-image-[0-9]+\.[0-9]+\.[0-9][^a-z]*(deb[0-9]+)?-$flavor\$" | sort -V | tail -1)
	version=${kernel#linux-image-}
	dpkg --compare-versions "${version:-0}" ge 6.12
}
# A new machine's package lists may be older than that kernel. One broken source need not concern it.
find_kernel || apt-get update -qq || true
if ! find_kernel; then
	echo "apt offers no linux-image-*-$flavor of version 6.12 or newer; enable Debian's security updates, and run \`apt-get update\` as root" >&2
	exit 1
fi
iscsi_libraries=$(apt-cache depends open-iscsi | sed -n 's/.*Depends: \(lib\(isns\|kmod\|openiscsi\).*\)/\1/p')
apt-get download -qq "$kernel" busybox-static open-iscsi $iscsi_libraries
for package in *.deb; do dpkg-deb -x "$package" unpacked; done
unpacked() { find "$PWD/unpacked" -type f -name "$1" | grep -v '/unpacked/\(etc\|usr/share\)/' | head -1; }
cp "$(unpacked "vmlinuz-$version")" kernel
cp "$(unpacked busybox)" busybox

mkdir -p root/usr/local/bin root/usr/lib/x86_64-linux-gnu root/etc/iscsi root/var/lib
(cd root && mkdir bin sbin dev proc sys run tmp mnt root && ln -s ../run var/run)
cp busybox root/bin/
for applet in $(./busybox --list | grep -vx 'busybox\|sh'); do ln -s busybox "root/bin/$applet"; done
ln -s ../bin/busybox root/sbin/modprobe
# The shell of busybox would prefer its own applets to the full programs of the same name.
ln -s ../usr/local/bin/dash root/bin/sh
echo root:x:0:0::/root:/bin/sh >root/etc/passwd
echo root:x:0: >root/etc/group
echo 127.0.0.1 localhost guest >root/etc/hosts
ln -s ../proc/mounts root/etc/mtab
cp /etc/mke2fs.conf root/etc/
echo InitiatorName=iqn.2004-10.com.example:guest >root/etc/iscsi/initiatorname.iscsi
grep -v '^iscsid.startup' unpacked/etc/iscsi/iscsid.conf >root/etc/iscsi/iscsid.conf

# Modules are stored uncompressed, because the emulated CPU is slow. One without a file is built into the kernel.
add_module() {
	file=$(unpacked "$(echo "$1" | sed 's/[-_]/[-_]/g').ko*")
	if [ -z "$file" ]; then
		tr - _ <"$(unpacked modules.builtin)" | grep -q "/$1.ko" && return
		echo "$kernel lacks the module $1" >&2
		exit 1
	fi
	copy=$modules/$(basename "$file" .xz)
	case $file in *.xz) ./busybox xzcat "$file" ;; *) cat "$file" ;; esac >"$copy"
	for dependency in $(tr '\0' '\n' <"$copy" | sed -n 's/^depends=//p' | tr , ' '); do add_module "$dependency"; done
}
add_modules() {
	modules=$1/lib/modules/$version
	mkdir -p "$modules"
	for module in $2; do add_module "$module"; done
	cp "$(unpacked modules.builtin)" "$modules"
	./busybox depmod -b "$1" "$version"
}
boot_modules="virtio_pci virtio_blk crc32c_generic ext4"
add_modules early "$boot_modules"
add_modules root "$boot_modules virtio_net virtio_scsi nbd ublk_drv loop fuse iscsi_tcp sd_mod $more_modules"

for program in dash fio mkfs.ext4 e2fsck resize2fs blkdiscard blockdev fstrim losetup lsblk; do add_program $program; done
export LD_LIBRARY_PATH="$PWD/unpacked/usr/lib/x86_64-linux-gnu:$PWD/unpacked/lib/x86_64-linux-gnu"
for program in iscsiadm iscsid iscsistart; do add_program "$(unpacked $program)"; done
unset LD_LIBRARY_PATH

mkdir -p early/dev early/proc early/mnt
cp busybox early/
cat >early/init <<END
#!/busybox sh
/busybox mount -t devtmpfs dev /dev
/busybox modprobe -a $boot_modules
/busybox mount -t ext4 -o noatime /dev/vda /mnt
exec /busybox switch_root /mnt /init
END
chmod +x early/init
(cd early && find . | ../busybox cpio -o -H newc) >initrd
rm -r ./*.deb unpacked early
