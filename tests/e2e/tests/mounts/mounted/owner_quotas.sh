# Quotas per user and group, with several users on one mount, in both metadata modes.
W=$L/mnt
mkdir "$W"
pstorage mount -o metadata=writeback "pstorage://$PSTORAGE_NAME/$0" "$W"
exceeds() { fails_with "Disk quota exceeded" "$@"; }
fill() { as_user "$1" dd if=/dev/zero of="$2" bs=64k count="$3" status=none; }
in_group() { id=$1; shift; setpriv --reuid "$id" --regid 2000 --clear-groups "$@"; }
# has OPTION ID FIELD=VALUE, on the other mount
has() { pstorage attr get "$1" "$2" "$B/$mode" | grep -x "  $3"; }

for mode in sync writeback; do
	if test $mode = sync; then cd "$A"; else cd "$W"; fi
	mkdir -m 777 $mode $mode/below
	cd $mode
	fill 1001 below/old 4
	sync below/old
	pstorage attr set --default-user "$B/$mode" quota-bytes=1M quota-files=4
	pstorage attr set --user 1002 . quota-bytes=8M quota-files=unlimited
	pstorage attr set --group 2000 . quota-bytes=1536K
	eventually 'has --user 1001 used-bytes=262144'
	# The writer of `old` may still hold a lease from before the quota, which allows 5 s of growth. A reader revokes it.
	cat "$B/$mode/below/old" >/dev/null

	# A user gets exactly the limit, and holds up no other while it keeps trying.
	exceeds fill 1001 below/new 100
	test "$(stat -c %s "$B/$mode/below/new")" = 786432
	as_user 1001 sh -c 'until test -e stop; do echo x >>below/new && exit 1; done 2>/dev/null; exit 0' &
	fill 1002 large 128
	touch stop
	wait $!
	exceeds fill 1002 more 1
	head -c 2M /dev/zero >root
	as_user 1001 dd if=/dev/zero of=below/new bs=64k count=2 conv=notrunc status=none
	exceeds as_user 1001 truncate -s +1 below/old
	exceeds as_user 1001 fallocate -l 1M below/old
	exceeds dd if=/dev/zero of=below/old bs=1 count=1 oflag=append conv=notrunc
	as_user 1001 mkdir below/third
	as_user 1001 ln -s old below/fourth
	exceeds as_user 1001 touch below/fifth

	# Two users who write at once share the limit of their group exactly.
	for id in 1003 1004; do
		in_group $id dd if=/dev/zero of=of$id bs=64k count=16 status=none 2>"$L/error$id" &
	done
	wait
	cat "$L/error1003" "$L/error1004" | grep "Disk quota exceeded"
	test "$(cat of1003 of1004 | wc -c)" = 1572864

	# A change of the owner includes what the file's writer has not reported, and moves the later writes.
	exceeds chgrp 2000 root
	exceeds perl -e 'open F, ">open"; syswrite F, "x" x 1100000; chown 1005, -1, \*F or die $!'
	exceeds perl -e 'open F, ">given"; syswrite F, "x" x 1048576; chown 1005, -1, \*F or exit; syswrite F, "x" or die $!'
	test "$(stat -c %u given)" = 1005
	test "$(stat -c %s given)" = 1048576
	chown 0 below/new
	fill 1001 below/again 12

	# A tree moves in if each of its owners has room.
	mkdir -m 777 ../tree
	fill 1006 ../tree/file 17
	eventually 'pstorage attr get ../tree | grep used-bytes=1114112'
	exceeds mv ../tree .
	fails_with "cross-device" ln ../tree/file link
	truncate -s 1M ../tree/file
	inode=$(stat -c %i ../tree/file)
	mv ../tree .
	test "$(stat -c %i tree/file)" = "$inode"
	has --user 1006 available-bytes=0
	mv tree ../$mode-tree
	has --user 1006 used-files=0
	eventually "pstorage event list | grep 'user 1001 has .* in /$0/$mode allows'"
done

pstorage event list | grep "the quota of each user in /$0/sync was set to quota-bytes=1048576 quota-files=4"
pstorage attr get . >"$L/report"
cat "$L/report"
grep -E '^user +1002 .* 8(\.0)? MiB +2 +unlimited$' "$L/report"
grep -E '^user +0 +root ' "$L/report"
pstorage attr get --json . | perl -MJSON::PP -0e '$q = decode_json(<>)->{"owner-quotas"}; ($g) = grep { $_->{id} == 2000 } @{$q->{groups}};
	exit !($g->{"used-bytes"} == 1572864 && $g->{"own-quota-bytes"} && $q->{"default-user"}{"quota-files"} == 4)'
pstorage attr get --json --user root below | grep '"user": *0'
fails_with "has no user" pstorage attr set --user no-such-user . quota-bytes=1M
fails_with "has no group" pstorage attr set --group 4294967296 . quota-bytes=1M
fails_with "does not apply to a user or group" pstorage attr set --user 1 . replicas=1
fails_with "cannot be used with" pstorage attr set --user 1 --default-group . quota-files=1
fails_with "not a directory" pstorage attr set --user 1 root quota-files=1
pstorage attr set --user 1002 . quota-bytes=none quota-files=none 2>&1 | grep "user 1002 is over its quota"
pstorage attr set --default-user . quota-bytes=none quota-files=none
pstorage attr set --group 2000 . quota-bytes=none
fails_with "not under quotas per user" pstorage attr get --user 1001 .
fill 1001 free 32

# A large tree is counted in the background, and cannot be renamed across the boundary.
cd "$W"
mkdir -p many/tree
(cd many/tree; seq 4200 | xargs touch; chown 1007 7)
pstorage attr set --default-group many quota-files=unlimited
mode=many
has --user 0 used-files=4200
has --user 1007 used-files=1
fails_with "cross-device" perl -e 'rename "many/tree", "moved" or die $!'
cd /
umount "$W"
