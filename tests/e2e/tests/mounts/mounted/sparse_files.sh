# st_blocks leaves out the holes within chunks too.
W=$L/mnt
mkdir "$W"
pstorage mount -o metadata=writeback "pstorage://$PSTORAGE_NAME/$0" "$W"
allocated() { du -k "$1" | cut -f1; }
listed() { ls -s "$1" | head -1; }
# prints TEXT COMMAND...
# A mount gives a count up after 1 s, and reports an estimate for the next 5 s, which the kernel caches for another second. Any
# stat since the previous check may have begun that count, so a check is repeated only if it ends 1 s or more after that one.
prints() {
	expected=$1; shift
	until test "$("$@")" = "$expected"; do
		test $(($(date +%s%N) - checked_at)) -ge 1000000000 || return 1
		sleep 6
		checked_at=$(date +%s%N)
	done
	checked_at=$(date +%s%N)
}
checked_at=$(date +%s%N)
# fill FILE OFFSET LENGTH, in KiB
fill() { dd if=/dev/urandom of="$1" bs=4k seek=$(($2 / 4)) count=$(($3 / 4)) conv=notrunc status=none; }

for mode in sync writeback; do
	if test $mode = sync; then here=$A/$mode; else here=$W/$mode; fi
	there=$B/$mode
	mkdir "$here"

	# The data lies in two chunks, which are several GiB apart.
	truncate -s 8G "$here/image"
	fill "$here/image" 4096 1024
	fill "$here/image" 5000000 1024
	prints 2048 allocated "$here/image"
	prints 2048 allocated "$there/image"
	fallocate -p -o 4M -l 512K "$here/image"
	prints 1536 allocated "$here/image"
	prints 1536 allocated "$there/image"
	fill "$there/image" 0 64
	prints 1600 allocated "$here/image"
	prints "total 1600" listed "$here"

	# A file within one chunk, on the mount that has made its holes.
	fill "$here/small" 1600 52
	prints 52 allocated "$here/small"
	fill "$here/punched" 0 256
	prints 256 allocated "$here/punched"
	fallocate -p -l 192K "$here/punched"
	prints 64 allocated "$here/punched"
	truncate -s 1M "$here/punched"
	prints 64 allocated "$here/punched"
done
umount "$W"
