# Backup schedules, with a directory as the target.
create_cluster 1 1 1:1
mount_disk disk
mkdir disk/nas
echo secret | pstorage backup target add nas disk/nas -P
pstorage volume import v data
pstorage backup scheduler >scheduler.log 2>&1 &

schedule() {
	pstorage backup schedule set s v --every 365d "$@"
	pstorage backup schedule run s
}

case_backup-paused() {
	schedule
	pstorage backup schedule pause s
	appears
	follow 'schedule resume'
	clears
}

case_backup-no-volume() {
	schedule
	pstorage volume rename v renamed
	pstorage backup schedule run s
	appears
	advises 'repeat `pstorage backup schedule set` with the current names'
	pstorage backup schedule set s renamed --every 365d
	clears
	pstorage volume rename renamed v
}

case_backup-schedule() {
	schedule
	mv disk/nas disk/away
	if pstorage backup schedule run s; then fail "the run has succeeded without its target"; fi
	appears disk/nas
	advises 'It tries again by itself'
	mv disk/away disk/nas
	clears
}

case_backup-overdue() {
	pstorage backup schedule set s v --every 5s
	mv disk/nas disk/away
	appears disk/nas
	advises 'It tries again by itself'
	mv disk/away disk/nas
	clears
	is_healthy
}

case_backup-retention() {
	schedule --keep 1
	local undeletable=(disk/nas/snapshots/*)
	chattr +i "${undeletable[@]}"
	pstorage backup schedule run s || :
	appears
	advises 'set the schedule without --keep'
	schedule
	clears
	chattr -i "${undeletable[@]}"
}

case_backup-damaged() {
	schedule
	find disk/nas/data -type f -size +1024k -delete
	pstorage backup schedule pause s
	if pstorage backup verify; then fail "verification has missed the damage"; fi
	# The volume no longer has the lost data, so the schedule cannot repair the older backups.
	head -c 2M /dev/urandom | pstorage volume import v - --yes
	pstorage backup schedule resume s
	appears
	if follow 'backup verify' >verify.log 2>&1; then fail "verification has missed the damage"; fi
	advice=$(cat verify.log)
	advises 'back up its volumes and directories again'
	pstorage backup create v
	if advice=$(pstorage backup prune 2>&1); then fail "pruning has ignored the damaged backups"; fi
	follow 'backup delete'
	pstorage backup prune
	pstorage backup verify
	clears
	is_healthy
}
