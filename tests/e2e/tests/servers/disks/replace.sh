# Three hosts with one disk each and three replicas, so a new disk must come before an old one can go.
cat >bin/smartctl <<END
#!/bin/sh
name=\${3##*/}
if [ -e $PWD/\$name.failing ]; then passed=false; else passed=true; fi
echo '{"model_name": "ACME HD", "serial_number": "S-'\$name'", "smart_status": {"passed": '\$passed'}}'
END
chmod +x bin/smartctl
create_cluster a b c
on a set-config mds.failover.budget=120s
for host in a b c; do
	loop disk_$host
	on $host disk add --yes $device &
	adding="${adding:-} $!"
done
for pid in $adding; do wait $pid; done
id_of() { on a disk list --json | jq ".disks[] | select(.host == \"$1\") | .id"; }
old_b=$(id_of b) old_c=$(id_of c)
on a agent >a.log 2>&1 &
for host in b c; do on $host disk monitor --interval 1s >$host.log 2>&1 & done
on a web --listen 127.0.0.1:2520 >web.log 2>&1 &
await disks 'map(.health) == ["ok", "ok", "ok"]'
on b disk list | grep "c  *$disk_c  *ACME HD  *S-${disk_c##*/}  *active .* of .* ok"

on a set-attr -p -R / replicas=3:2 chunk-size=4M
on a volume create vm --size 32M
on a nbd --socket nbd.sock >nbd.log 2>&1 &
await grep -q Serving nbd.log
io() { qemu-io -f raw "nbd+unix:///vm?socket=nbd.sock" "$@" >>io.log; }
io -c 'write -P 1 0 32M'
# As with a guest, the volume stays open.
io -c 'sleep 1000000' &
# Each round verifies the previous one, and the half of the volume that is never written again.
(
	set +x
	round=1
	until [ -e stop ]; do
		next=$((round % 200 + 1))
		io -c "read -P $round 3M 2M" -c "write -P $next 3M 2M" -c flush -c "read -P 1 $((16 + round % 16))M 1M"
		round=$next
		echo $round >>rounds
		sleep 0.05
	done
) &
load=$!
await test -s rounds
is_whole() {
	on a status --json | jq -e '.healthy and .report.chunks == 8 and (.disks | map(.replicas) == [8, 8, 8])' >/dev/null
}

# The disk of c dies: every request to it fails.
truncate -s 0 disk_c.img
losetup --set-capacity $disk_c
await disks '.[2].state != "active"'
refused 'only 2 running chunk servers would remain' on c disk remove $old_c
loop spare_c
refused 'only 2 hosts' on a disk replace $old_c $spare_c --yes
test -z "$(wipefs $spare_c)"
rounds=$(wc -l <rounds)
on c disk replace $old_c $spare_c --yes
await is_whole
if findmnt $disk_c; then exit 1; fi
test "$(grep -c . c/fstab) $(jq '.services | length' c/services.json)" = "1 1"
await disks ".[2].devices[0].path == \"$spare_c\""
test "$(wc -l <rounds)" -gt $rounds

# The disk of b predicts its failure.
touch ${disk_b##*/}.failing
await disks '.[1].health == "failing"'
on a status | grep "\[disk-failing\] $disk_b (ACME HD, serial number S-${disk_b##*/}) of chunk server $old_b on b"
count_events() { on a get-event --kind disk-failing | grep -c "chunk server $old_b is failing"; }
await count_events
test "$(count_events)" = 1
on a key create monitor --allow monitor
on a key create read --volumes vm --allow read
(export PSTORAGE_KEY=$PWD/monitor.key && on a status) | grep '.disk-failing] /dev'
(export PSTORAGE_KEY=$PWD/monitor.key && disks '.[1].health == "failing"')
(export PSTORAGE_KEY=$PWD/read.key && refused 'permission denied' on a disk list)
has_metric() { curl -sf 127.0.0.1:2520/metrics | grep -q "$1"; }
await has_metric "^pstorage_disk_health{.*cs=\"$old_b\",host=\"b\",health=\"failing\"} 1"

# The dashboard on a replaces it, with the checks of the command.
token=$(on a web token create test)
post() { curl -s --fail-with-body "127.0.0.1:2520/api/v1/$1" -H "Authorization: Bearer $token" -d "$2"; }
loop spare_b
refused login curl -s --fail-with-body 127.0.0.1:2520/api/v1/disks/$old_b/check -d "{\"path\": \"$spare_b\"}"
refused 'in use: it is mounted' post disks/$old_b/check "{\"path\": \"$disk_a\"}"
refused 'neither a block device nor the mount point' post disks/$old_b/check "{\"path\": \"$PWD/new\"}"
refused 'unknown field `wipe`' post disks/$old_b/replace "{\"path\": \"$spare_b\", \"disk\": \"\", \"wipe\": true}"
refused 'not the one that was confirmed' post disks/$old_b/replace "{\"path\": \"$spare_b\", \"disk\": \"$spare_b\"}"
confirmed=$(post disks/$old_b/check "{\"path\": \"$spare_b\"}" | jq -c "{path: \"$spare_b\", disk}")
mkswap $spare_b
refused 'not empty (swap)' post disks/$old_b/replace "$confirmed"
wipefs --all $spare_b
post disks/$old_b/replace "$confirmed"
await is_whole
await sh -c "! grep -q '\"id\": $old_b' b/services.json"
if findmnt $disk_b; then exit 1; fi
await disks 'map(.health) == ["ok", "ok", "ok"]'
curl -sf 127.0.0.1:2520/api/v1/disks | jq -e '.disks | length == 3'

# It also adds hosts, and does not log their tokens.
refused login curl -s --fail-with-body 127.0.0.1:2520/api/v1/join-tokens -d '{"role": "storage"}'
refused 'possible values' post join-tokens '{"role": "admin"}'
post join-tokens '{"role": "client"}' >join.json
jq -e '.command == "pstorage join " + .token' join.json
on a token list --json | jq -e '.tokens | map([.role, .uses]) == [["client", 1]]'
if grep -F "$(jq -r .token join.json)" web.log; then exit 1; fi

touch stop
wait $load
# The new disks alone have all the data.
on a service csd stop
io -c 'read -P 1 0 3M' -c "read -P $(tail -n 1 rounds) 3M 2M" -c 'read -P 1 5M 27M'
if grep -i 'fail\|error' io.log; then exit 1; fi

# A client-only key can neither forge a record nor send a request.
mkdir -p guest/clusters/host
cp a/clusters/host/bs.list guest/clusters/host
echo password | on guest auth-node -P --client-only
for directory in .disks .disk-requests; do refused 'client-only key' on guest fs mkdir /$directory/1025.1; done
