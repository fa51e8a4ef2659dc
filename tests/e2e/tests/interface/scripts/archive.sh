# Continues `create.sh`. It stops the cluster `east`, and packs all that its host has stored.

## host 1
await .sender 'notify list'
umount /mnt/east
pstorage service host stop
cp token /etc/pstorage/admin-token
tar --sparse --hole-detection=raw -czf "$OUT/host.tar.gz" -C / etc/pstorage var/lib/pstorage srv
