# Files with snapshots, and clones, behave like ordinary files on every mount.
pstorage set-attr "$A" chunk-size=1M
# both NAME COMMAND: applies a command to a file on the mount $M and to its local twin, and compares them on the other mount.
both() { for F in "$M/$1" "$L/$1"; do eval "$2"; done; same "$1"; }
same() { cmp "$M/$1" "$L/$1"; cmp "$B/$1" "$L/$1"; }
poke() { dd if="$L/noise" of="$F" bs="$2" count=1 seek="$1" oflag=seek_bytes conv=notrunc status=none; }
# Stores 100 bytes in the second page of a shared mapping, and prints the first three pages.
map() {
	perl -e 'open my $file, "+<", shift or die; open my $noise, "<", shift or die;
		my $address = syscall $ENV{MMAP} + 0, 0, 12288, 3, 1, fileno $file, 0;
		syscall($ENV{READ} + 0, fileno $noise, $address + 5000, 100) == 100 or die;
		print unpack "P12288", pack "L!", $address' "$F" "$L/noise" >"$F.seen"
	sync "$F"
}
# clone SOURCE TWIN NEW
clone() { pstorage fs clone "/$0/$1" "/$0/$3"; cp "$L/$2" "$L/$3"; same "$3"; }
head -c 3000000 /dev/urandom >"$L/first"
head -c 1200000 /dev/urandom >"$L/noise"

exercise() {
	both image 'cp "$L/first" "$F"; chmod 640 "$F"; chown 7:8 "$F"'
	pstorage fs snapshot "/$0/image@one"
	both image 'poke 1048000 1000; poke 2999000 5000'
	clone image@one first copy
	test "$(stat -c '%a %u %g' "$B/copy")" = "640 7 8"
	both copy map
	cmp "$M/copy.seen" "$L/copy.seen"
	both copy 'poke 70000 10; poke 2000000 200000; fallocate -p -o 100000 -l 50000 "$F"'
	clone copy copy second
	both copy 'truncate -s 1500001 "$F"; truncate -s 4M "$F"'
	both copy 'echo more >>"$F"'
	both image map
	both image 'truncate -s 1000001 "$F"; truncate -s 2M "$F"'
	both image 'cp "$L/noise" "$F"'
	clone image@one first third
	rm "$M/image"
	for name in copy second third; do same $name; done
	both third 'echo short >"$F"'
	both second 'poke 0 1'

	# What an open file has buffered is in the snapshot.
	exec 3>"$M/open"; cat "$L/noise" >&3
	clone open noise opened
	echo later >&3; exec 3>&-
	same opened

	# The content of small files is stored with the metadata.
	both small 'echo one >"$F"'
	clone small small small-copy
	both small 'echo two >"$F"'
	same small-copy
	both small-copy 'echo three >>"$F"'
	clone small small small-second
	both small 'cat "$L/noise" >>"$F"'
	both small-second 'poke 8000 10'
	both empty ': >"$F"'
	clone empty empty empty-copy
	both empty-copy 'echo four >"$F"'
	same empty
	for name in copy second third open opened small small-copy small-second empty empty-copy; do rm "$M/$name"; done
}
M=$A
exercise
M=$L/mnt
mkdir "$M"
pstorage mount -o metadata=writeback "pstorage://$PSTORAGE_NAME/$0" "$M"
exercise
umount "$M"

# A clone counts against a quota with its size, and old content with about its own.
mkdir "$A/limited"
pstorage set-attr "$A/limited" quota-bytes=4000000
cp "$L/first" "$A/limited/image"
fails_with "quota exceeded" pstorage fs clone "/$0/limited/image" "/$0/limited/copy"
test "$(ls "$B/limited")" = image
pstorage fs snapshots "/$0/limited/image" | grep "No snapshots"
pstorage fs snapshot "/$0/limited/image@one"
F=$A/limited/image
overwrite() { dd if="$L/noise" of="$F" bs=4k count="$2" seek="$1" conv=notrunc,fsync status=none; }
# Only the last block passes the limit.
overwrite 0 245
eventually 'pstorage status | grep "snapshots-full.*/limited/image"'
fails_with "No space left" overwrite 500 1
pstorage fs snapshot --delete "/$0/limited/image@one"
eventually 'overwrite 500 1'
