# Continues `create.sh`. It runs the commands for data and services, and fetches the routes and the metrics. A key that
# appears only in some state needs `await`, so that it is observed in every run.

## host 1
# A device takes the place of a directory, so that a disk's device does not depend on the machine.
pick '.devices |= map(select(.path == env.SPARE))' 'disk devices'
route POST disks/1027/check "{\"path\": \"$SPARE\"}"
route POST disks/1027/replace "$(jq -c '{path: env.SPARE, disk}' last.json)"

# Volumes
show 'volume resize' clone --size +1M
show 'volume rename' clone copy
show 'volume snapshot' vm@second copy@second
show 'volume snapshot' secret@empty
show 'volume export' vm@first exported
pstorage volume send -q vm@first >stream
show 'volume receive' received <stream
show 'volume rollback' vm@second --yes
show 'volume rekey' secret --encryption-key other
show 'volume migrate' secret --to host3
show 'volume migrate' secret --abort
show 'volume detach' secret
show 'volume clear-damage' vm
show 'volume recover' --all
show 'volume clone' received@first orphan
show 'volume delete' received --with-snapshots
show 'volume deleted'
show 'volume undelete' received
show 'volume delete' received --with-snapshots
show 'volume purge' received
await '.retained[0].used' 'volume retained'
show 'volume clone' vm@first flat
show 'volume flatten' flat
show 'volume delete' flat
retry prints '[.cs[].id] == [1025, 1026, 1028]' pstorage stat --json
show 'volume import' cold image --format raw
show 'volume set' cold --failure-domain disk --encoding 2+1 --yes
show encode --volume cold --now --wait
show 'fs info' /.volumes/cold
show 'volume snapshots' vm
show 'volume snapshots' copy

# csnap
show 'volume import' old image --format raw
show 'volume snapshot' --engine csnap old@first
show 'csnap create' old second
show 'csnap priority' old second 3
show 'csnap resize' old --size 1G
show 'csnap list' old
show 'csnap status' old
show 'csnap check' old
show 'csnap delete' old second
show 'volume snapshots' old
show 'volume create' origin --size 1M
show 'volume create' exceptions --size 64M
show 'csnap mksnapstore' --origin origin --store exceptions
show 'csnap rmsnapstore' origin --yes
truncate -s 1M origin.img
truncate -s 64M store.img
show 'csnap mksnapstore' --origin ./origin.img --store ./store.img
pstorage csnap server ./store.img >csnap-server.log 2>&1 &
server=$!
serve 'csnap nbd' --origin ./origin.img --store ./store.img --socket /run/csnap.sock
stop_server
kill $server

# Files
pstorage mount -o remount,noexec /mnt/east
show 'fs clone' /tree@first /cloned
show 'fs schedule' /cloned --every 365d --keep 2y
show 'fs snapshot' /cloned@first
show 'fs snapshots' /cloned
echo more >/mnt/east/cloned/more
show 'fs rollback' /cloned@first --yes
show 'fs put' image /file
show 'fs snapshot' /file@first
show 'fs clone' /file@first /file-clone
show 'fs snapshots' /file
show 'fs snapshot' --delete /cloned@first
show 'fs get' /file downloaded
show 'fs cp' /file /copied
show 'fs mv' /copied /moved
show 'fs ls' /tree
show 'fs du' -a /tree
show 'fs info' /file
for command in 'attr get' get-attr; do
	show "$command" -p /tree
	show "$command" -p /tree --user 0
	show "$command" -p /.volumes/cold
done
touch /mnt/east/.pstorage-put-file
partial='{"version":1,"of":{"source":"host:/file","size":2,"mtime":0,"ctime":0,"dev":0,"ino":0},"upto":1}'
setfattr -n user.pstorage.partial -v "$partial" /mnt/east/.pstorage-put-file
show 'fs partial-uploads' /
exec 8</mnt/east/file
flock 8
show 'fs locks'
exec 8<&-
show 'metadata clear-damage' /file

## host 1
# Backups
show 'backup create' /tree
show 'backup create' vm
show 'backup create' vm
backup=$(jq -r .backup.id last.json)
show 'backup list'
show 'backup restore' vm --as restored
show 'backup restore' vm --to-file restored.img
show 'backup restore' /tree --as /restored
show 'backup restore' --metadata --to-file restored.metadata
serve 'backup serve' vm --socket /run/backup.sock
show 'backup unlock'
show 'backup unlock' --all --yes
stop_server
show 'backup prune' --keep 1 --dry-run
show 'backup prune' --keep 1 --yes
show 'backup delete' "$backup" --yes
show 'backup target list'
show 'backup schedule show' yearly
show 'backup schedule list'

