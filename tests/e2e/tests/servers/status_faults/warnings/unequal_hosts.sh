# Three hosts, of which h1 has two disks and h3 a small one.
create_cluster 3 0 3:2

# add_small_disk HOST DIR SIZE
add_small_disk() {
	mkdir "$2"
	mount -t tmpfs -o "size=$3" disk "$2"
	add_cs "$1" "$2/cs"
}

add_small_disk 1 first 300m
add_small_disk 1 second 300m
add_small_disk 2 third 500m
add_small_disk 3 fourth 200m
await status_is '.healthy and ([.report.cs[] | select(.capacity > 0)] | length == 4)'
pstorage set-config cs.trash.hours=0

# Stores more than h3 can hold.
put_large_file() {
	head -c 140M /dev/urandom >large
	pstorage fs put -q large /large
}

metric() { curl -sf "http://$NETWORK.1:2520/metrics" | sed -n "s/^pstorage_$1{.*} //p"; }

# The servers report their space every second, so the commands may see different moments.
figures_agree() {
	local total used free
	status_is "$1" || return
	read -r total used free < <(jq -r '.space | "\(.total) \(.used) \(.free)"' status.json)
	echo "status: $total $used $free; df: $(stat -f -c '%S %b %a' mnt); $(pstorage stat | grep '^Data:')"
	((used + free == total && used > 0 && free > 0)) &&
		[ "$(stat -f -c '%b %a' mnt)" = "$((total / 4096)) $((free / 4096))" ] &&
		[ "$(metric allocatable_total_bytes) $(metric allocatable_used_bytes) $(metric allocatable_free_bytes)" = "$total $used $free" ] &&
		[ "$(pstorage stat | sed -n 's/^Data: //p')" = "$(pstorage status | sed -n 's/^  space: *//p' | grep used)" ]
}

compare_figures() {
	mkdir mnt
	pstorage mount mnt
	pstorage web --listen "$NETWORK.1:2520" >web.log 2>&1 &
	pstorage fs put -q data /file
	# The smallest host limits the total.
	await figures_agree '.space.total == (.report.cs[3] | .allocated + .free) and .space.provisioned == 2097152'
	await status_is '[.space.rebuild[].state] == ["no_other_domain", "no_other_domain", "no_other_domain"] and .warnings == []'
	pstorage host list | grep 'h3 .*waits for return'
	local total=$(jq .space.total status.json)

	stop_cs 3
	await figures_agree "(.report.cs[3].alive | not) and .space.total == $total"
	start_cs 3
	is_healthy
	put_large_file
	await figures_agree '.space.has_fewer_replicas and .space.used >= 146800640'
}

case_domains-not-strict() {
	pstorage set-config mds.alloc.strict_domains=0
	appears
	follow 'config set'
	clears
}

case_outgrown() {
	stop_cs 3
	put_large_file
	appears 'host h3'
	advises 'Delete files'
	pstorage fs rm /large
	clears
	start_cs 3
	is_healthy
}

case_waiting-for-space() {
	stop_cs 3
	put_large_file
	start_cs 3
	appears 'PATH` on h3'
	# The repair has left space for guests.
	await status_is '.report.joining == 0 and .report.cs[3].free > 0'
	follow 'disk add' "PATH=$PWD/added"
	clears
	is_healthy
}
