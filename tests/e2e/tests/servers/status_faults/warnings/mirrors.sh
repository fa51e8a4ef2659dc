# A mirror to a second cluster on host h9.
create_cluster 1 1 1:1
west() { on h9 pstorage -c west -b "$NETWORK.9" "$@"; }
west make-mds -I -a "$NETWORK.9" -r mds9 --replicas 1:1
west service mdsd start
west make-cs -a "$NETWORK.9" -r cs9 --journal 72 --segment 8 --ring 4 --cache 4
west service csd start
west mirror service --listen "$NETWORK.9" >west.log 2>&1 &
pstorage mirror service --listen "$NETWORK.1" >east.log 2>&1 &
pstorage volume import v data
west mirror peer token east --volumes v --advertise "$NETWORK.9" | pstorage mirror peer add west
pstorage mirror add v --every 2s
pstorage mirror sync v

case_mirror-paused() {
	pstorage mirror pause v
	appears
	follow 'mirror resume'
	clears
}

cut_link() {
	block tcp dport 2513 reject with tcp reset
	appears 'cannot connect'
	advises 'check the link and the firewall'
	unblock
	clears
	is_healthy
}

case_mirror-failing() {
	cut_link
}

case_mirror-overdue() {
	cut_link
}

case_mirror-conflict() {
	west mirror promote v --force
	appears 'both clusters are primary'
	follow 'mirror failback' 'failback=failback v'
	clears
	west mirror switch v
	is_healthy
}
