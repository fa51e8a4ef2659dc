# A gateway reads two replicas directly. One is on a loop device over FUSE, which hangs while its daemon is stopped.
export PSTORAGE_CONFIG=$PWD/etc
await() { until "$@"; do sleep 0.1; done; }
burst() {
	timeout 30 fio --name=burst --ioengine=nbd --uri='nbd+unix:///vm@base?socket=nbd.sock' --rw=randread --bs=4k --iodepth="$1" --size=64M
}
mkdir hanging healthy
truncate -s 1G disk.img
mkfs.ext4 -q disk.img
touch export
nbdfuse export --socket-activation qemu-nbd -f raw disk.img &
daemon=$!
trap 'kill -CONT $daemon' EXIT
await test -s export
device=$(losetup -f --show --direct-io=on export)
mount "$device" hanging
losetup -d "$device"

"$P" make-mds -I -a 127.0.0.1 -r mds --replicas 2:1
"$P" service mdsd start
for disk in hanging healthy; do
	"$P" make-cs -a 127.0.0.1 -r $disk/cs --host $disk --journal 72 --segment 16 --ring 1 --cache 1
	"$P" service csd start $disk/cs
done
await "$P" status >/dev/null
head -c 64M /dev/urandom | "$P" volume import vm -
"$P" volume snapshot vm@base
"$P" nbd --socket nbd.sock >nbd.log 2>&1 &
gateway=$!
await grep -q Serving nbd.log
burst 2
ls -l /proc/$gateway/fd | grep hanging/cs

kill -STOP $daemon
burst 1000
kill -KILL $gateway
timeout 20 tail --pid=$gateway -f /dev/null
kill -CONT $daemon
"$P" service csd stop
await umount hanging
