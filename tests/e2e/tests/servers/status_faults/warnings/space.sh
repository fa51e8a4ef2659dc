# One chunk server on a small disk.
create_cluster 1 0 1:1
mkdir small
mount -t tmpfs -o size=200m disk small
add_cs 1 small/cs
is_healthy
pstorage set-config cs.trash.hours=0
pstorage volume create vm --size 1G
start_gateway

# Writes until the warning appears. The server reports its usage only with its heartbeats, so without the wait the disk could go
# from healthy to full between two of them.
fill() {
	local offset=0
	until status_is "any(.warnings[]; .code == \"$code\")"; do
		((offset < 400)) || fail "the warning has not appeared: $(cat warnings.json)"
		offset=$((offset + 4))
		if io vm "write $((offset - 4))M 4M"; then await status_is ".report.cs[0].allocated >= $((offset << 20))"; fi
	done
}

delete_volume() {
	pstorage volume delete vm
	pstorage volume create vm --size 1G
}

case_space-low() {
	fill
	appears
	advises 'Delete files or volumes'
	delete_volume
	clears
	is_healthy
}

case_cs-full() {
	# Another program takes the space into which the server meant to grow.
	pstorage volume create sparse --size 1G
	for ((offset = 0; offset < 300; offset += 1)); do echo "write ${offset}M 4k"; done | qemu-io -f raw 'nbd+unix:///sparse?socket=nbd.sock' >/dev/null
	io sparse 'write 0 300M' || :
	appears
	advises 'Delete files'
	pstorage volume delete sparse
	clears
	is_healthy
}

case_full() {
	fill
	appears 'Writes to volume vm may fail'
	follow 'disk add' "PATH=$PWD/large"
	clears
	await status_is 'all(.report.cs[]; .free > 0)'
	io vm 'write 500M 4M'
}
