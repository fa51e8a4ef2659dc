# A volume with the encoding 2+1 on three hosts.
create_cluster 1 3 2:1
pstorage volume import vm data --format raw --encoding 2+1
pstorage encode --volume vm --now --wait

case_stripes-unreadable() {
	stop_cs 2 3
	appears
	advises 'Parts of volume vm cannot be read'
	follow 'csd start'
	clears
	start_cs 2 3
	is_healthy
}

case_stripes-degraded() {
	pstorage set-config mds.wd.offline_tout=5000
	stop_cs 3
	appears
	advises 'redundancy of volume vm'
	follow 'csd start'
	clears
	is_healthy
}

case_base-less-redundant() {
	pstorage volume snapshot vm@base
	pstorage volume clone vm@base clone --replicas 3:2
	pstorage volume set clone --encoding none
	appears
	advises 'flatten the clones'
	pstorage volume flatten clone
	clears
	pstorage volume delete clone
}

case_encoding-failed() {
	# The warning ends with the work that has failed, although no conversion succeeds.
	pstorage fs mkdir /wide
	add_cs 4
	await status_is 'any(.report.cs[]; .host == "h4" and .alive)'
	pstorage set-attr -p /wide encoding=3+1 encode-after=1s
	pstorage rm-cs --wait "$(jq .id cs4/cs.json)"
	pstorage fs put -q data /wide/file
	pstorage encode /wide --now || :
	appears /wide/file
	mkdir mnt
	pstorage mount mnt
	truncate -s 0 mnt/wide/file
	clears
	umount mnt

	pstorage fs put -q data /wide/other
	pstorage encode /wide --now || :
	appears /wide/other
	advises 'the cluster tries again by itself'
	add_cs 5
	clears
	pstorage fs rm -r /wide
	pstorage rm-cs --wait "$(jq .id cs5/cs.json)"
}

case_no-shard-placement() {
	pstorage set-config mds.wd.offline_tout=5000
	stop_cs 3
	pstorage rm-cs --force "$(jq .id cs3/cs.json)"
	appears
	host=h6 follow 'disk add' "PATH=$PWD/new"
	clears
	is_healthy
}
