# The mount is the upper layer of overlayfs, and can be id-mapped.
mkdir -p "$A/lower/tmp" "$A/upper" "$A/work" "$L/merged" "$L/mapped"
chmod 1777 "$A/lower/tmp"; echo old >"$A/lower/a"; as_user 1234 touch "$A/lower/tmp/own"
pstorage set-attr "$A/upper" quota-bytes=1M
mount -t overlay overlay -o "lowerdir=$A/lower,upperdir=$A/upper,workdir=$A/work" "$L/merged"
mv "$L/merged/a" "$L/merged/b"
test "$(ls "$L/merged" | xargs)" = "b tmp"
test "$(stat -c %F:%t:%T "$B/upper/a")" = "character special file:0:0"
as_user 1234 sh -ec "cd $L/merged/tmp; rm own; touch own; mv own other; rm other"

# FUSE supports id mapping since Linux 6.12.
printf '6.12\n%s\n' "$(uname -r)" | sort -CV || exit 0
unshare --user sleep 600 &
eventually "! test /proc/$!/ns/user -ef /proc/self/ns/user"
for map in uid gid; do echo 0 100000 65536 >/proc/$!/${map}_map; done
perl -e 'my ($source, $target, $namespace, $empty) = (@ARGV, "");
	open my $users, "<", $namespace or die;
	my $tree = syscall $ENV{OPEN_TREE} + 0, -100, $source, 1;
	my $attributes = pack "Q4", 0x100000, 0, 0, fileno $users;
	syscall($ENV{MOUNT_SETATTR} + 0, $tree, $empty, 0x1000, $attributes, 32) == 0 or die "mount_setattr: $!";
	syscall($ENV{MOVE_MOUNT} + 0, $tree, $empty, -100, $target, 4) == 0 or die "move_mount: $!"' \
	"$A/lower" "$L/mapped" /proc/$!/ns/user
as_user 100007 touch "$L/mapped/tmp/new"
test "$(stat -c %u "$L/mapped/a" "$L/mapped/tmp/new" "$B/lower/tmp/new" | xargs)" = "100000 100007 7"
fails_with "not permitted" as_user 100008 rm -f "$L/mapped/tmp/new"
as_user 100007 rm "$L/mapped/tmp/new"
