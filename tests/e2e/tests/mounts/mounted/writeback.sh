# A mount with metadata=writeback, whose changes another mount sees at once.
W=$L/mnt
mkdir "$W" "$L/source" "$L/source/sub" "$L/cwd"
fails_with "expected metadata=sync or metadata=writeback" pstorage mount -o metadata=later "$W"
for option in cache=none sync dirsync; do
	fails_with "cannot be combined with $option" pstorage mount -o "metadata=writeback,$option" "$W"
done
mount -t tmpfs cwd "$L/cwd"
(cd "$L/cwd"; pstorage mount -o metadata=writeback "pstorage://$PSTORAGE_NAME/$0" ../mnt)
umount "$L/cwd"

(cd "$L/source"; seq 10 >small; seq 5000 >sub/chunk; seq 300000 >sub/large; : >empty; ln -s small link; ln small sub/hard
	chmod 640 sub/chunk; chown 7:8 small; touch -d 2001-02-03 sub/chunk small sub)
describe() { (cd "$1"; find . -printf '%p %y %m %U %G %n %T@ %l\n' | sort; find . -type f | sort | xargs cksum); }
cp -a "$L/source" "$W/tree"
test "$(describe "$W/tree")" = "$(describe "$L/source")"
test "$(describe "$B/tree")" = "$(describe "$L/source")"

# The kernel's positive and negative entries end with a change on the other host.
mkdir "$W/new"; echo old >"$W/new/file"; echo fresh >"$W/new/tmp"; mv "$W/new/tmp" "$W/new/file"
test ! -e "$W/new/later"
test "$(cat "$B/new/file")" = fresh
touch "$B/new/later"; chmod 600 "$B/new/file"
test -e "$W/new/later"
test "$(stat -c %a "$W/new/file")" = 600

# A new quota takes the leases below it away.
mkdir -p "$W/limited/below"; touch "$W/limited/below/one"
pstorage set-attr "$W/limited/below" tier=0
pstorage set-attr "$B/limited" quota-files=2
fails_with "quota exceeded" touch "$W/limited/below/two"

rm -r "$W/tree"; mkdir "$W/last"; seq 5000 >"$W/last/file"
umount "$W"
test "$(ls "$B" | xargs)" = "last limited new"
seq 5000 | cmp - "$B/last/file"
