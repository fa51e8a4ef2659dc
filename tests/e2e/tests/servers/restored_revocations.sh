# Keys that were revoked after the backup stay revoked, and a host that was readmitted keeps its access.
export PSTORAGE_CONFIG=$PWD/config
as() {
	key=$1
	shift
	PSTORAGE_KEY=$PWD/$key.key "$P" "$@"
}
await() { until "$@"; do sleep 0.1; done; }
is_revoked() {
	if as "$1" volume info a >out 2>&1 </dev/null; then exit 1; fi
	grep revoked out
}
start() {
	PSTORAGE_KEY=$PWD/admin.key "$P" $1 -r $2 >$2.log 2>&1 &
	await grep -q ' listen' $2.log
}
has() { as admin $1 --json | jq -e "$2"; }

mkdir -p config/clusters/host
echo 127.0.0.1:2510 >config/clusters/host/bs.list
echo password | as admin make-mds -I -P --replicas 1:1 -a 127.0.0.1 -r lost
start mdsd lost
metadata=$!
as admin make-cs -a 127.0.0.1 -r cs --journal 72 --segment 16 --ring 4 --cache 4
start csd cs
chunks=$!
await has status .healthy
as admin volume create a --size 1M
for name in kept stolen; do as admin key create $name --volumes a; done
echo password | as laptop auth-node -P --client-only --host laptop
as admin metadata backup backup
as admin key revoke stolen
as admin key revoke --force laptop
echo password | as readmitted auth-node -P --client-only --host laptop
# A trim waits until the chunk server has stored its ledger.
as admin volume snapshot a@kept
as admin volume snapshot a@s
as admin volume delete a@s
await has 'volume snapshots a' '.space.reclaiming == 0'
kill -9 $metadata $chunks
wait $metadata $chunks || true
as admin service mdsd unregister lost

as admin metadata restore backup -r restored
start mdsd restored
start csd cs
await has status .metadata.restore.is_finished
is_revoked stolen
is_revoked laptop
as kept volume info a
as readmitted volume info a
has 'key list' '[.keys[].name] | index("stolen") == null'
