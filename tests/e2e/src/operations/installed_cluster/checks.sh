# Bash functions for a host of the `installed-cluster` test.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root
cd /root
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
set -E

eventually() {
	local deadline=$((SECONDS + 300))
	until "$@" >last-output 2>&1; do
		[ $SECONDS -lt $deadline ] || { cat last-output; false; }
		sleep 0.5
	done
}
has_nothing_to_do() { pstorage status | tee /dev/stderr | grep 'nothing to do'; }
has_file() { pstorage fs cat /file | cmp - /bin/bash; }
# Prints the process ids of a pstorage command.
pids() { grep -lzx -e "[${1:0:1}]${1:1}" /proc/[0-9]*/cmdline 2>/dev/null | cut -d/ -f3; }
dashboard_serves() {
	(
		exec 3<>/dev/tcp/127.0.0.1/2520
		printf 'GET %s HTTP/1.1\r\nHost: localhost\r\n%bConnection: close\r\n\r\n' "$1" "${2:-}" >&3
		head -n 1 <&3 | grep ' 200 '
	)
}

expect_services() {
	eventually pstorage service host status
	eventually dashboard_serves /status.json
	eventually test -S /run/pstorage/nbd/mycl.sock
	eventually has_file
	eventually pstorage lock run check -- true
	for command in mdsd csd web; do
		test "$command $(stat -c %U "/proc/$(pids $command)")" = "$command _pstorage"
	done
}

expect_units() {
	expect_services
	eventually systemctl is-system-running
	for unit in mdsd csd agent ha disks host-manager nbd@mycl web@mycl; do
		eventually systemctl is-active pstorage-$unit
	done
	findmnt /dev/vdb
	dashboard_serves /api/v1/volumes "Authorization: Bearer $(cat token)\r\n"
}

expect_reloads() {
	systemctl reload pstorage-mdsd pstorage-csd pstorage-web@mycl
	for unit in mdsd csd; do
		eventually sh -c "journalctl -b -u 'pstorage-$unit@*' | grep reloaded"
	done
	test "$(stat -c %U /var/lib/pstorage-web/mycl)" = _pstorage
}

# Containers usually lack this capability, without which root sees less of another user's processes.
expect_control_without_ptrace() {
	local host="setpriv --bounding-set -sys_ptrace pstorage service host"
	pstorage service host stop
	$host start
	eventually dashboard_serves /status.json
	eventually $host status
	$host stop
	for command in mdsd csd web; do test -z "$(pids $command)"; done
	$host start
	expect_services
}

# The removal is refused only while the gateway has a client.
expect_removal() {
	perl -MSocket -e 'socket(S, AF_UNIX, SOCK_STREAM, 0); connect(S, pack_sockaddr_un($ARGV[0])) or die $!;
		exec "dpkg", "-r", "pstorage" unless fork; wait' /run/pstorage/nbd/mycl.sock 2>&1 | grep "gateway has clients"
	pstorage service host status
	dpkg -P pstorage
	for command in mdsd csd web nbd agent host-manager; do test -z "$(pids $command)"; done
	test -f /etc/pstorage/clusters/mycl/auth_digest.key
	test -z "$(find /etc -name 'pstorage-*' -o -name '[SK]??pstorage-*')"
}

# The emulated machine has no network card.
configure_machine() {
	echo host1 >/etc/hostname
	cat >/etc/systemd/system/address.service <<-END
		[Unit]
		DefaultDependencies=no
		Before=network-online.target
		[Service]
		Type=oneshot
		RemainAfterExit=yes
		ExecStart=/bin/ip address add 192.168.0.1/32 dev lo
		[Install]
		WantedBy=network-online.target multi-user.target
	END
	systemctl --quiet enable address
}
