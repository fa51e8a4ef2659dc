# Without group execute permission, set-group-ID survives only a change by a member of the file's group.
cd "$A"
member() { setpriv --reuid 1001 --regid 1001 --groups 2000 "$@"; }
stranger() { as_user 1001 "$@"; }
# leaves MODE COMMAND...
leaves() {
	expected=$1; shift
	echo content >file; chown 1001:2000 file; chmod 6666 file
	"$@"
	test "$(stat -c %a file "$B/file" | xargs)" = "$expected $expected"
}
for change in 'echo x >>file' 'echo x 1<>file' ': >file' 'truncate -s 1 file' 'fallocate -l 1M file' 'fallocate -p -l 1 file'; do
	leaves 666 stranger sh -c "$change"
	leaves 2666 member sh -c "$change"
	leaves 6666 sh -c "$change"
done
leaves 666 stranger chgrp 1001 file
leaves 2666 member chgrp 1001 file
leaves 2666 chgrp 1001 file

# What a member's write has left does not count for the next writer of an open file.
in_turn() { member sh -c 'echo x >&3'; stranger sh -c 'echo x >&3'; }
on_one_descriptor() { in_turn 3>>file; }
leaves 666 on_one_descriptor
