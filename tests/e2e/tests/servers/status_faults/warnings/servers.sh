# Three hosts, each with a metadata server and a chunk server.
create_cluster 3 3 3:2
pstorage volume import vm data --format raw
pstorage volume create empty --size 1M

case_cs-unreachable() {
	stop_cs 3
	appears 'redundancy of volume vm.'
	is_only_cause
	pstorage disk list | grep 'Not responding: 1027'
	follow 'csd start'
	clears
	is_healthy
}

case_mds-unreachable() {
	stop_mds 3
	appears
	is_only_cause
	follow 'mdsd start'
	clears
	is_healthy
}

case_host-down() {
	stop_cs 3
	stop_mds 3
	appears 'host h3 is down. That reduces the redundancy of volume vm.'
	is_only_cause
	pstorage host list | grep 'h3 *down'
	follow 'mdsd start'
	follow 'csd start'
	clears
	is_healthy
}

case_maintenance() {
	pstorage maintenance h3
	stop_cs 3
	appears
	is_only_cause
	start_cs 3
	follow 'maintenance end'
	clears
	is_healthy
}

case_paused() {
	pstorage jobs pause
	appears 'background jobs'
	follow 'jobs resume'
	if status_is 'any(.warnings[]; .code == "paused")'; then
		appears
		follow 'jobs resume'
	fi
	clears
}

case_writes-blocked() {
	stop_cs 2 3
	appears 'volume set vm'
	advice=$(jq -r '.warnings[] | select(.code == "writes-blocked") | .message' status.json)
	advises 'are lost if it fails'
	follow 'volume set'
	await status_is 'all(.warnings[]; .code != "writes-blocked" or .volumes == [])'
	start_cs 2 3
	clears
	pstorage volume set vm --replicas 3:2
	is_healthy
}

case_offline-chunks() {
	stop_cs 1 2 3
	# The effect on volumes comes from a scan, which may have run while the last server was up.
	await status_is 'any(.warnings[]; .message | contains("Parts of volume vm cannot be read"))'
	appears /.volumes/vm
	advises 'Parts of volume vm cannot be read'
	follow 'csd start'
	clears
	start_cs 1 2 3
	is_healthy
}

case_cleanup() {
	start_gateway
	io vm 'write 0 4k'
	stop_cs 3
	kill -KILL $gateway
	appears 'has yet to fence it'
	follow 'csd start'
	clears
	is_healthy
}

case_no-quorum() {
	stop_mds 2 3
	appears
	is_only_cause
	host=h2 follow 'mdsd start'
	clears
	start_mds 3
	is_healthy
}

case_no-leader() {
	block tcp dport 2510 drop
	appears
	advises 'check the network between the metadata servers'
	unblock
	clears
	is_healthy
}

case_recovery-suspended() {
	pstorage set-config mds.wd.max_offline_cs_hosts=1 mds.wd.offline_tout=5000
	stop_cs 2 3
	appears
	follow 'config set'
	clears
	start_cs 2 3
	pstorage set-config mds.wd.offline_tout=300000
	is_healthy
}

case_lost-quorum() {
	stop_mds 2 3
	appears
	advice=$(jq -r '.warnings[] | select(.code == "lost-quorum") | .message' status.json)
	follow 'service list' | grep "$PWD/mds1"
	follow 'mdsd stop'
	follow 'metadata recover' "DIR=$PWD/mds1"
	follow 'mdsd start'
	clears
	is_healthy
}
