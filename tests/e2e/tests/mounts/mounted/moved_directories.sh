# A directory that another host has moved can be moved on at once, also while this host uses it under its old name.
# The kernel has one lock for all renames in a mount, and cannot move a dentry while another script holds it. A working
# directory would then keep its old path, so this script has mounts of its own.
W=$L/mnt
mkdir "$W"
# mv(1) would try again after an error.
rename() { perl -e 'rename $ARGV[0], $ARGV[1] or die "rename: $!\n"' "$@"; }

for mode in sync writeback; do
	pstorage mount -o metadata=$mode "pstorage://$PSTORAGE_NAME/$0" "$W"
	here=$W/$mode
	there=$B/$mode
	mkdir -p "$here/inbox/job/part" "$here/active" "$here/done"
	number=$(stat -c %i "$here/inbox/job")
	rename "$there/inbox/job" "$there/active/job"
	rename "$here/active/job" "$here/done/job"
	test "$(ls "$there/done/job")" = part
	test "$(stat -c %i "$here/done/job")" = "$number"

	# The rename locks the directory in which this host has last seen the moved one.
	for _ in 1 2 3; do
		rename "$there/done/job" "$there/active/job"
		rename "$here/active/job" "$here/done/job"
	done
	rename "$here/done/job" "$here/inbox/job"

	# A working directory stays usable, and gets its new path.
	cd "$here/inbox/job"
	rename "$there/inbox/job" "$there/active/job"
	rename "$here/active/job" "$here/done/job"
	echo content >file
	test "$(cat "$here/done/job/file")" = content
	test "$(env pwd -P)" = "$here/done/job"
	cd "$L"

	# After a rename has failed, the directory still shows the changes of both hosts.
	mkdir -p "$here/inbox/full/entry"
	rename "$there/done/job" "$there/active/job"
	fails_with "not empty" rename "$here/active/job" "$here/inbox/full"
	test ! -e "$here/active/job/new"
	mv "$there/active/job/file" "$there/active/job/new"
	test "$(ls "$here/active/job" | xargs)" = "new part"
	test ! -e "$here/active/job/file"
	rename "$here/active/job/part" "$here/done/part"

	# The moved directory may also be the one that is replaced.
	rename "$there/done/part" "$there/inbox/part"
	rename "$here/active/job" "$here/inbox/part"
	test "$(ls "$there/inbox/part")" = new
	umount "$W"
done
