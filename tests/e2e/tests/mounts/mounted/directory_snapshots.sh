# Users read the snapshots of a directory with ordinary tools, and cannot change them.
mkdir -p "$A/top/sub" "$A/top/private"
head -c 3000000 /dev/urandom >"$L/data"
cp "$L/data" "$A/top/sub/large"
ln "$A/top/sub/large" "$A/top/link"
ln "$A/top/sub/large" "$A/outside"
ln -s sub/large "$A/top/symlink"
mkfifo "$A/top/fifo"
cp /bin/true "$A/top/program"
echo secret >"$A/top/private/file"
chmod 700 "$A/top/private"
echo shared >"$A/top/shared"
chmod 600 "$A/top/shared"
setfacl -m u:7:r "$A/top/shared"
setfattr -n user.color -v red "$A/top/shared"
archive() { tar -C "$1" --sort=name --acls --xattrs --pax-option=delete=atime,delete=ctime,exthdr.name=x -cf - . | cksum; }
before=$(archive "$A/top")
test ! -e "$B/top/.snapshots"
pstorage fs snapshot "/$0/top@one"
S=$B/top/.snapshots/one

# A file that is written through a link outside the tree keeps its old content too.
echo changed | dd of="$A/outside" conv=notrunc status=none
setfacl -b "$A/top/shared"
setfattr -n user.color -v blue "$A/top/shared"
chmod 755 "$A/top/private"
rm -r "$A/top/sub" "$A/top/program" "$A/top/fifo"
eventually 'test -d "$S"'
test "$(archive "$S")" = "$before"
test -z "$(find "$B/top" -name .snapshots)"
"$S/program"
flock "$S/link" cmp "$S/symlink" "$L/data"
test "$(cd "$S/sub/../.." && /bin/pwd -P)" = "$B/top/.snapshots"
test "$(as_user 7 cat "$S/shared")" = shared
fails_with "Permission denied" as_user 8 cat "$S/shared"
fails_with "Permission denied" as_user 7 cat "$S/private/file"

for command in 'echo x >>"$S/link"' 'touch "$S/new"' 'chmod 0 "$S/link"' 'rm "$S/link"' 'truncate -s 0 "$S/link"' \
	'mkdir "$S/../two"' 'rmdir "$S"' 'setfattr -n user.a -v b "$S/link"'; do
	fails_with "Read-only file system" env S="$S" sh -c "$command"
done
for path in "$S/.." "$S" "$S/sub" "$S/link"; do
	pstorage attr get "$path" >"$L/attributes"
	grep replicas= "$L/attributes"
	test -z "$(grep -e quota- -e used- "$L/attributes")"
done
fails_with "is in a snapshot" pstorage attr get --user 7 "$S"
fails_with "read-only" pstorage attr set "$S/sub" tier=1
fails_with "cross-device" ln "$A/top/shared" "$A/second"
mv "$A/top/shared" "$A/moved"
fails_with "has snapshots" pstorage fs rm -r "/$0/top"
fails_with "/$0/top" pstorage fs snapshot "/$0/top/private@nested"

pstorage fs clone "/$0/top@one" "/$0/copy"
echo own >"$A/top/own"
pstorage fs snapshot "/$0/top/own@kept"
fails_with "snapshots of its own" pstorage fs rollback "/$0/top@one"
pstorage fs snapshot --delete "/$0/top/own@kept"
pstorage fs rollback "/$0/top@one"
for tree in copy top; do eventually 'test "$(archive "$B/$tree")" = "$before"'; done

# Neither a file that is open nor a new snapshot of the same name shows the deleted one.
exec 3<"$S/program"
pstorage fs snapshot --delete "/$0/top@one"
rm "$A/top/link"
pstorage fs snapshot "/$0/top@one"
test ! -e "$S/link"
eventually 'fails_with "Stale file handle" dd iflag=direct bs=4k count=1 of=/dev/null <&3'
exec 3<&-
pstorage fs snapshot --delete "/$0/top@one"
eventually 'ln "$A/top/shared" "$A/second"'
rm -r "$A/top"
cmp "$B/copy/link" "$L/data"
