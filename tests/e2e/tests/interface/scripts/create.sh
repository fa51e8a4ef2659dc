# Creates the cluster `east` with one record of each kind. Host 2 runs the cluster `west`, which receives a mirror.

## host 2
pstorage init west --disk /srv/a --yes >/dev/null
retry pstorage mirror peer token east --volumes '*' >"$OUT/peer-token"

## host 1
echo 'metrics = 127.0.0.1:2521' >/etc/pstorage/mds.config
show init east --disk /srv/a --yes
for disk in b c; do
	pstorage cs create -r /srv/$disk --journal-size 72 --segment 16 --ring 4 --cache 4 >/dev/null
done
pstorage service csd start >/dev/null
retry prints '[.cs[] | select(.alive)] | length == 3' pstorage stat --json
pstorage config set volume.keep_deleted=1d >/dev/null
mkdir -p /mnt/east /srv/nas
mkdir -m 700 /etc/pstorage/encryption-keys
for key in default other; do
	(umask 077; printf '%064d\n' ${#key} >/etc/pstorage/encryption-keys/$key)
done
pstorage mount -o metrics=127.0.0.1:2590 /mnt/east

# Volumes
write_image
show 'volume import' vm image --format raw --iops 5000 --bandwidth 100M
show 'volume snapshot' vm@first
show 'volume clone' vm@first clone
show 'volume create' secret --size 1M --encrypt --access exclusive
show 'volume attach' secret --to host1
show 'volume schedule' clone --every 365d --keep 2y
show 'volume snapshot-limit' vm --size 1G --when-full drop
show 'volume snapshot-priority' vm@first 5
show 'volume create' k8s-claim --size 1M
claim='{"namespace":"shop","name":"data","persistent_volume":"claim","access_modes":["ReadWriteOnce"],"mount_options":["noatime"],
"is_block":false,"file_system":"ext4","attributes_class":"fast","storage_class":"pstorage","reclaim_policy":"Retain",
"is_released":false,"recorded":1798745468}'
pstorage config set volume.protect=0 >/dev/null
retry setfattr -n trusted.pstorage.claim -v "${claim//$'\n'/}" /mnt/east/.volumes/k8s-claim
pstorage config set volume.protect= >/dev/null

# Directories
mkdir -p tree/inner
cp image tree/large
echo text >tree/inner/small
show 'fs put' -r tree /tree
pstorage attr set -p /tree quota-bytes=1G quota-files=1000 >/dev/null
for owner in '--user 0' '--group 0' --default-user --default-group; do
	pstorage attr set $owner -p /tree quota-bytes=100M quota-files=100 >/dev/null
done
show 'fs snapshot' /tree@first
pstorage fs mkdir /nfs
pstorage fs mkdir /smb

# Backups
echo backup-password | show 'backup target add' nas /srv/nas -P
show 'backup schedule set' yearly vm /tree --exclude 'tmp-*' --every 365d --at 02:30 --keep 3,2y --keep-within 2d --metadata --rate 50M
show 'backup schedule run' yearly
show 'backup schedule pause' yearly
show 'volume set' clone --backup-schedule yearly

# Mirrors
show 'mirror peer add' west --volumes '*' <"$OUT/peer-token"
show 'mirror peer token' north --volumes 'db-*' --quota 2T
show 'volume import' db image --format raw
show 'mirror add' db --name db --peer west --every 1d --rate 50M
show 'mirror sync' db
show 'mirror pause' db

# iSCSI targets
show 'iscsi create' -n store
show 'iscsi lun-add' -t store -l 0 -s 1M --t10-dev-id first
show 'iscsi lun-set' -t store -l 0 durability=sync
echo initiator-secret | show 'iscsi account-add' -t store -u user
echo the-target-secret | show 'iscsi account-add' -t store -u store --mutual
show 'iscsi acl-add' -t store -i iqn.2026-01.org.example:a
show 'iscsi portal-add' -t store --node host1 -a 192.168.0.1

# Shares
show 'share add' nfs /nfs --address 192.168.0.50 --allow 192.168.0.0/24 --allow-read 192.168.0.9 --no-wait
show 'share add' smb /smb --address 192.168.0.51 --no-wait
pstorage share set smb --option 'veto files=/*.mp3/' >/dev/null
echo share-password | show 'share user add' smb editor --uid 1000 --gid 1000 --groups 100 -P

# Access
echo user-password | show 'web user add' olga --role operator
show 'web token create' admin
jq -r .token last.json >token
show 'web token create' team --volumes 'a-*' --allow manage,snapshot --expires 30000d
show 'web token create' viewer --role viewer
show 'web certificate'
show 'key create' guest --volumes 'vm*' --directories '/kubernetes/k8s-*' --output guest.key

# Notifications. Nothing listens on these ports.
echo 'Bearer secret' >authorization
show 'notify add' chat --webhook http://127.0.0.1:9/hook --authorization-file authorization --level warning
echo mail-password | show 'notify add' mail --email ops@example.org --from east@example.org --smtp 127.0.0.1:9 --user east -P
