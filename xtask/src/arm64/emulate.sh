# Usage: emulate.sh EMULATOR PROGRAM [ARGUMENT...]
#
# Runs a program in new namespaces, where the kernel starts each program for arm64 through EMULATOR. Since Linux 6.7, a user
# namespace has binary formats of its own, so the host's remain unchanged.
set -eu
if ! mount -t binfmt_misc none /proc/sys/fs/binfmt_misc; then
	echo "the arm64 tests need Linux 6.7 or later, with binfmt_misc and user namespaces" >&2
	exit 1
fi
mount -t tmpfs none /dev/shm
ip link set lo up
# Options in environment variables would not reach the children that start without an environment.
cat >/dev/shm/emulator <<END
#!/bin/sh
program=\$1 name=\$2
shift 2
exec $1 -0 "\$name" "\$program" "\$@"
END
chmod +x /dev/shm/emulator
# It matches the ELF header of a 64-bit, little-endian program or shared object for machine 183.
magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'
printf %s ":arm64:M::$magic:$mask:/dev/shm/emulator:P" >/proc/sys/fs/binfmt_misc/register
shift
# The shell stays as process 1, which would ignore signals.
"$@" || exit
