# Starts the servers in the archive that `archive.sh` has packed, and reads every record with the commands. The filters drop
# what depends on today's date.

## host 1
tar -xzf "$OUT/host.tar.gz" -C / --no-same-owner
pstorage service mdsd start
pstorage service csd start
retry prints '[.cs[] | select(.alive)] | length == 3' pstorage stat --json
pstorage metadata backup "$OUT/opened.metadata"
pick '.volumes | map(del(.health, .health_reason, .load, .attached, .open_by, .used, .used_is_exact))' 'volume list'
pick 'del(.snapshots[] | .used, .frees) | del(.space.used)' 'volume snapshots' vm
pick .schedules 'volume snapshots' clone
show 'fs snapshots' /tree
pick 'del(."available-bytes")' 'attr get' -p /tree
show 'backup target list'
pick 'del(.problems)' 'backup schedule show' yearly
show 'backup list'
show 'mirror peer list'
pick 'del(.mirrors[] | .lag, .problem, .state)' 'mirror status'
pick 'del(.targets[] | .gateways, .ports[].state, .ports[].problem)' 'iscsi list'
pick 'del(.shares[] | .state, .node, .failures, .grace_period)' 'share list'
show 'web user list'
show 'web token list'
show 'web certificate'
show 'key list'
pick .channels 'notify list'
pick '.hosts | map({name, role, addresses, chunk_servers, metadata_servers})' 'host list'
pick '.disks | map({id, host, repository})' 'disk list'

# The data, the backups, and the secrets that no command prints
write_image
for volume in vm vm@first clone db; do
	pstorage volume export -q $volume - | cmp - image
done
pstorage volume export -q secret - | cmp - <(head -c 1M /dev/zero)
pstorage backup restore -q vm --to-file restored.img >/dev/null
cmp restored.img image
pstorage backup restore -q /tree --as /restored >/dev/null
pstorage fs cat /restored/large | cmp - image

# Each pair of commands leaves a record as it was, apart from its times and its list of changes.
{
	pstorage backup schedule resume yearly
	pstorage backup schedule pause yearly
	pstorage mirror resume db
	pstorage mirror pause db
	pstorage mirror peer set west --volumes other
	pstorage mirror peer set west --volumes '*'
	pstorage iscsi acl-add -t store -i iqn.2026-01.org.example:other
	pstorage iscsi acl-delete -t store -i iqn.2026-01.org.example:other
	echo other-password | pstorage share user add smb other --uid 1001 -P
	pstorage share user remove smb other
	pstorage web user set olga --role viewer
	pstorage web user set olga --role operator
	pstorage web token create other
	pstorage web token revoke other
	pstorage notify add other --webhook http://127.0.0.1:9/other
	pstorage notify remove other
} >/dev/null
pstorage metadata backup "$OUT/rewritten.metadata"

pstorage web --require-login >web.log 2>&1 &
cp /etc/pstorage/admin-token token
retry prints '.role == "administrator"' request GET session
retry prints .token request POST session '{"user": "olga", "password": "user-password"}'
