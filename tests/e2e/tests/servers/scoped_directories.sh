# One server of each kind. `admin` has a server key, and each other name is a scoped key.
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
start() {
	PSTORAGE_KEY=$PWD/admin.key "$P" $1 -r $2 >$2.log 2>&1 3>&- 4<&- &
	echo $! >$2.pid
}

mkdir -p config/clusters/host a b c
echo 127.0.0.1:2510 >config/clusters/host/bs.list
echo password | as admin make-mds -I -P -a 127.0.0.1 -r mds --replicas 1:1
start mdsd mds
await grep -q 'leading in term' mds.log
as admin make-cs -a 127.0.0.1 -r cs --journal 72 --segment 8 --ring 1 --cache 1
start csd cs

as admin key create controller --directories '/claims/own-*' --allow manage
as admin key create node --volumes 'own-*' --directories '/claims/own-*'
as admin key create reader --directories /claims/own-1 --allow read
as admin key list | grep 'node  *scoped  *own-\*  */claims/own-\*  *read,write'
for path in / claims /.volumes '/*/a' /a/../b /a//b /a/; do
	fails 'invalid directory pattern' as admin key create bad --directories "$path"
done
fails 'with --directories' as admin key create bad --volumes /claims
fails 'cannot reach directories' as admin web token create bad --volumes /claims

as admin fs mkdir -p /claims/other
as controller fs mkdir /claims/own-1
for path in '' /claims /claims/other; do
	fails 'permission denied' as node mount pstorage://host$path a
done
as node mount pstorage://host/claims/own-1 a -o metadata=writeback
as node mount pstorage://host/claims/own-1 b -o metadata=sync,cache=none
as reader mount pstorage://host/claims/own-1 c

head -c 300000 /dev/urandom >data
mkdir -p a/x/y
cp data a/x/y/file
ln b/x/y/file b/x/link
mv a/x/y/file a/file
ln -s file a/symlink
chown 7:7 b b/file
cmp data b/symlink
cmp data c/x/link
ls -laR a
fails 'permission denied' touch c/new

# Both mounts write one file, which is now under a quota.
as controller set-attr -p /claims/own-1 quota-bytes=8M
append() { for n in $(seq 20); do printf '%999s\n' $1$n >>$1/log; done; }
append a &
append b
wait $!
test "$(sort -u a/log | wc -l)" = 40
await sh -c 'test $(df -k --output=size b | tail -1) = 8192'
fails 'quota exceeded' dd if=/dev/zero of=a/large bs=1M count=9 conv=fsync
rm b/large
fails 'permission denied' as node set-attr -p /claims/own-1 quota-bytes=none

# A lock and an open file without a name or a directory survive a new leader.
exec 3<>a/x/y/open 4<a/file
cat data >&3
flock 4
rm -r a/x
kill -9 "$(cat mds.pid)"
wait "$(cat mds.pid)" || true
start mdsd mds
cat data >&3
sync /dev/fd/3
cat data data | cmp - /dev/fd/3
flock -n -E 7 b/file false || test $? = 7
exec 3>&- 4<&-
flock b/file true

umount a b c
as controller fs rm -r /claims/own-1
test -z "$(as controller fs ls /claims)"
