# Boots a container in the new cgroup $1. The other arguments are for systemd-nspawn.
#
# The container cannot reboot or reconfigure this machine: it has no watchdog device, /proc/sys and /sys are read-only, and it lacks
# the capabilities to reboot, to set the clock and to load modules. It gets a new boot id and an empty /dev/shm each time.
set -e
for tree in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
	if [ -f $tree/cgroup.procs ]; then
		mkdir -p "$tree/$1"
		echo $$ >"$tree/$1/cgroup.procs"
	fi
done
shift
export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
exec systemd-nspawn "$@" --register=no --keep-unit --console=read-only --link-journal=no --resolv-conf=off --timezone=off \
	--bind=/dev/fuse --bind=/dev/loop-control --capability=CAP_IPC_LOCK --drop-capability=CAP_SYS_BOOT \
	--system-call-filter="io_uring_setup io_uring_enter io_uring_register" /lib/systemd/systemd --show-status=1
