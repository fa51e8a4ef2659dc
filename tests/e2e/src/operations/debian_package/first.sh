# Runs during the first boot of the systemd container.
# Configure the cluster's address together with the network on every boot.
cat >/etc/systemd/system/address.service <<END
[Unit]
DefaultDependencies=no
Before=network-online.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/ip address add 192.168.0.1/32 dev lo
[Install]
WantedBy=network-online.target
END
systemctl --quiet enable --now address

server() {
	systemctl show -p MainPID --value "$1"
}
# expect_restart SERVICE PID: checks that the service is running with a different PID within a minute.
expect_restart() {
	for _ in $(seq 600); do
		now=$(server "$1")
		if [ "$now" != 0 ] && [ "$now" != "$2" ] && systemctl --quiet is-active "$1"; then
			steps=$((steps + 1))
			return
		fi
		sleep 0.1
	done
	echo "$1 was not restarted" >&2
	exit 1
}

must 0 "Setting up pstorage" dpkg -i pstorage.deb
must 0 "" service pstorage-mdsd start
must 3 "inactive" systemctl is-active pstorage-mdsd
cluster
csd=pstorage-csd@var-lib-pstorage-cs
mdsd=pstorage-mdsd@var-lib-pstorage-mds
must 0 "is listening on 192.168.0.1" systemctl status "$csd"
must 0 "" systemctl daemon-reload
must 0 "" mount /mnt/testcl
echo here >/mnt/testcl/test

# Gateways run in their units, give QEMU's group access, and outlive an upgrade.
groupadd --system libvirt-qemu
must 0 "" pstorage volume create vm-1 --size 1G
must 0 "" pstorage iscsi create -n store
must 0 "" pstorage iscsi lun-add -t store -l 0 -s 1G
must 1 "Assertion failed" systemctl start pstorage-iscsi@store
echo "OPTIONS=--portal 127.0.0.1 --portal 127.0.0.2" >/etc/pstorage/iscsi/store.conf
must 0 "" systemctl enable --now $gateways
must 0 "" systemctl enable --now pstorage-agent
must 0 "" pstorage lock run backup -- true
gateway_pids=$(systemctl show -p MainPID $gateways)
upgrade
must 0 "" pstorage service csd restart
must 0 "" test "$gateway_pids" = "$(systemctl show -p MainPID $gateways)"
for gateway in $gateways pstorage-agent; do
	old=$(server "$gateway")
	kill -9 "$old"
	expect_restart "$gateway" "$old"
done
gateways_serve

# The unit must be allowed to write to its journal directory, both now and after the next boot.
mkdir "/srv/fast disk"
must 0 "" pstorage service csd stop /var/lib/pstorage/cs
must 0 "/srv/fast disk" pstorage configure-cs -r /var/lib/pstorage/cs -a "/srv/fast disk" -s 72
must 0 "" pstorage service csd start /var/lib/pstorage/cs

# systemd must restart servers that crash or hang.
old=$(server $csd)
kill -9 "$old"
expect_restart $csd "$old"
mkdir -p /run/systemd/system/pstorage-mdsd@.service.d
printf '[Service]\nWatchdogSec=10\n' >/run/systemd/system/pstorage-mdsd@.service.d/short.conf
must 0 "" systemctl daemon-reload
must 0 "" pstorage service mdsd restart testcl
old=$(server $mdsd)
sleep 25
must 0 "$old" systemctl show -p MainPID --value $mdsd
kill -STOP "$old"
expect_restart $mdsd "$old"

must 0 "here" cat /mnt/testcl/test
must 0 "cs-started: chunk server 1025" journalctl -t pstorage-event
must 0 "" service pstorage-csd reload
must 0 "" service pstorage-csd restart
# This write is not synced explicitly. A clean shutdown must persist it.
echo "last words" >/mnt/testcl/last
echo "steps: $steps"
