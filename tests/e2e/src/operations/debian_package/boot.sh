# Boots the root file system in directory $1 with systemd. $2 makes the machine name unique.
set -e
if [ ! -d /run/systemd/system ]; then
	# The host has no systemd to create a cgroup for the container, so create one here.
	for tree in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
		if [ -f $tree/cgroup.procs ]; then
			mkdir -p "$tree/e2e-$2"
			echo $$ >"$tree/e2e-$2/cgroup.procs"
		fi
	done
	own="--register=no --keep-unit"
fi
export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
# shellcheck disable=SC2086
exec systemd-nspawn --directory="$1" --machine="e2e-$2" $own --private-network --console=read-only --bind=/dev/fuse \
	--capability=all --system-call-filter="io_uring_setup io_uring_enter io_uring_register" \
	/lib/systemd/systemd --show-status=1
