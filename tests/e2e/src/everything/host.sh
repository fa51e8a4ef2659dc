# Bash functions for a host of the `everything` test. $SHARED is a directory that all hosts see, and $HOST is this host's
# part of it. $SERVICES lists the services that the host runs. It has $DISK_COUNT disks for chunk servers, and is in $ROOM.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PSTORAGE_FIND_BY=list PSTORAGE_NO_WATCHDOG=1
unset PSTORAGE_CONFIG PSTORAGE_NAME
MOUNT=/mnt/soak

# The host sees the machine's programs through overlays, so that its packages do not reach the machine.
mount_system() {
	local dir layer
	for dir in usr etc var/lib var/cache; do
		layer=$HOST/system/$dir
		mkdir -p "$layer/changes" "$layer/work"
		mount -t overlay -o "lowerdir=/$dir,upperdir=$layer/changes,workdir=$layer/work" overlay /$dir
	done
	mkdir -p /etc/pstorage
	mount --bind "$HOST/etc" /etc/pstorage
	mount --bind "$HOST/../names" /etc/hosts
	mount --bind "$HOST/logs" /var/log
	mount -t tmpfs -o mode=755 tmpfs /run
	mkdir -p /var/log/pstorage $MOUNT
	[ -e "$HOST/clock" ] || set_clock +0
}

install_package() {
	findmnt -t overlay /usr >/dev/null
	dpkg --force-unsafe-io --no-triggers -i "$1"
}

# Takes the options of `mds create` that create a cluster, or none to join it.
set_up() {
	configure
	[ $# -gt 0 ] || log_in
	[[ $SERVICES != *mdsd* ]] || add_metadata_server "$@"
	add_disks
}

configure() {
	mkdir -p /etc/pstorage/clusters/soak
	echo "$METADATA_SERVERS" >/etc/pstorage/clusters/soak/bs.list
	echo "$ROOM.1.1" >/etc/pstorage/location
}

log_in() { echo "$PASSWORD" | pstorage -c soak auth login -P; }

add_metadata_server() {
	echo "$PASSWORD" | pstorage -c soak mds create -a "$ADDRESS" -r "$HOST/disk/mds" "$@"
	start mdsd
}

add_disks() {
	local disk
	for disk in $(seq "$DISK_COUNT"); do
		pstorage -c soak cs create -r "$HOST/data$disk/disk/cs" --journal 72 --segment 8 --ring 8 --cache 16
	done
}

# Creates a second cluster on this host alone, which receives the mirrors.
set_up_peer() {
	mkdir -p /etc/pstorage/clusters/peer
	echo "$ADDRESS:2510" >/etc/pstorage/clusters/peer/bs.list
	echo "$PASSWORD" | pstorage -c peer make-mds -a "$ADDRESS" -r "$HOST/disk/mds" -I -P --replicas 1:1
	start mdsd
	pstorage -c peer make-cs -r "$HOST/disk/cs" --journal 72 --segment 32 --ring 8 --cache 16
	start csd agent
}

# Sets the offset of the wall clock, which the services notice within a second.
set_clock() {
	echo "$1" >"$HOST/clock.new"
	mv "$HOST/clock.new" "$HOST/clock"
}

jump_clock() {
	set_clock "$1"
	grep -q libfaketime "/proc/$(pgrep -o -f '^[^ ]*pstorage (csd|mdsd)')/maps"
	local error=$(($(with_clock date +%s) - $(date +%s) - $1))
	[ ${error#-} -lt 60 ]
}

with_clock() {
	LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1) FAKETIME_TIMESTAMP_FILE=$HOST/clock \
		FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 "$@"
}

is_running() { pgrep -f "^[^ ]*pstorage $1( |\$)" >/dev/null; }

# Starts those of these services that are not running.
start() {
	local service
	for service; do
		case $service in
		mdsd | csd | agent) with_clock /etc/init.d/pstorage-$service start ;;
		nbd) is_running nbd || with_clock setsid -f pstorage nbd --listen "$ADDRESS" --insecure &>>/var/log/pstorage/nbd.log ;;
		mount)
			stat -f $MOUNT 2>&1 | grep 'Type: fuse' && continue
			umount -l $MOUNT || true
			with_clock pstorage mount -l /var/log/pstorage/mount.log $MOUNT
			;;
		esac
	done
}

stop() {
	local service
	for service; do
		case $service in
		mdsd | csd | agent) /etc/init.d/pstorage-$service stop ;;
		nbd) kill $(pgrep -f '^pstorage nbd ') ;;
		mount) until umount $MOUNT; do sleep 0.2; done ;;
		esac
		while is_running $service; do sleep 0.2; done
	done
}

restart() {
	local service
	for service; do
		stop $service
		start $service
	done
}

# Takes the number of a disk. The file is behind the file system that simulates power cuts, which would keep its space until the
# next sync.
fill_disk() {
	local size filler=$HOST/data$1/backing/filler
	for size in 64M 1M 4K; do
		while fallocate -o "$(stat -c %s "$filler" || echo 0)" -l $size "$filler"; do :; done
	done
	[ "$(df --output=avail "$HOST/data$1/disk" | tail -n 1)" -lt 1024 ]
}

free_disk() { rm "$HOST/data$1/backing/filler"; }

# The command of the HA service.
run_postgres() {
	local bin=$1 data=/mnt/db/data as_postgres="setpriv --reuid postgres --regid postgres --clear-groups"
	cd /mnt/db
	if [ ! -e $data ]; then
		chown postgres .
		rm -rf new
		$as_postgres "$bin/initdb" --auth=trust --data-checksums --wal-segsize=1 --locale=C new
		echo 'host all all samenet trust' >>new/pg_hba.conf
		echo 'CREATE TABLE entries (id int PRIMARY KEY, content text)' | $as_postgres "$bin/postgres" --single -D new
		mv new $data
		sync -f .
	fi
	# The process id in it is that of another host.
	rm -f $data/postmaster.pid
	exec $as_postgres "$bin/postgres" -D $data -h '*' -k '' -c shared_buffers=2MB -c min_wal_size=4MB -c max_wal_size=8MB \
		-c checkpoint_timeout=30s -c log_checkpoints=off -c recovery_init_sync_method=syncfs
}

# Prints this many bytes that depend on a name.
content() { head -c "$2" < <(yes "$1" || true); }

has_snapshot() { pstorage volume snapshots "${1%@*}" --json | grep -F "\"${1#*@}\"" >/dev/null; }

# Succeeds if the cluster responds, and does not have this volume or snapshot.
is_gone() {
	local list
	if [[ $1 = *@* ]]; then list=$(pstorage volume snapshots "${1%@*}" --json); else list=$(pstorage volume list --json); fi || return
	[[ $list != *\"${1#*@}\"* ]]
}

was_purged_for_space() { pstorage event list | grep "deleted volume $1 was" | tail -n 1 | grep 'purged early'; }
