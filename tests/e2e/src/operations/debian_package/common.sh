# Prepended to every script that the `debian-package` test runs in a clean system.
set -eu
cd /opt
export LC_ALL=C.UTF-8
steps=0
gateways="pstorage-nbd@testcl pstorage-vhost-user@vm-1 pstorage-iscsi@store"

# must CODE TEXT COMMAND...: checks that the command exits with CODE and that its output contains TEXT.
must() {
	code=$1 words=$2
	shift 2
	output=$("$@" 2>&1 </dev/null) && got=0 || got=$?
	if [ "$got" -ne "$code" ] || { [ -n "$words" ] && ! printf '%s' "$output" | grep -qF -- "$words"; }; then
		echo "\`$*\` exited with $got and printed: $output; expected: $code, \`$words\`" >&2
		exit 1
	fi
	steps=$((steps + 1))
}
# Checks that no file of the package remains anywhere.
nothing_left() {
	left=$(find / -xdev -name '*pstorage*' -not -path '/proc/*' -not -path '/opt/*' -not -path '/tmp/*')
	must 0 "" test -z "$left"
}
# Creates a single-host cluster as in the manual, reading the password from a file.
cluster() {
	echo secret >password
	must 0 "service pstorage-mdsd start" \
		sh -c 'pstorage -c testcl make-mds -I -P -a 192.168.0.1 -r /var/lib/pstorage/mds <password'
	must 0 "" service pstorage-mdsd start
	must 0 "service pstorage-csd start" pstorage -c testcl make-cs -r /var/lib/pstorage/cs
	must 0 "" service pstorage-csd start
	must 0 "active" pstorage status
	for server in mds cs; do
		must 0 "_pstorage" stat -c %U "/proc/$(cat /var/lib/pstorage/$server/lock)"
	done
	mkdir -p /mnt/testcl
	echo "pstorage://testcl /mnt/testcl fuse.pstorage nofail,_netdev 0 0" >>/etc/fstab
}
# Checks that the gateways have opened their volumes and sockets.
gateways_serve() {
	# An iSCSI gateway restarts when the agent does.
	for _ in $(seq 600); do
		ss -ltn | grep -q 127.0.0.2:3260 && break
		sleep 0.1
	done
	for socket in nbd/testcl vhost-user/vm-1; do
		must 0 "srw-rw---- libvirt-qemu" stat -c "%A %G" "/run/pstorage/$socket.sock"
		must 0 "" setpriv --reuid nobody --regid libvirt-qemu --clear-groups test -w "/run/pstorage/$socket.sock"
	done
	must 0 "127.0.0.2:3260" ss -ltn
	must 1 "it is attached" pstorage volume delete vm-1
}
# Checks that running servers and open files survive a package upgrade.
upgrade() {
	exec 7>/mnt/testcl/open
	before=$(pstorage service mdsd status; pstorage service csd status)
	must 0 "keep running the old binary" dpkg -i pstorage.deb
	must 0 "$before" sh -c 'pstorage service mdsd status; pstorage service csd status'
	echo after >&7
	exec 7>&-
	must 0 "after" cat /mnt/testcl/open
}
