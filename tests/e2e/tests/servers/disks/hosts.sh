# Runs a command on a simulated host, which has its own name and configuration. Programs in `bin` replace the system's.
mkdir bin
PATH=$PWD/bin:$PATH
on() {
	host=$1
	shift
	PSTORAGE_CONFIG=$PWD/$host unshare -u sh -c 'hostname "$0" && exec "$@"' "$host" "$P" "$@"
}
await() { until "$@"; do sleep 0.1; done; }
refused() {
	message=$1
	shift
	if "$@" >out 2>&1 </dev/null; then cat out && exit 1; fi
	cat out
	grep -q -- "$message" out
}
# Sets the variable $1 to a new loop device, which is detached when the test's processes have ended.
loop() {
	truncate -s "${2:-2G}" "$1.img"
	device=$(losetup --find --show --partscan "$1.img")
	{ sleep 1000 & } 3<"$device"
	losetup --detach "$device"
	eval "$1=$device"
}
disks() { on a disk list --json | jq -e ".disks | $1" >/dev/null; }
create_cluster() {
	for host in "$@"; do
		mkdir -p $host/clusters/host
		echo 127.0.0.1:2510 >$host/clusters/host/bs.list
	done
	echo password | on a make-mds -I -P -a 127.0.0.1 -r mds
	on a service mdsd start
	shift
	for host in "$@"; do echo password | on $host auth-node -P; done
}

