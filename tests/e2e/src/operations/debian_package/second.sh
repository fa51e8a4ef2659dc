# Runs after a clean reboot of the systemd container. The servers and the mount must come up automatically.
for _ in $(seq 600); do
	grep -q " /mnt/testcl " /proc/mounts && break
	sleep 0.1
done
must 0 "here" cat /mnt/testcl/test
must 0 "last words" cat /mnt/testcl/last
must 0 "is running, pid" pstorage service mdsd status
must 0 "is running, pid" pstorage service csd status
must 0 "" sh -c '! systemctl --failed --no-legend | grep pstorage'
must 0 "" systemctl is-active $gateways
gateways_serve
must 0 "" pstorage lock run backup -- true
must 0 "has left: its agent was stopped" pstorage get-event --kind node
must 0 "both: running" pstorage ha start both
must 0 "" systemctl is-active clock
must 0 "Removing pstorage-crm" dpkg -P pstorage-crm

must 1 "systemctl stop pstorage-iscsi@store.service" dpkg -r pstorage
must 0 "" systemctl stop $gateways
exec 8</mnt/testcl/test
must 1 "fuser -vm /mnt/testcl" dpkg -r pstorage
exec 8<&-
must 0 "Removing pstorage" dpkg -r pstorage
must 3 "inactive" systemctl is-active clock
must 3 "inactive" systemctl is-active pstorage-csd@var-lib-pstorage-cs
rm -rf /var/lib/pstorage/cs /var/lib/pstorage/mds
# The servers are still registered, and their disks might only be unmounted.
must 0 "rm -r /etc/pstorage" dpkg -P pstorage
rm -r /etc/pstorage
nothing_left
echo "steps: $steps"
