# Without group execute permission, a change of the content clears set-group-ID only for a user outside the file's group.
cd "$A"
for change in 'echo x >>file' ': >file' 'truncate -s 1 file' 'fallocate -l 9 file' 'fallocate -p -l 1 file'; do
	for case in 1001:2666 1002:666; do
		rm -f file
		echo old >file
		chgrp 1001 file
		chmod 6666 file
		as_user "${case%:*}" sh -c "$change"
		test "$(stat -c %a "$B/file")" = "${case#*:}"
	done
done
