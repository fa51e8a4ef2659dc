# The package's script runs on throw-away copies of all that it touches.
mkdir layers bin
mount -t tmpfs layers layers
mkdir layers/upper layers/work
mount -t overlay etc -o "lowerdir=/etc,upperdir=$PWD/layers/upper,workdir=$PWD/layers/work" /etc
for dir in /run /var/log /var/lib; do mount -t tmpfs empty $dir; done
for tool in update-rc.d deb-systemd-helper; do ln -s /bin/true bin/$tool; done
PATH=$PWD/bin:$PATH
unset PSTORAGE_CONFIG
rm -rf /etc/pstorage
key=/etc/pstorage/clusters/host/auth_digest.key
keeps_key() {
	sh "$SOURCE/package/debian/postrm" purge >out
	test -e $key
	grep "$1" out
}
echo "a test password" | "$P" make-mds -I -P -a 127.0.0.1 -r disk/mds

mount -t tmpfs unmounted disk
keeps_key "registered in $PWD/disk/mds"
umount disk

# In the entry of a server with an external journal, the repository is not the last field.
cp /etc/pstorage/services.json saved
sed -i 's|\("repository": .*\)|\1,\n      "journals": ["/ssd"]|' /etc/pstorage/services.json
keeps_key "registered in $PWD/disk/mds"
head -c 20 saved >/etc/pstorage/services.json
keeps_key services.json
cp saved /etc/pstorage/services.json

"$P" service mdsd unregister disk/mds
keeps_key "disk/mds may hold"
rm -r disk
sh "$SOURCE/package/debian/postrm" purge
test ! -e /etc/pstorage
