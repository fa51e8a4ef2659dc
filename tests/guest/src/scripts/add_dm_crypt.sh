# Adds the modules, `cryptsetup` and the libraries that are missing from the cache $3 to the Debian system in $1.
cp -rn "$3/root/lib/." "$1/usr/lib/"
cp "$3/root/usr/local/bin/cryptsetup" "$3/busybox" "$1/usr/sbin/"
ln -sf busybox "$1/usr/sbin/modprobe"
# `cryptsetup` waits for these udev rules.
(cd "$1/tmp" && apt-get download -qq dmsetup && dpkg-deb -x dmsetup*.deb unpacked && cp -r unpacked/lib unpacked/sbin ../usr/)
