# Three metadata servers and two chunk servers. `admin` has a server key, and each other name is a scoped key.
export PSTORAGE_CONFIG=$PWD/config
as() {
	key=$1
	shift
	PSTORAGE_KEY=$PWD/$key.key "$P" "$@"
}
await() { until "$@"; do sleep 0.1; done; }
fails() {
	pattern=$1
	shift
	if "$@" >out 2>&1 </dev/null; then exit 1; fi
	grep -i "$pattern" out
}
io() {
	image="nbd+unix:///$2?socket=$1.sock"
	shift 2
	qemu-io -f raw -d unmap "$image" "$@"
}
serve() {
	PSTORAGE_KEY=$PWD/$1.key "$P" nbd --socket $1.sock >$1.log 2>&1 &
	echo $! >$1.pid
	await grep -q Serving $1.log
}
start() {
	PSTORAGE_KEY=$PWD/admin.key "$P" $1 -r $2 >$2.log 2>&1 &
	echo $! >$2.pid
}

mkdir -p config/clusters/host
printf '127.0.0.%s:2510\n' 1 2 3 >config/clusters/host/bs.list
echo password | as admin make-mds -I -P -a 127.0.0.1 -r mds1 --replicas 2:1
start mdsd mds1
await grep -q 'leading in term' mds1.log
for n in 2 3; do
	as admin make-mds -a 127.0.0.$n -r mds$n
	start mdsd mds$n
done
as admin set-attr -p / failure-domain=disk || true
for n in 1 2; do
	as admin make-cs -a 127.0.0.$n -r cs$n --journal 72 --segment 8 --ring 1 --cache 1
	start csd cs$n
done
as admin set-config mds.failover.budget=120s
await as admin status >/dev/null

as admin key create tenant --volumes 'a-*' --allow manage,snapshot
as admin key create writer --volumes a-one,a-clone
as admin key create reader --volumes 'a-*' --allow read
as admin key create watcher --allow monitor
fails 'exists already' as admin key create tenant --volumes x
fails 'key with that name' as admin key create tenant --volumes x -o other.key
fails 'need at least one pattern' as admin key create empty
fails 'invalid pattern' as admin key create bad --volumes 'a/*'
as admin key list | grep 'tenant .*scoped .*a-\* .*read,write,snapshot,manage'
as admin key list | grep ' storage '
for key in admin tenant writer reader; do serve $key; done

# A template outside the scope, with a later snapshot that its clone must not reveal.
as admin volume create b-template --size 8M
io admin b-template -c 'write -P 7 0 2M' -c flush
as admin volume snapshot b-template@gold
as admin volume clone b-template@gold a-clone
io admin b-template -c 'write -P 8 0 2M' -c flush
as admin volume create a-csnap --size 8M

