
# The steps of the `encrypted-disks` test, which follow the functions of `installed-cluster`.
KEY=the-key-of-the-host-in-the-encryption-test

install_host() {
	dpkg -i /opt/pstorage.deb
	rm /opt/*.deb
	configure_machine
	echo host2 >/etc/hostname
	sed -i "s|^ExecStart=.*|ExecStart=/bin/sh -c 'modprobe virtio_net; ip address add 192.168.0.2/24 dev eth0; ip link set eth0 up'|" \
		/etc/systemd/system/address.service
	ln -s /dev/null /etc/systemd/network/99-default.link
	# An emulated CPU is too slow for services that the test does not need.
	systemctl --quiet mask pstorage-ha.service man-db.timer apt-daily.timer apt-daily-upgrade.timer getty-static.service
}

refused() {
	local text=$1
	shift
	if "$@" >last-output 2>&1; then false; fi
	grep -F -e "$text" last-output || { cat last-output; false; }
}
shows() {
	local text=$1
	shift
	"$@" 2>&1 | tee /dev/stderr | grep -F -e "$text"
}

add_key_command() {
	printf '%s\r\n' $KEY >/opt/key
	printf '#!/bin/sh\ntest "$1" = default && cat /opt/key\n' >/etc/pstorage/encryption-key-command
	chmod 700 /etc/pstorage/encryption-key-command
}

create_cluster() {
	local init="pstorage init mycl --address 192.168.0.2 --yes --encrypt --disk"
	refused 'has no encryption key `default`' $init /dev/vdb
	add_key_command
	refused 'directory on an unencrypted disk' $init /srv/disk
	test -z "$(wipefs /dev/vdb)"
	$init /dev/vdb
	eventually shows 'the disks of 1 of 1 chunk server and 1 of 1 metadata server' pstorage status
	cryptsetup open --test-passphrase /dev/vdb <<<$KEY
}

is_mixed() { { pstorage status --json || :; } | grep -F '"encryption-mixed"'; }
is_not_mixed() { ! is_mixed && shows 'the disks of 2 of 2 chunk servers' pstorage status; }

mix_and_follow_advice() {
	pstorage disk add --yes /dev/vdc
	eventually is_mixed
	grep -F '`pstorage disk replace --encrypt`' last-output
	pstorage disk replace --yes --encrypt /dev/vdc /dev/vdd
	eventually is_not_mixed
}

join_cluster() {
	add_key_command
	# On an emulated CPU, a session may expire. The command then asks to be run again.
	local join="pstorage join $1 --address 192.168.0.2 --yes --encrypt --disk /dev/vdb"
	$join || { systemctl stop pstorage-host-manager && $join; }
	systemctl --quiet disable --now pstorage-web@mycl pstorage-nbd@mycl
}

withhold_key() {
	mv /opt/key /opt/withheld
	sync
}

expect_late_unlock() {
	eventually systemctl is-active pstorage-host-manager
	shows 'encrypted disk is locked' pstorage service csd status
	refused 'encryption-key-command default` failed' pstorage disk unlock
	echo "another-$KEY" >/opt/key
	refused 'No key available' pstorage disk unlock
	test -z "$(ls /var/lib/pstorage/clusters/mycl)"
	mv /opt/withheld /opt/key
}

# Without the directory that shows systemd, the command unlocks the disk and starts the server itself.
restart_without_systemd() {
	pstorage service csd stop
	umount /var/lib/pstorage/disks/*
	cryptsetup close "pstorage-$(ls /var/lib/pstorage/disks)"
	mv /run/systemd/system /run/systemd/hidden
	pstorage service csd start
	findmnt /var/lib/pstorage/disks/*
	pstorage service csd stop
	mv /run/systemd/hidden /run/systemd/system
}

# A plain disk takes the place of the encrypted one, which is then encrypted again.
change_disks() {
	shows 'added already' pstorage disk add --yes /dev/vdb
	pstorage disk add --yes /dev/vdc
	refused 'has been added without encryption' pstorage disk add --encrypt /dev/vdc
	pstorage disk remove /dev/vdb
	eventually sh -c 'test -z "$(ls /sys/block/vdb/holders)"'
	refused 'it has the replicas of a chunk server' pstorage disk add --yes --encrypt /dev/vdb
	pstorage disk replace --yes --wipe --encrypt /dev/vdc /dev/vdb
}
