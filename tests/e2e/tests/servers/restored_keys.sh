# A restore brings no token back, and a key that it has lost gets no other key's scope.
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
	grep "$pattern" out
}
start() {
	PSTORAGE_KEY=$PWD/admin.key "$P" mdsd -r $1 >$1.log 2>&1 &
	server=$!
	await grep -q 'leading in term' $1.log
}

mkdir -p config/clusters/host
echo 127.0.0.1:2510 >config/clusters/host/bs.list
echo password | as admin make-mds -I -P -a 127.0.0.1 -r lost
start lost
as admin volume create a --size 1M
as admin volume create b --size 1M
as admin key create early --volumes a
as admin token create
as admin metadata backup backup
as admin key create spare --volumes a
as admin key revoke spare
as admin key create late --volumes a --output old.key
as admin key create watcher --allow monitor
kill -9 $server
wait $server || true
as admin service mdsd unregister lost

as admin metadata restore backup -r restored | grep 'tokens have ended'
start restored
as admin token list --json | jq -e '.tokens == []'
await as early volume info a
as admin key create late --volumes '*'
as late volume info b
fails revoked as old volume info b
fails 'there is no key.*--force' as admin key revoke watcher
as admin key revoke --force watcher
fails revoked as watcher status
