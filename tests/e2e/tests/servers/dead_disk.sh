# Four chunk servers: one on a disk that fails, one on a disk that hangs, one on a disk that is unmounted, and a healthy one.
export PSTORAGE_CONFIG=$PWD/etc
exits() {
	wanted=$1 code=0
	shift
	timeout -s KILL 60 "$P" "$@" >out 2>&1 || code=$?
	cat out
	test $code = "$wanted"
	if grep -q 'as root' out; then exit 1; fi
}
mkdir failing hanging unmounted
truncate -s 512M disk.img
mkfs.ext4 -q disk.img
mount -o loop disk.img failing
mount -t tmpfs disk unmounted
exits 0 make-mds -I -a 127.0.0.1 -r mds
exits 0 service mdsd start
for disk in failing hanging unmounted healthy; do
	exits 0 make-cs -a 127.0.0.1 -r $disk/cs --journal 72 --segment 8 --ring 1 --cache 1
done
for disk in failing unmounted healthy; do exits 0 service csd start $disk/cs; done

# As in a container, where root may not look into other processes.
setpriv --bounding-set=-sys_ptrace,-dac_override,-dac_read_search "$P" service csd status healthy/cs >out 2>&1
grep 'is running' out

# EXT4_IOC_SHUTDOWN, as after I/O errors.
perl -e 'open(D, "<", "failing") && ioctl(D, 0x8004587D, my $flags = pack("L", 2)) or die $!'
umount -l unmounted
exits 0 list-services
grep 'failed.*failing/cs' out
grep 'missing .* [0-9][0-9]* .*unmounted/cs' out
grep 'running.*healthy/cs' out
exits 1 service csd reload
grep 'is reloading' out
exits 0 service csd stop
exits 0 list-services -C --json
if grep '"pid":[0-9]' out; then exit 1; fi

# A FUSE mount whose requests are never read.
exec 7<>/dev/fuse
mount -i -t fuse -o fd=7,rootmode=40000,user_id=0,group_id=0 hanging hanging
exits 1 service csd start
grep 'hanging/cs.*no response' out
grep 'is running' out
exits 3 service csd status
grep 'healthy/cs. is running' out

exits 0 make-report -o report.tar.gz
grep 'omitted from the report.*failing/cs' out
grep 'omitted from the report.*hanging/cs' out
tar -tzf report.tar.gz >out
grep 'csd-1028/cs.json' out
