# Functions for the installation scripts of all packages, in which they replace the line #FUNCTIONS#.

create_user() {
	getent passwd _pstorage >/dev/null && return
	getent group _pstorage >/dev/null || groupadd --system _pstorage
	useradd --system --gid _pstorage --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin \
		--comment "pstorage servers" _pstorage
}

# A chunk server opens only a ring of its own user, and older releases run as root. Newer ones take their ring back.
return_rings() {
	find /dev/shm/pstorage -maxdepth 1 -type f -links 1 -user _pstorage -execdir chown -h 0:0 {} + 2>/dev/null || true
}

explain_host_restart() {
	echo "pstorage: the services of this host keep running the old binary. Restart one host at a time, and only while"
	echo "\`pstorage status\` reports a healthy cluster:"
	echo "  pstorage service host restart"
}

# A gateway must abort the removal: its guests would lose their disks with the servers, or at its next restart. The one that
# `init` or `join` has started does so only while it has clients, or has options with which it may serve TCP.
check_gateways() {
	cluster=$(sed -n 's/^ *"cluster": *"\(.*\)",\{0,1\} *$/\1/p' /etc/pstorage/host.json 2>/dev/null || true)
	idle=pstorage-nbd@$cluster.service
	socket=/run/pstorage/nbd/$cluster.sock
	# State 03 is a connected socket.
	if grep -s ' 03  *[0-9]* /' /proc/net/unix | grep -qF " $socket"; then
		echo "pstorage: the NBD gateway has clients; stop the users of $socket" >&2
		return 1
	fi
	if grep -qs '^ *OPTIONS=.' "/etc/pstorage/nbd/$cluster.conf"; then
		idle=
		if [ ! -d /run/systemd/system ] && pstorage service host status 2>/dev/null | grep -q 'NBD gateway is running'; then
			echo "pstorage: the NBD gateway is running; stop its users, and then run: pstorage service host stop" >&2
			return 1
		fi
	fi
	[ -d /run/systemd/system ] || return 0
	gateways=$(systemctl list-units --plain --no-legend --state=active,activating \
		'pstorage-nbd@*' 'pstorage-iscsi@*' 'pstorage-vhost-user@*' 'pstorage-map@*' |
		cut -d' ' -f1 | grep -vxF -e "$idle" | xargs)
	if [ -n "$gateways" ]; then
		echo "pstorage: gateways are running; stop their users, and then run: systemctl stop $gateways" >&2
		return 1
	fi
}

# Stops the dashboards, and all that `init` or `join` has set up.
stop_host() {
	[ ! -d /run/systemd/system ] || systemctl stop 'pstorage-web@*' >/dev/null 2>&1 || true
	[ ! -e /etc/pstorage/host.json ] || pstorage service host stop >/dev/null
}
