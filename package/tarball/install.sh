#!/bin/sh
# Installs or upgrades pstorage in /usr/local. Existing configuration files are kept. With DESTDIR set, it only copies the
# files to below that directory.
set -eu
PATH=$PATH:/usr/sbin:/sbin

#FUNCTIONS#

if [ $# != 0 ]; then
	echo "usage: [DESTDIR=DIR] $0" >&2
	exit 2
fi
root=${DESTDIR:+$(realpath -m -- "$DESTDIR")}
if [ -z "$root" ] && [ "$(id -u)" != 0 ]; then
	echo "$0: run this as root" >&2
	exit 1
fi
if [ -z "$root" ] && [ "$(uname -m)" != @MACHINE@ ]; then
	echo "$0: this tarball is for @MACHINE@, but the host is $(uname -m); use the tarball for the host's architecture" >&2
	exit 1
fi
cd "$(dirname "$0")"
umask 022

# The rename leaves running servers with their old binary.
copy() {
	mkdir -p "$(dirname "$2")"
	cp -Pf "$1" "$2.new"
	mv -f "$2.new" "$2"
}
find bin sbin lib share ! -type d | while IFS= read -r file; do copy "$file" "$root/usr/local/$file"; done
find etc var -type d | while IFS= read -r dir; do mkdir -p "$root/$dir"; done
find etc -type f | while IFS= read -r file; do [ -e "$root/$file" ] || copy "$file" "$root/$file"; done
[ -z "$root" ] || exit 0

# mount(8) does not search /usr/local.
[ -e /sbin/mount.fuse.pstorage ] || ln -sf /usr/local/bin/pstorage /sbin/mount.fuse.pstorage
create_user
return_rings
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	systemctl --quiet enable pstorage-mdsd pstorage-csd pstorage-mounts
fi
echo "pstorage is installed in /usr/local."
[ ! -e /etc/pstorage/host.json ] || explain_host_restart
