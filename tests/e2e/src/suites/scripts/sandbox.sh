# Runs the script $3 on a throwaway overlay of this host's root file system, with the suite $1 at /suite and $4 as `pstorage`.
# It is the first process of new mount, PID, IPC and UTS namespaces. The script can write only to the cluster's directory $2, and
# to /dev/shm, which the mounts share with the servers. It sees no other mount, process or block device, and cannot change the
# kernel's settings. This guards against accidents, not against a hostile suite.
suite=$1 work=$2 script=$3 program=$4
layers=$(mktemp -d -p "$work" layers.XXXXXX)
mount -t tmpfs -o mode=755 layers "$layers"
cd "$layers"
overlay() {
	mkdir -p "upper$1" "work$1" "$3"
	mount -t overlay -o "lowerdir=$2,upperdir=$layers/upper$1,workdir=$layers/work$1" overlay "$3"
}
overlay 1 / root
overlay 2 "$suite" root/suite
mkdir -p "root$work"
mount --rbind "$work" "root$work"
rm -f root/usr/local/bin/pstorage
touch root/usr/local/bin/pstorage
mount --bind -o ro "$program" root/usr/local/bin/pstorage
mount -t tmpfs -o mode=755 dev root/dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/fuse root/dev/
ln -s /proc/self/fd root/dev/fd
ln -s fd/0 root/dev/stdin
ln -s fd/1 root/dev/stdout
ln -s fd/2 root/dev/stderr
mkdir root/dev/shm
mount --bind /dev/shm root/dev/shm
mount -t proc proc root/proc
mount --bind -o ro root/proc/sys root/proc/sys
mount --bind -o ro /sys root/sys
# A mount sets its own read-ahead here.
mount --bind /sys/devices/virtual/bdi root/sys/devices/virtual/bdi
cd root
pivot_root . mnt
umount -l /mnt
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_boot \
	env PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin sh -ec "$script"
