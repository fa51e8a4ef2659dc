# Three hosts: `admin` runs the servers, and `vmhost` and `guest` have client-only keys. `admin` and `vmhost` have agents.
on() {
	host=$1
	shift
	PSTORAGE_CONFIG=$PWD/$host PSTORAGE_NODE=$host "$@"
}
admin() { on admin "$P" "$@"; }
await() { until "$@"; do sleep 0.1; done; }
refused() {
	if "$@" >out 2>&1 </dev/null; then exit 1; fi
	grep -i 'client-only key\|permission denied' out
}
io() {
	image="nbd+unix:///$2?socket=$1.sock"
	shift 2
	qemu-io -f raw -d unmap "$image" "$@"
}
configuration() {
	admin volume list --json | sed 's/"used[a-z_]*":[0-9]*//g'
	admin volume snapshots vm --json | grep -o '"name":"[^"]*"\|"schedules":[^]]*]'
	admin iscsi list --json
	admin get-attr -p / | grep -v used-
	for directory in .volumes .iscsi .snapshots .snapshot-servers; do admin fs ls /$directory; done
}

secret=chap-secret-1234
for host in admin vmhost guest; do
	mkdir -p $host/clusters/host $host.mnt
	echo 127.0.0.1:2510 >$host/clusters/host/bs.list
done
echo password | admin make-mds -I -P -a 127.0.0.1 -r mds
admin mdsd -r mds >mds.log 2>&1 &
await grep -q 'leading in term' mds.log
admin make-cs -a 127.0.0.1 -r cs --journal 72 --segment 8 --ring 1 --cache 1
admin csd -r cs >cs.log 2>&1 &
for host in vmhost guest; do echo password | on $host "$P" auth-node -P --client-only --host $host; done
admin set-config mds.failover.budget=120s
on vmhost "$P" agent --simulated -a 127.0.0.2 >agent.log 2>&1 &
admin agent --simulated -a 127.0.0.1 >admin-agent.log 2>&1 &
for log in agent.log admin-agent.log; do await grep -q 'has joined' $log; done
await admin status >/dev/null

for volume in vm plain lun; do admin volume create $volume --size 32M; done
for target in open chap; do admin iscsi create -n $target; done
admin iscsi lun-add -t open -l 0 --volume lun
admin iscsi lun-add -t chap -l 0 -s 8M
echo $secret | admin iscsi account-add -t chap -u host1

# Volumes, snapshots and clones can be used.
for host in vmhost guest; do
	on $host "$P" nbd --socket $host.sock >$host-nbd.log 2>&1 &
	await grep -q Serving $host-nbd.log
done
io guest vm -c 'write -P 1 0 2M' -c flush
admin volume snapshot --engine csnap vm@one
admin volume create native --size 8M
io guest native -c 'write -P 1 0 2M' -c flush
admin volume snapshot native@one
admin volume clone native@one native-clone
io vmhost native -c 'write -P 2 0 2M' -c flush
io guest native-clone -c 'write -P 3 0 4k' -c 'read -P 1 4k 1M'
io guest native@one -r -c 'read -P 1 0 2M'
on guest "$P" volume snapshots native
admin volume clone vm@one clone
io vmhost vm -c 'write -P 2 0 2M' -c 'discard 0 1M' -c flush
io guest clone -c 'write -P 3 0 4k' -c 'read -P 1 4k 1M'
io guest vm@one -r -c 'read -P 1 0 2M'
on guest "$P" volume export -q vm@one one.img
on guest "$P" volume send vm@one >stream
on guest "$P" volume info vm
on guest "$P" csnap status

# Only a server key gets the chunk server's read map and files.
has_read_map() {
	PSTORAGE_CONFIG=$PWD/$1 PSTORAGE_NODE=$1 "$P" nbd --socket $1-map.sock >$1-map.log 2>&1 &
	await grep -q Serving $1-map.log
	qemu-img bench -f raw -c 300 -d 4 -s 4k "nbd+unix:///native:ro?socket=$1-map.sock" >&2
	grep -c pstorage-read-map /proc/$!/maps || true
	# The volume is listed as attached until the gateway has closed it.
	kill $!
	wait $! || true
}
test "$(has_read_map admin) $(has_read_map guest)" = "1 0"

