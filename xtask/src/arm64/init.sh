#!/busybox sh
# The first process of the arm64 guest. It mounts the disk, and runs each test program on it.
for module in /modules/*; do /busybox insmod "$module"; done
/busybox mount -t devtmpfs none /dev
/busybox mount -t ext4 /dev/vda /new
/busybox mount --move /dev /new/dev
exec /busybox switch_root /new /bin/sh -c '
	export PATH=/usr/bin:/usr/sbin
	mount -t proc none /proc
	mount -t sysfs none /sys
	mkdir /dev/shm && mount -t tmpfs none /dev/shm
	ln -s /proc/self/fd /dev/fd
	chmod 666 /dev/fuse
	busybox ip link set lo up
	uname -mr
	failed=
	grep -m1 "^KernelPageSize: *16 kB" /proc/self/smaps || failed=page-size
	# The first two only compute. The third gives 100,000 system calls ten seconds, which is too short in an emulator.
	omitted="--skip model:: --skip the_positions_wrap_around --skip a_notification_may_block_on_a_request"
	for test in /tests/deps/*; do
		echo "$test"
		"$test" --color never $omitted || failed="$failed $test"
	done
	# The test program has run this script with a loop device.
	for driver in ublk nbd; do
		echo "raw requests through $driver"
		MAP=/tests/examples/map_file DIR=$(mktemp -d) DRIVER=$driver sh -c "$(cat /tests/prelude.sh /tests/raw.sh)" ||
			failed="$failed $driver"
	done
	if [ -z "$failed" ]; then echo "all test programs have passed"; else echo "failed:$failed"; fi
	busybox poweroff -f'
