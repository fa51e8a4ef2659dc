create_cluster a
loop disk
loop small 64M

# Nothing that holds data is touched.
mkdir full
touch full/data
refused 'not empty (it has `data`)' on a disk add --wipe --yes full
refused 'neither a directory nor a block device' on a disk add disk.img
refused 'no such device' on a disk add "${disk}missing"
refused "to use the device, write .$disk." on a disk add --yes ${disk#/dev/}
test ! -e ${disk#/dev/}
echo n | script -qc "PSTORAGE_CONFIG=$PWD/a $P disk add /dev/shm/cs" /dev/null >asked
grep 'is in memory' asked
grep cancelled asked
test ! -e /dev/shm/cs
refused 'minimum is 1.0 GiB' on a disk add --yes $small
refused 'same disk' on a disk add --yes $disk $disk
refused 'one contains the other' on a disk add new new/inner
refused 'add --yes' on a disk add $disk
refused 'in use: process [0-9]* has it open' on a disk add --wipe --yes $disk 4<>$disk
printf '%32sPSCSNAP\0' '' | dd of=$disk conv=fsync
refused 'not empty (pstorage snapshot store)' on a disk add --yes $disk
# An MBR with one partition of 64 MiB.
perl -e 'print "\0" x 446, pack("x4 C x3 V V", 0x83, 2048, 131072), "\0" x 48, "\x55\xaa"' | dd of=$disk conv=fsync
refused 'not empty (dos' on a disk add --yes $disk
wipefs --all $disk
mkfs.ext4 -q $disk
mkdir mnt
mount $disk mnt
echo kept >mnt/data
refused 'in use: it is mounted' on a disk add --wipe --yes $disk
umount mnt
refused 'not empty (ext4).*--wipe' on a disk add --yes $disk
refused 'which has ext4' on a disk add --wipe $disk
mount $disk mnt
grep kept mnt/data
umount mnt
test ! -e new -a ! -e a/disks.json -a ! -e a/fstab

# The command is killed after each tool, and while it creates the repository.
echo '# kept' >a/fstab
killed_after() {
	printf '#!/bin/sh\n%s "$@" || exit\ncase "$*" in *%s*) kill -KILL $PPID ;; esac\n' "$(command -v $1)" "$2" >bin/$1
	chmod +x bin/$1
	code=0
	on a disk add --wipe --yes $disk || code=$?
	test $code = 137
	rm bin/$1
}
killed_after wipefs --all
killed_after mkfs.ext4 largefile
killed_after mount ext4
point=$(findmnt -no TARGET $disk)
touch $point/marker
# What a kill may leave of a repository.
mkdir -p $point/cs/store
touch $point/cs/store/super $point/cs/lock $point/cs/cs.json.1.0
PSTORAGE_CONFIG=$PWD/a "$P" disk add $disk &
await test -s $point/cs/store/super
kill -KILL $! || true
on a disk add --wipe $disk
test -e $point/marker
disks 'map([.id, .state]) == [[1025, "active"]]'
on a disk add --wipe $disk | grep 'added already'
test "$(grep -c . a/fstab)" = 2
grep "^UUID=$(blkid -p -o value -s UUID $disk) $point ext4 .*nofail" a/fstab
refused 'belongs to cluster `host`' on a -c other disk add --wipe --yes $disk

# As after a reboot.
head -c 1M /dev/urandom >file
on a fs put file /file
on a service csd stop
# This server takes long to exit after it has released its lock.
(cd $point/cs && exec perl -e 'open L, "+>lock"; $SIG{TERM} = sub { close L; sleep 1; exit }; flock L, 2; syswrite L, $$; sleep') &
await grep -qx $! $point/cs/lock
on a service csd stop | grep 'has stopped'
umount $point
mount --all --fstab a/fstab
on a service csd start

refused 'only 0 running chunk servers would remain' on a disk remove $disk
refused 'is the disk of chunk server 1025' on a disk replace 1025 $disk
refused 'no chunk server 7' on a disk replace 7 directory
test ! -e directory
await disks '.[0].state == "active"'
on a disk replace $disk directory --json | jq -e '.added[0].id == 1026 and .removed == [1025]'
test "$(cat a/fstab)" = '# kept'
test ! -e $point
on a fs cat /file | cmp - file
on a disk replace 1025 directory | grep 'nothing to remove'
on a disk list | grep 'unknown: its host does not run'
refused 'not empty (ext4).*replicas of a chunk server.*DIR/cs' on a disk add --yes $disk

# A removed server does not come back.
on a disk add other
on a disk remove directory
refused 'chunk server 1026 .*removed' on a disk add directory
test "$(jq -c '[.services[] | select(.kind == "cs") | .id]' a/services.json)" = '[1027]'
on a fs cat /file | cmp - file

# On a host with an encrypted image, which is locked here, servers that would store plain text get a warning.
on a metadata backup backup
on a make-mds -a 127.0.0.2 -r quiet 2>out
if grep 'plain text' out; then exit 1; fi
jq --arg dir "$PWD" '.disks += [{cluster: "host", repository: ($dir + "/image/mds"), uuid: "0", stage: "ready",
	luks: {key: "default", image: ($dir + "/image.luks")}}]' a/disks.json >disks.json
cat disks.json >a/disks.json
refused 'will hold plain text' on a disk add --wipe $disk
on a make-mds -a 127.0.0.3 -r plain 2>out
grep '`plain` will hold plain text' out
refused 'cannot unlock' on a make-mds -a 127.0.0.4 -r image/mds
refused 'cannot unlock' on a metadata restore --yes backup -r image/mds
refused '`restored` will hold plain text' on a metadata restore backup -r restored
test ! -e image
