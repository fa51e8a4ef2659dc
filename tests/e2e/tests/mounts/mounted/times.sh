# The times that the writer sees, even before it closes the file, are those that the cluster stores.
for size in 10 100000; do
	exec 3>"$A/$size"
	head -c $size /dev/zero >&3
	before=$(stat -c %.9Y:%.9Z "$A/$size")
	exec 3>&-
	test "$(stat -c %.9Y:%.9Z "$B/$size")" = "$before"
done
