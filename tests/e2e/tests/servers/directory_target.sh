# The dashboard runs as the service user, which cannot even enter the directory of the backup target.
mkdir -m 700 nas nas/backups outside
echo "a backup password" >password
$P backup target add nas /var/lib/nas/backups -P <password
head -c 3M /dev/urandom >image
$P volume import vm image
token=$($P web token create backups)
$P web --state-dir /var/lib/pstorage-web/host >backups.log 2>&1 &
until grep Serving backups.log; do kill -0 $!; sleep 0.1; done
test "$(stat -c %u /proc/$!)" = $user
api() { curl -sS --noproxy '*' -H "Authorization: Bearer $token" "127.0.0.1:2520/api/v2/$@" | tee -a /dev/stderr; }
complete() { api "operations/$(api "$@" | jq -r .id)?wait=60" | grep '"state":"succeeded"'; }
backups=backup-targets/nas/backups
api $backups | grep 'permission-denied.*pstorage-backups'

# The agent starts the scheduler, although there is no schedule.
$P agent >agent.log 2>&1 &
until api $backups | grep '"items"'; do kill -0 $!; sleep 0.2; done
complete $backups -d '{"volumes": ["vm"]}'
id=$(api $backups | jq -r '.items[0].id')
$P backup list --json | grep "$id"
complete "$backups/$id/restore" -d '{"volume": "vm", "name": "copy"}'
$P volume export copy copy.raw
cmp copy.raw image
api "$backups/$id" -X DELETE
complete backup-targets/nas/prune -X POST
test -z "$(find nas/backups/snapshots nas/backups/data -type f; find nas ! -user 0)"

# Nothing is written outside a repository that root has created.
api backup-targets/other -X PUT -d '{"location": "/var/lib/outside", "password": "a backup password"}' | grep 'backup target add'
rmdir nas/backups/snapshots
ln -s /var/lib/outside nas/backups/snapshots
if complete $backups -d '{"volumes": ["vm"]}'; then exit 1; fi
mv nas/backups nas/unmounted
api $backups | grep 'mount its file system'
mkdir nas/backups
api $backups -d '{"volumes": ["vm"]}' | grep 'backup target add'
test -z "$(find outside nas/backups -mindepth 1)"
