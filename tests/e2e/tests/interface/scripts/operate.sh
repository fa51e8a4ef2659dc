# Runs the commands for disks, hosts, sites and disasters on a cluster of its own.

## host 1
pstorage init small --disk /srv/a --yes >/dev/null
show 'disk add' /srv/b --yes
show 'disk replace' /srv/b /srv/c --yes
show 'disk remove' /srv/c
show 'site set' a --yes
show 'maintenance start' host1 --force
show 'maintenance end' host1
show shutdown --yes
show startup
show 'token create'
jq -r .token last.json >"$OUT/join-token"

## host 2
show join "$(<"$OUT/join-token")" --witness --yes
retry prints '[.mds[] | select(.alive)] | length == 2' pstorage stat --json
await '.sites[0] and .witnesses[0]' 'site list'
await '.sites.sites[0]' status
show 'site prefer' a
show 'site prefer' --none
show 'host list'
repository=$(pstorage service list -M --json | jq -r '.[0].path')
pstorage service host stop >/dev/null
show 'metadata rebuild' -r "$repository"

## host 1
metrics web 127.0.0.1:2520 site_up
show 'node fence' host2 --powered-off
show 'node unfence' host2
show 'node remove' host2
show 'host remove' host2 --yes
pstorage config set mds.alloc.sites=0 >/dev/null

# The only replica of a volume is lost.
write_image
pstorage volume import -q vm image --format raw --replicas 1:1 >/dev/null
pstorage volume snapshot vm@first >/dev/null
pstorage volume clone vm@first clone >/dev/null
pstorage metadata backup metadata.backup >/dev/null
pstorage cs create -r /srv/d --journal-size 72 --segment 16 --ring 4 --cache 4 >/dev/null
pstorage service csd stop /srv/a >/dev/null
pstorage service csd start /srv/d >/dev/null
await '.warnings | any(.volumes[0])' status
metrics web 127.0.0.1:2520 volume_unhealthy
await '.missing[0]' scrub /.volumes/vm
pstorage cs remove --force 1025 >/dev/null
await '.files[0]' 'metadata lost'
exits 1 'metadata accept-loss' --all --yes
show 'metadata accept-loss' --all --zeros --yes
show 'metadata report'
show 'volume snapshots' vm

# The metadata server is lost.
repository=$(pstorage service list -M --json | jq -r '.[0].path')
pstorage service mdsd stop >/dev/null
exits 1 status
show 'metadata recover' -r "$repository" --yes
show 'metadata restore' metadata.backup -r /srv/restored --yes
pstorage service mdsd start /srv/restored >/dev/null
await '.metadata.restore' status
show dissolve --dry-run
show dissolve --confirm "$(jq -r .confirmation last.json)"