# Mirrors
show 'mirror resume' db
show 'mirror set' db --every 2d
show 'mirror peer set' west --volumes 'db*'
show 'mirror peer list'
await '.mirrors[0].running | not' 'mirror status'

# Proxmox VE
export PSTORAGE_PVE_DIR=$PWD/pve
mkdir pve
show 'proxmox create' --storage fast vm-100-disk-0 --size 1M
show 'proxmox resize' --storage fast vm-100-disk-0 --size 2M
show 'proxmox snapshot' --storage fast vm-100-disk-0 first
show 'proxmox rollback' --storage fast vm-100-disk-0 first
show 'proxmox clone' --storage fast vm-100-disk-0 vm-101-disk-0 --snapshot first
show 'proxmox rename' --storage fast vm-101-disk-0 vm-102-disk-0
pstorage proxmox export --storage fast vm-100-disk-0 >proxmox.stream
show 'proxmox import' --storage fast vm-103-disk-0 <proxmox.stream
show 'proxmox info' --storage fast vm-100-disk-0 --usage
show 'proxmox list' --storage fast
show 'proxmox status' --storage fast
show 'proxmox activate' --storage fast vm-103-disk-0 --driver loop
show 'proxmox deactivate' --storage fast vm-103-disk-0
show 'proxmox delete' --storage fast vm-102-disk-0

# Kubernetes
show 'csi print-volumes' --claims
serve 'csi controller' --socket /run/controller.sock --metrics 127.0.0.1:2591
# The frame has an empty message.
printf '\0\0\0\0\0' | curl -sS --http2-prior-knowledge --unix-socket /run/controller.sock -o /dev/null \
	-H 'Content-Type: application/grpc' --data-binary @- http://localhost/csi.v1.Controller/ListVolumes
metrics csi 127.0.0.1:2591 csi_calls_total
stop_server
serve 'csi node' --socket /run/node.sock --driver loop
stop_server

# Gateways
for names in 'map showmapped unmap' 'volume_map volume_mapped volume_unmap'; do
	read -r map mapped unmap <<<"$names"
	show "${map/_/ }" restored --driver loop
	show "${mapped/_/ }"
	show "${unmap/_/ }" restored
done
serve vhost-user restored --socket /run/vhost-user.sock
stop_server
serve nbd --socket /run/nbd.sock --listen 127.0.0.1:10900 --metrics 127.0.0.1:2592
while echo 'write 0 4k'; do sleep 0.5; done | qemu-io -f raw 'nbd+unix:///secret?socket=/run/nbd.sock' >/dev/null 2>&1 &
show 'iscsi lun-grow' -t store -l 0 -s 2M
show 'iscsi create' -n other
show 'iscsi lun-add' -t other -l 0 --volume restored
serve 'iscsi serve' -t other --portal 127.0.0.1:3261 --metrics 127.0.0.1:2593
iscsi-perf -m 1 -b 1 iscsi://127.0.0.1:3261/iqn.2014-06.com.pstorage:other/0 >/dev/null 2>&1 &
initiator=$!
await '.targets[0].ports[0].sessions[0]' 'iscsi list' -t other
metrics iscsi 127.0.0.1:2593 gateway_lun_paths
kill $initiator
stop_server
show 'iscsi lun-delete' -t other -l 0
show 'iscsi delete' -t other
show 'iscsi start' -t store
show 'iscsi list'

## host 1
# Coordination
serve 'group join' web --elect
show 'group list'
show 'group members' web
show 'group resolve' host1:web
member=$SERVER
serve 'group watch' web
kill $member
wait $member || true
retry grep -q '"left"' group-watch.json
stop_server
keep 'group join' group-join.json
keep 'group watch' group-watch.json
serve 'lock run' job -- sleep 600
show 'lock list'
show 'lock dump' default
show 'lock dump' scst-first
show 'lock purge' default --yes
show 'node list'

# HA
show 'ha add' clock -- sleep 600
show 'ha restart' clock
show 'ha cleanup' clock
show 'ha move' clock host1
show 'ha explain' clock
show 'ha what-if'
show 'ha simulate' --node-fail host1 --settle
show 'ha simulate' --stop clock --all-actions
show 'ha history'
show 'ha node' online host1
pstorage ha export >cib.xml
show 'ha verify' --cib cib.xml
echo '<cib><configuration><nonsense/></configuration></cib>' >invalid.xml
exits 78 'ha verify' --cib invalid.xml
show 'ha import' cib.xml --replace
show 'ha stop' clock
show 'ha start' clock
show 'ha add' broken --no-wait -- false
await '.failures[0] and .warnings[0]' 'ha status'
show 'ha remove' broken

