# st_blocks leaves out the holes within chunks too.
W=$L/mnt
mkdir "$W"
pstorage mount -o metadata=writeback "pstorage://$PSTORAGE_NAME/$0" "$W"
allocated() { du -k "$1" | cut -f1; }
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
	test "$(allocated "$here/image")" = 2048
	test "$(allocated "$there/image")" = 2048
	fallocate -p -o 4M -l 512K "$here/image"
	test "$(allocated "$here/image")" = 1536
	test "$(allocated "$there/image")" = 1536
	fill "$there/image" 0 64
	test "$(allocated "$here/image")" = 1600
	test "$(ls -s "$here" | head -1)" = "total 1600"

	# A file within one chunk, on the mount that has made its holes.
	fill "$here/small" 1600 52
	test "$(allocated "$here/small")" = 52
	fill "$here/punched" 0 256
	test "$(allocated "$here/punched")" = 256
	fallocate -p -l 192K "$here/punched"
	test "$(allocated "$here/punched")" = 64
	truncate -s 1M "$here/punched"
	test "$(allocated "$here/punched")" = 64
done
umount "$W"
