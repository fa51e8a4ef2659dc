# Starts the system in the folder $1 with systemd; $2 makes its name unique.
set -e
if [ ! -d /run/systemd/system ]; then
	# Nobody gives it a control group of its own.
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
