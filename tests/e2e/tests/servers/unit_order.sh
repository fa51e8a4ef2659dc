# A systemd user manager runs the dependencies of the packaged units and of the generator. Each unit's program only checks that
# what it needs is up, when it starts and when it stops.
mkdir units generated none up failing cgroups layers
here=$PWD
cat >program <<'END'
#!/bin/sh
cd "$(dirname "$0")"
verb=$1 name=$2
shift 2
[ ! -e "failing/$name" ] || exit 1
check() { for other; do [ -e "up/$other" ] || [ -e "failing/$other" ] || echo "$verb of $name without $other" >>violations; done; }
[ "$verb" = start ] || rm "up/$name"
check "$@"
sleep 0.05
check "$@"
[ "$verb" = stop ] || touch "up/$name"
END
chmod +x program
service() { # NAME NEEDS [NEEDS_AT_STOP]
	printf '[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=%s start %s %s\nExecStop=%s stop %s %s\n' \
		"$here/program" "$1" "$2" "$here/program" "$1" "$2 $3"
}
dependencies() { echo '[Unit]' && grep -E '^(After|Before|Wants|Requires|BindsTo|PartOf)=' "$@" -h || :; }
packaged() { { dependencies "$SOURCE/package/systemd/pstorage-$1.service" && service "$@"; } >"units/pstorage-$1.service"; }
foreign() { { printf '[Unit]\n%b\n' "$3" && service "$1" "$2"; } >"units/$1.service"; }

# The fstab lines come from the guide. Their mount units become services here, with the same dependencies.
mount -t tmpfs layers layers
mkdir layers/upper layers/work
mount -t overlay etc -o "lowerdir=/etc,upperdir=$here/layers/upper,workdir=$here/layers/work" /etc
grep -hE '^(UUID=|pstorage://).*_netdev' "$SOURCE/docs/guide/services.md" "$SOURCE/docs/guide/mounting.md" >/etc/fstab
/lib/systemd/system-generators/systemd-fstab-generator generated generated generated
"$P" generate-units generated none none
of_mount() { dependencies "generated/$1.mount" generated/"$1".mount.d/50-*.conf | grep -v -e fsck -e blockdev; }

servers='csd@ mdsd@'
for unit in csd@ mdsd@ csd mdsd; do packaged $unit ''; done
for unit in agent mounts nbd@ map@ iscsi@ vhost-user@; do packaged $unit "$servers"; done
foreign cluster-mount "$servers" "$(of_mount mnt-mycl)"
foreign volume-mount "$servers map@" "$(of_mount srv)"
storage="$servers mounts nbd@ map@ iscsi@ vhost-user@ cluster-mount volume-mount"
# These dependencies are libvirt's own. Its package has no unit for a guest, but gives each guest's scope this order.
foreign libvirtd "$storage" ''
foreign libvirt-guests "$storage libvirtd" 'Requires=virt-guest-shutdown.target\nAfter=virt-guest-shutdown.target libvirtd.service'
foreign guest '' 'After=libvirtd.service\nBefore=virt-guest-shutdown.target'
foreign needed '' 'Before=resource-agents-deps.target'
packaged ha "$storage agent libvirtd libvirt-guests needed" guest
cp "$SOURCE"/package/systemd/*.target units
for target in default basic shutdown; do printf '[Unit]\nDefaultDependencies=no\n' >units/$target.target; done
for target in virt-guest-shutdown resource-agents-deps; do echo '[Unit]' >units/$target.target; done
# As at boot, one transaction starts all units. `systemctl start` would queue them one by one, and order only those that are queued.
all='pstorage-csd@a pstorage-mdsd@a pstorage-csd pstorage-mdsd pstorage-agent pstorage-mounts pstorage-nbd@a pstorage-iscsi@a
	pstorage-vhost-user@a cluster-mount volume-mount libvirtd libvirt-guests guest needed pstorage-ha'
{ echo '[Unit]' && printf 'Wants=%s.service\n' $all; } >units/boot.target

mount -t cgroup2 none cgroups
group=$(mktemp -d "$here/cgroups/pstorage-test.XXXXXX")
mount -t tmpfs run /run
mkdir -p /run/systemd/system /run/user
export XDG_RUNTIME_DIR=/run/user HOME=$here
SYSTEMD_UNIT_PATH=$here/units SYSTEMD_GENERATOR_PATH=$here/none SYSTEMD_LOG_TARGET=console sh -ec 'echo $$ >"$0/cgroup.procs"
	exec unshare -Cm sh -ec "mount -t cgroup2 none /sys/fs/cgroup; exec /lib/systemd/systemd --user"' "$group" >manager.log 2>&1 &
manager=$!
ctl() { systemctl --user "$@"; }
await() { for try in $(seq 300); do "$@" && return; sleep 0.1; done; return 1; }
has_no_jobs() { [ -z "$(ctl list-jobs --no-legend)" ]; }
# The control groups would outlive the namespaces.
trap 'ctl start shutdown.target || :; await has_no_jobs || :; kill -KILL $manager; await find "$group" -depth -type d -delete' EXIT
await ctl is-active -q default.target

for failed in nothing 'csd mdsd' agent mounts libvirtd libvirt-guests; do
	(cd failing && touch $failed)
	ctl start boot.target
	await has_no_jobs
	for unit in $all; do ctl is-active -q "$unit" || [ "$failed" != nothing ]; done
	test -e up/ha
	ctl start shutdown.target
	await has_no_jobs
	if [ -e violations ]; then
		echo "with $failed failed:" && sort -u violations && exit 1
	fi
	test -z "$(ls up)"
	ctl reset-failed
	rm failing/*
done
if grep -i cycle manager.log; then exit 1; fi

# A gateway that crashes is restarted, and its file system stays mounted.
{
	dependencies "$SOURCE/package/systemd/pstorage-map@.service"
	printf '[Service]\nExecStart=/bin/sleep 600\n'
	grep ^Restart "$SOURCE/package/systemd/pstorage-map@.service"
} >units/pstorage-map@.service
ctl daemon-reload
ctl start volume-mount
mounted=$(ctl show -P InvocationID volume-mount)
first=$(ctl show -P MainPID pstorage-map@vm1)
test "$first" -gt 0
kill -KILL "$first"
is_restarted() { ctl show -P MainPID pstorage-map@vm1 | grep -qvx -e 0 -e "$first"; }
await is_restarted
await has_no_jobs
test "$(ctl show -P InvocationID volume-mount)" = "$mounted"
ctl is-active volume-mount