admin fs mkdir -p /projects/teams/web
admin fs mkdir /projects/other
admin set-attr -p /projects/teams/web quota-bytes=1M

before=$(configuration)
for host in vmhost guest; do
	while read -r command; do refused on $host "$P" $command; done <<-END
		volume create new --size 1M
		volume resize plain --size 64M
		volume set plain --iops 10
		volume set plain --replicas 2:1
		volume rename plain other
		volume delete plain
		volume import plain one.img
		volume snapshot vm@two
		volume snapshot plain@one
		volume schedule vm --every 1h --keep 1
		volume clone vm@one other
		volume flatten clone
		volume rollback vm@one
		volume convert vm
		volume delete native@one
		volume clone native@one other
		volume flatten native-clone
		volume rollback native@one
		csnap priority native one 5
		csnap priority vm one 5
		csnap resize vm --size 1G
		csnap rmsnapstore vm
		iscsi create -n other
		iscsi delete -t open
		iscsi lun-delete -t open -l 0
		iscsi acl-add -t open -i iqn.2020-01.org.example:a
		iscsi account-delete -t chap -u host1
		iscsi portal-add -t chap --node vmhost -a 127.0.0.2
		set-config mds.failover.budget=6s
		set-attr -p / replicas=2:1
		set-attr -p /.volumes replicas=2:1
		node fence vmhost
		fs rm /.volumes/plain
		fs mv /.iscsi /moved
		fs put one.img /.volumes/new
		fs mv /projects/teams/web /projects/teams/old
		fs mv /projects /old
		fs mv -T /projects/other /projects/teams/web
		fs rm -r /projects/teams/web
	END
done

# The same with file operations. A mount with write-back would make them in its own memory if it had the directory's lease.
on vmhost "$P" mount vmhost.mnt
on guest "$P" mount -o metadata=writeback guest.mnt
for mount in vmhost.mnt guest.mnt; do
	mkdir $mount/$mount
	echo text >$mount/$mount/file
	for directory in projects projects/teams projects/teams/web; do
		mkdir $mount/$directory/$mount
		mv $mount/$directory/$mount $mount/$directory/renamed
		rmdir $mount/$directory/renamed
	done
	chmod "$(stat -c %a $mount)" $mount
	store=$(echo $mount/.snapshots/*)
	while read -r command; do refused $command; done <<-END
		rm $mount/.volumes/plain
		rm $store
		touch $mount/.volumes/new
		mv $mount/.volumes $mount/moved
		mv $mount/$mount/file $mount/.iscsi/chap
		ln $mount/.volumes/plain $mount/link
		truncate -s 0 $mount/.volumes/plain
		dd if=/dev/zero of=$mount/.volumes/plain bs=4k count=1 seek=100000 conv=notrunc,fsync
		chmod 777 $mount/.volumes
		chmod 1770 $mount
		chown 1 $mount
		setfacl -m u:1:rwx $mount
		setfattr -n user.note -v 1 $mount
		mv $mount/projects/teams $mount/projects/old
		mv $mount/projects/teams/web $mount/projects/teams/old
		rmdir $mount/projects/teams/web
		setfattr -x trusted.pstorage.target $mount/.iscsi/open
		setfattr -x trusted.pstorage.snapshots $mount/.volumes/vm
		setfattr -n trusted.pstorage.status -v 1 $store
	END
	getfattr -n trusted.pstorage.target --only-values $mount/.iscsi/chap >out
	grep host1 out
	if grep $secret out; then exit 1; fi
	umount $mount
done
test "$(configuration)" = "$before"

# A gateway gets the CHAP secrets once an administrator has given its host a portal.
on vmhost "$P" iscsi serve -t open --portal 127.0.0.1:3261 >open.log 2>&1 &
await grep -q Serving open.log
iscsi-inq iscsi://127.0.0.1:3261/iqn.2014-06.com.pstorage:open/0
refused on vmhost "$P" iscsi serve -t chap --portal 127.0.0.2
admin iscsi portal-add -t chap --node vmhost -a 127.0.0.2
admin iscsi start -t chap
iscsi-inq iscsi://host1%$secret@127.0.0.2/iqn.2014-06.com.pstorage:chap/0

# No client could connect to a snapshot server on `vmhost`, so it must never become the active one.
if grep 'snapshot server' agent.log; then exit 1; fi
