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
for gateway in $gateways; do
	old=$(server "$gateway")
	kill -9 "$old"
	expect_restart "$gateway" "$old"
done
must 0 "" systemctl restart pstorage-agent
gateways_serve

# The HA manager runs in its own unit, and takes over a unit and an init script.
cat >/etc/systemd/system/clock.service <<END
[Service]
ExecStart=/bin/sleep infinity
Restart=always
END
cat >/etc/init.d/marker <<'END'
#!/bin/sh
case $1 in start) touch /run/marker ;; stop) rm -f /run/marker ;; status) test -e /run/marker || exit 3 ;; esac
END
chmod +x /etc/init.d/marker
cat >cib.xml <<END
<cib validate-with="pacemaker-3.9"><configuration><crm_config/><nodes/><resources><group id="both">
<primitive id="marker" class="lsb" type="marker"/><primitive id="clock" class="systemd" type="clock">
<operations><op id="m" name="monitor" interval="1s"/></operations></primitive>
</group></resources><constraints/></configuration></cib>
END
must 0 "Setting up pstorage-crm" dpkg -i pstorage-crm.deb
must 0 "" systemctl daemon-reload
must 0 "running" pstorage ha import cib.xml
must 0 "clock (systemd:clock): Started" crm_mon -r -1
must 0 "" test -e /run/marker
old=$(server clock)
kill -9 "$old"
expect_restart clock "$old"
must 0 "monitor of clock" pstorage ha history clock
# A service has neither the priority of the manager nor its protection from the OOM killer.
must 0 "running" pstorage ha add plain -- sh -c 'echo $(nice) $(cat /proc/self/oom_score_adj) >/run/plain; exec sleep infinity'
must 0 "" grep -x "0 0" /run/plain
must 0 "removed" pstorage ha remove plain
must 0 "" systemctl stop pstorage-ha
must 3 "inactive" systemctl is-active clock
must 1 "" test -e /run/marker
must 0 "" systemctl start pstorage-ha
expect_restart clock 0
# The next agent adopts the resources of one that is restarted or killed.
kill_agent() {
	old_agent=$(server pstorage-agent)
	kill -9 "$old_agent"
	expect_restart pstorage-agent "$old_agent"
}
expect_adoptions() {
	for _ in $(seq 600); do
		[ "$(journalctl -u pstorage-ha | grep -c "has adopted")" -lt "$1" ] || break
		sleep 0.1
	done
	must 0 "" test "$(journalctl -u pstorage-ha | grep -c "has adopted") $(server clock)" = "$1 $clock"
}
must 0 "running" pstorage ha start both
clock=$(server clock)
must 0 "" systemctl restart pstorage-agent
expect_adoptions 1
must 0 "" systemctl stop pstorage-iscsi@store
kill_agent
expect_adoptions 2
must 0 "" sh -c '! pstorage get-event --kind node-fenced | grep "is fenced"'
# The iSCSI gateway holds locks and outlives the agent, so now the node is fenced. Each gateway returns in its own process.
must 0 "" systemctl start pstorage-iscsi@store
gateway_pids() { for gateway in $gateways; do server "$gateway"; done | xargs; }
old_gateways=$(gateway_pids)
kill_agent
expect_restart clock "$clock"
must 0 "is fenced" pstorage get-event --kind node-fenced
for gateway in $gateways; do
	for _ in $(seq 600); do
		journalctl -u "$gateway" | sed -n '/has rejoined after a fence/,$p' | grep -q Serving && break
		sleep 0.1
	done
	must 0 "has rejoined after a fence" journalctl -u "$gateway"
done
# The node has run its resources again, so its mount is back.
must 0 "" ls /mnt/testcl
gateways_serve
must 0 "" test "$(gateway_pids)" = "$old_gateways"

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