# The whole life of a volume.
as tenant volume create a-one --size 130M
as tenant volume resize a-one --size 200M
as tenant volume set a-one --iops 100000
io writer a-one -c 'write -P 1 0 2M' -c 'write -P 1 190M 1M' -c 'discard 1M 1M' -c flush
as tenant volume snapshot a-one@first
io tenant a-one -c 'write -P 2 0 1M' -c flush
as tenant volume snapshot a-one@second
io reader a-one@first -r -c 'read -P 1 0 1M'
io reader a-one:ro -r -c 'read -P 2 0 1M'
# A scoped key gets neither the chunk server's read map nor its files.
qemu-img bench -f raw -c 300 -d 4 -s 4k "nbd+unix:///a-one:ro?socket=reader.sock"
grep -q pstorage-rings "/proc/$(cat reader.pid)/maps"
if grep pstorage-read-map "/proc/$(cat reader.pid)/maps"; then exit 1; fi
as reader volume diff a-one@first a-one@second
as reader volume snapshots a-one | grep first
as reader volume export -q a-one@first one.img
as reader volume send a-one@first >stream
as tenant volume receive a-received <stream
as tenant volume import -q a-imported one.img
as tenant volume import -q a-imported one.img
as tenant volume clone a-one@first a-copy
as tenant volume flatten a-copy
as tenant volume rename a-copy a-renamed
io reader a-renamed:ro -r -c 'read -P 1 190M 1M'
as tenant volume rollback --yes a-one@first
as tenant volume schedule a-one --every 1h --keep 1
as tenant volume set a-one --access exclusive
as tenant volume attach a-one --to host1
as tenant volume detach a-one
as tenant volume delete a-one@second
as admin set-config volume.keep_deleted=1d
as tenant volume delete a-renamed
as admin volume create b-deleted --size 1M
as admin volume delete b-deleted
as reader volume deleted >out
grep a-renamed out
if grep b-deleted out; then exit 1; fi
as tenant volume undelete a-renamed
as tenant volume delete a-renamed
fails 'permission denied' as reader volume purge a-renamed
as admin volume create a-spare --size 1M
as admin volume delete a-spare
fails '2 of 2 deleted volumes could not be purged' as reader volume purge --all
grep 'cannot purge volume .a-renamed' out
grep 'cannot purge volume .a-spare' out
as tenant volume purge a-spare
fails 'permission denied' as tenant volume undelete a-renamed --as b-new
as tenant volume purge --all | grep 'Purged 1 '
as admin volume undelete b-deleted
io writer a-clone -c 'write -P 3 0 4k' -c 'read -P 7 4k 1M' -c flush
as writer volume info a-clone
as watcher status
as watcher get-event | grep a-one

as writer volume list >out
grep a-one out
if grep 'a-imported\|b-template' out; then exit 1; fi
nbdinfo --list "nbd+unix://?socket=writer.sock" >out
if grep 'a-imported\|b-template' out; then exit 1; fi
# A gateway closes a volume a moment after its client has exited.
closed_volumes() {
	until as admin volume list --json >volumes.json && ! grep -q '"attached":true' volumes.json; do sleep 0.1; done
	sed 's/"used[a-z_]*":[0-9a-z]*//g' volumes.json
}
before=$(closed_volumes)
while read -r key command; do fails 'permission denied\|does not exist' as $key $command; done <<-END
	tenant volume create b-new --size 1M
	tenant volume delete b-template
	tenant volume info b-template
	tenant volume export b-template@gold stolen.img
	tenant volume clone b-template@gold a-stolen
	tenant volume clone a-one@first b-new
	tenant volume rename a-imported b-new
	tenant volume snapshot b-template@new
	tenant volume snapshot --engine csnap a-csnap@new
	tenant volume attach --force b-template --to host1
	tenant fs ls /
	tenant fs cat /.volumes/b-template
	tenant mount .
	tenant agent --simulated
	tenant iscsi list
	tenant status
	tenant get-event
	tenant stat
	tenant node list
	tenant host list
	tenant key list
	tenant token create
	tenant set-config mds.failover.budget=6s
	writer volume resize a-one --size 1G
	writer volume snapshot a-one@new
	writer volume delete a-clone
	reader volume rollback --yes a-one@first
	watcher volume export a-one stolen.img
	watcher node fence x
END
if io reader a-imported -c 'write 0 4k'; then exit 1; fi
if io tenant b-template -r -c 'read 0 4k'; then exit 1; fi
test "$(closed_volumes)" = "$before"

as tenant volume info a-clone | grep "outside this key's scope"
as watcher host list | grep "$(uname -n)"

# I/O continues across the loss of the leader and a restart of a chunk server.
io writer a-clone -c 'write -P 4 0 1M' -c flush -c 'sleep 1500' -c 'write -P 5 1M 1M' -c flush -c 'read -P 4 0 1M' >guest.log &
guest=$!
await grep -q wrote guest.log
kill -9 $(cat mds1.pid cs1.pid)
wait $(cat cs1.pid) || true
start csd cs1
wait $guest
if grep fail guest.log; then exit 1; fi

as admin key revoke writer
await grep -q revoked writer.log
fails 'key was revoked' as writer volume list
if as admin key list | grep writer; then exit 1; fi
io tenant a-clone -c 'read -P 5 1M 1M' -c 'write 0 4k'
