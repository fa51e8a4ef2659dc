# Lost data and lost metadata. The second chunk server is the only one of tier 1, so that a case chooses what is lost.
create_cluster 1 1 1:1
pstorage set-config cs.trash.hours=0
doomed=1

add_doomed_server() {
	doomed=$((doomed + 1))
	add_cs $doomed cs$doomed -t 1
	await status_is "any(.report.cs[]; .host == \"h$doomed\" and .alive)"
}

restore() {
	stop_mds 1
	rm -r mds1
	pstorage metadata restore backup -r mds1
	rm backup
	start_mds 1
}

case_lost() {
	yes CONTENT-TO-CORRUPT | head -c 1M >marked
	pstorage fs put -q marked /marked
	stop_cs 1
	for file in $(grep -rl CONTENT-TO-CORRUPT cs1 | grep -v journal); do
		offset=$(grep -abo -m 1 CONTENT-TO-CORRUPT "$file" | head -n 1 | cut -d: -f1)
		printf X | dd of="$file" bs=1 seek="$offset" conv=notrunc
	done
	start_cs 1
	await status_is '.report.cs[0].alive'
	pstorage scrub --wait || :
	appears
	follow 'event list' | grep -i corrupt
	advises 'restore those files from a backup'
	pstorage fs put -q marked /marked
	clears
}

# Loses the server of tier 1 as the advice says.
give_up_doomed_server() {
	stop_cs $doomed
	# A new leader withholds this advice.
	await status_is 'any(.warnings[]; .message | contains("cs remove --force"))'
	code=offline-chunks appears
	follow 'cs remove --force'
}

case_lost-chunks() {
	add_doomed_server
	pstorage volume import vm data --format raw --tier 1
	give_up_doomed_server
	appears /.volumes/vm
	follow 'metadata lost' | grep /.volumes/vm
	follow 'accept-loss --all --zeros'
	clears
	is_healthy
}

case_data-damaged() {
	add_doomed_server
	pstorage volume import logs data --format raw --tier 1
	give_up_doomed_server
	code=lost-chunks appears
	follow 'accept-loss --all --zeros'
	appears /.volumes/logs
	follow 'metadata report' | grep /.volumes/logs
	while status_is 'any(.warnings[]; .code == "data-damaged")'; do
		appears
		follow 'volume clear-damage'
	done
	clears
}

case_snapshot-damaged() {
	add_doomed_server
	pstorage volume import db data --format raw --tier 1
	pstorage volume snapshot db@monday
	give_up_doomed_server
	code=lost-chunks appears
	follow 'accept-loss --all --zeros'
	appears
	follow 'volume snapshots' | grep monday
	follow 'volume clear-damage'
	advises 'delete the snapshots'
	pstorage volume delete db@monday
	clears
	is_healthy
}

case_restoring() {
	pstorage metadata backup backup
	stop_cs 1
	restore
	appears 'waiting for chunk servers'
	follow 'csd restart'
	clears
}

case_quarantined() {
	pstorage volume import template data --format raw
	pstorage volume snapshot template@base
	pstorage volume clone template@base clone
	pstorage metadata backup backup
	pstorage volume delete template --with-snapshots
	await eval 'pstorage volume retained --json | jq -e ".retained | length == 1"'
	restore
	appears /.volumes/template
	follow 'metadata lost' | grep /.volumes/template
	advises 'delete the files'
	pstorage volume delete template --with-snapshots
	clears
	pstorage volume export -q clone - | cmp - data
}

case_metadata-behind() {
	stop_mds 1
	cp -a mds1 copy
	start_mds 1
	pstorage fs put -q data /later
	stop_mds 1
	rm -r mds1
	mv copy mds1
	start_mds 1
	appears
	follow 'mdsd stop'
	follow 'metadata recover' "DIR=$PWD/mds1"
	follow 'mdsd start'
	clears
}
