# The conventions of mount(8), and a mounted subdirectory.
mkdir "$L/sbin" "$L/work" "$L/mnt"; touch "$A/inside"
ln -s "$PSTORAGE" "$L/sbin/mount.fuse.pstorage"
mount -t overlay sbin -o "lowerdir=/usr/sbin,upperdir=$L/sbin,workdir=$L/work" /usr/sbin
options() { findmnt -no OPTIONS "$L/mnt" | tr , '\n' | grep -x 'r[ow]\|nosuid\|nodev\|lazytime\|nosymfollow' | sort | xargs; }
echo "pstorage://$PSTORAGE_NAME/$0 $L/mnt fuse.pstorage ro,suid,nodev,lazytime,nosymfollow,unknown 0 0" >"$L/fstab"
fails_with "unknown option" mount -T "$L/fstab" "$L/mnt"
mount -s -T "$L/fstab" "$L/mnt"
test "$(options)" = "lazytime nodev nosymfollow ro"
test "$(ls "$L/mnt")" = inside
test "$(cat "/sys/class/bdi/$(mountpoint -d "$L/mnt")/read_ahead_kb")" = 4096
fails_with "Read-only" touch "$L/mnt/new"
mount -o remount,rw,nosuid "$L/mnt"
test "$(options)" = "lazytime nodev nosuid nosymfollow rw"
mkdir "$L/mnt/sub"; mv "$L/mnt/inside" "$L/mnt/sub"; mv "$L/mnt/sub/inside" "$L/mnt/back"
mv "$B/back" "$B/renamed"
test ! -e "$L/mnt/back"
pstorage mount -o remount,ro "$L/mnt"
test "$(options)" = "lazytime nodev nosuid nosymfollow ro"

pstorage set-attr "$L/mnt" quota-bytes=8M quota-files=10
test "$(df -k --output=size,itotal,iused "$L/mnt" | tail -1 | xargs)" = "8192 10 2"
umount "$L/mnt"
fails_with "cannot mount" pstorage mount "pstorage://$PSTORAGE_NAME/$0/renamed" "$L/mnt"
fails_with "no cluster is mounted" pstorage mount -o remount "$L/mnt"
