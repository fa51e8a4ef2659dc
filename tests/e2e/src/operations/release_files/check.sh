# Runs in namespaces of its own. rpm/root and tarball/root are throw-away Debian systems.
ip link set lo up
(cd "$DIST" && sha256sum -c SHA256SUMS && test "$(wc -l <SHA256SUMS)" = "$(ls | grep -cv SHA256SUMS)")
sh "$SOURCE/tests/e2e/src/operations/release_files/architecture.sh" "$DIST" "$(uname -m)"
tar -xf "$DIST"/pstorage-book-*.tar.gz
grep -q 'Security policy' pstorage-book-*/project/security.html
test -s pstorage-book-*/reference/commands/volume.html
rpm=$(echo "$DIST"/*.rpm)
mkdir deb empty unpacked
dpkg-deb -x "$DIST"/pstorage_*.deb deb
tar -xf "$DIST"/*-linux-*.tar.gz -C unpacked --strip-components=1
DESTDIR=destination unpacked/install.sh
rpm --root "$PWD/empty" -K --nosignature "$rpm"
rpm --root "$PWD/empty" -qp --requires "$rpm" | grep 'libc.so.6(GLIBC_'
rpm --root "$PWD/empty" -qpc "$rpm" | grep -x /etc/pstorage/pstorage.conf
# An empty root has no shell for the scripts.
rpm --root "$PWD/empty" -i --nodeps --noscripts "$rpm"
rpm --root "$PWD/empty" -V --nodeps pstorage

for prefix in deb/usr empty/usr destination/usr/local; do
	$prefix/bin/csd --help >/dev/null
	bash -n $prefix/share/bash-completion/completions/pstorage
	for file in $prefix/share/zsh/*/_pstorage $prefix/share/fish/vendor_completions.d/pstorage.fish; do
		grep -q make-cs "$file"
	done
	test -s $prefix/share/man/man1/pstorage-make-cs.1.gz
	root=${prefix%%/*}
	grep -q " /${prefix#*/}/bin/pstorage " "$root/etc/libvirt/hooks/qemu.d/pstorage"
	units=$(find "$root" -path '*/lib/systemd/system')
	test "$(ls "$units")" = "$(ls "$SOURCE/package/systemd")"
	grep -q "^ExecStart=/${prefix#*/}/bin/pstorage " "$units/pstorage-csd@.service"
done

runs_unprivileged() {
	chroot "$1" sh -exc 'PATH=/usr/local/bin:/usr/bin
		pstorage -c test make-mds -I -a 127.0.0.1 -r /var/lib/pstorage/mds
		pstorage service mdsd start
		test "$(stat -c %U "/proc/$(cat /var/lib/pstorage/mds/lock)")" = _pstorage'
}
for root in rpm/root tarball/root; do mount -t proc proc $root/proc; done

rpm --root "$PWD/rpm/root" -i --nodeps "$rpm"
test -L rpm/root/etc/systemd/system/multi-user.target.wants/pstorage-csd.service
runs_unprivileged rpm/root
rpm --root "$PWD/rpm/root" -U --nodeps --replacepkgs "$rpm"
chroot rpm/root pstorage service mdsd status
rpm --root "$PWD/rpm/root" -e --nodeps pstorage
test ! -e rpm/root/usr/bin/pstorage
flock -n rpm/root/var/lib/pstorage/mds/lock true

mv unpacked tarball/root/opt/
if setarch linux32 chroot tarball/root /opt/unpacked/install.sh 2>refusal; then exit 1; fi
grep "use the tarball for the host's architecture" refusal
chroot tarball/root /opt/unpacked/install.sh
runs_unprivileged tarball/root
echo "# changed" >>tarball/root/etc/pstorage/pstorage.conf
chroot tarball/root /opt/unpacked/install.sh
grep "# changed" tarball/root/etc/pstorage/pstorage.conf
chroot tarball/root /usr/local/bin/pstorage service mdsd restart