# Shares
await '[.shares[].node] | all' 'share list'
show 'share user list' smb
echo next-password | show 'share user password' smb editor -P
show 'share user set' smb editor --groups 100,200
show 'share user remove' smb editor
show 'share set' smb --allow 192.168.0.0/24

# Access
show 'web user set' olga --role viewer
echo next-password | show 'web user password' olga
show 'web user list'
show 'web token list'
show 'web token revoke' viewer
show 'web expose' --listen 192.168.0.1:8443
show 'web expose' --off
show 'key list'
show 'key revoke' guest
show 'key create' printed --volumes 'vm*' --output -
show 'token create' --role client --uses 1
show 'token revoke' "$(jq -r .id last.json)"
show 'token list'
perl -MIO::Socket::INET -e '$server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:9", Listen => 9) or die;
	while ($client = $server->accept) { print $client "HTTP/1.1 204 No Content\r\n\r\n"; shutdown $client, 1; 1 while <$client> }' &>/dev/null &
await .name 'notify test' chat
await .sender 'notify list'

## host 1
# The whole cluster
show 'config list'
show 'config get' mds.alloc.guest_reserve
show space
show 'event list'
show 'host memory'
show 'service list'
show service host status
show service csd status
show service mounts status
show 'upgrade status'
show 'upgrade finalize' --yes
show 'metadata report'
show 'metadata lost'
show 'metadata continue' --dry-run
show 'metadata accept-loss' --all --yes
show 'metadata backup' "$OUT/running.metadata"
show 'metadata verify' "$OUT/running.metadata"
show 'cs advise' --cs /srv/x --ssd /srv/nas
show advise-configuration --cs /srv/x --ssd /srv/nas
show discover
show scrub --now --wait
show jobs --all
show 'disk unlock'
await '.load.writes and .writer' 'volume info' secret
for volume in copy k8s-claim cold; do
	show 'volume info' $volume
done
show 'volume list'
await '.failures.single_points[0] and .erasure_coding.schemes and (.disks | all(.checked_seconds_ago))' status
show 'disk list'
show 'volume snapshot' secret@written
show 'volume diff' secret@empty secret@written
exits 3 'host ok-to-stop' host1
exits 1 'volume info' missing
exits 2 'volume info'

# The dashboard
route GET session
await_route '.volumes | any(.load) and any(.used)' volume-summaries
await_route '.points[0]' 'history?range=1m'
await_route '.points[0]' 'volumes/secret/history?range=1m'
for path in status disks jobs hosts hosts/host1/ok-to-stop volumes volumes/secret volumes/vm/snapshots volumes/copy/placement \
	iscsi/targets ha ha/resources/clock/placement 'events?volume=vm'; do
	route GET "$path"
done
route POST ha/resources/clock/move '{"node": "host1"}'
route POST session '{"user": "olga", "password": "next-password"}'
mv token admin-token
jq -r .token last.json >token
route GET session
route DELETE session
mv admin-token token
metrics web 127.0.0.1:2520 volume_latency_seconds notification_failures mirror_lag retained_bytes stripes single_point disk_info
metrics gateway 127.0.0.1:2592 gateway_requests_total
metrics mount 127.0.0.1:2590
metrics mdsd 127.0.0.1:2521
show 'volume attach' secret --to host3 --force
show 'volume info' secret
rm -r /srv/nas/data/*
await '.unrestorable[0]' 'backup verify'

# What is no longer needed
show 'volume convert' old
show 'iscsi stop' -t store
show 'iscsi portal-delete' -t store --node host1
show 'iscsi acl-delete' -t store -i iqn.2026-01.org.example:a
show 'iscsi account-delete' -t store --mutual
show 'share remove' smb
show 'share remove' nfs
show 'ha remove' clock
show 'notify remove' chat
show 'web user remove' olga
mv /srv/nas /srv/unmounted
show 'backup schedule resume' yearly
pstorage backup schedule run yearly &>/dev/null &
await '.failed[0]' 'backup schedule show' yearly
show 'backup schedule remove' yearly
show 'backup target remove' nas --yes

## host 2
show 'mirror test' db
await '.mirrors[0].last_complete' 'mirror status'
show 'volume info' db
show 'mirror promote' db --force

## host 1
show 'mirror failback' db --yes

## host 2
show 'mirror switch' db

## host 1
show 'mirror remove' db --yes
show 'mirror peer remove' north

## host 2
# This comes last because the host has no libvirt daemon, so the guest can neither start nor stop.
echo "<domain type='kvm'><name>guest</name><devices/></domain>" >guest.xml
show 'ha add-vm' guest.xml --no-wait
