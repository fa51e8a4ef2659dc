# Adds what the hosts need to the Debian system in which it runs. No service is started meanwhile.
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
mkdir -p /etc/postgresql-common
echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf
export DEBIAN_FRONTEND=noninteractive
apt-get -qq update
apt-get -qq install --no-install-recommends -o Dpkg::Options::=--force-confold -o Dpkg::Options::=--force-unsafe-io \
	dbus e2fsprogs fuse3 libvirt-clients libvirt-daemon-system openssh-server postgresql procps qemu-system-x86
apt-get clean
rm /usr/sbin/policy-rc.d
systemctl enable systemd-networkd
systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer man-db.timer console-getty.service

# The hosts reach only each other, and take the names from /etc/hosts.
: >/etc/resolv.conf
: >/etc/machine-id
rm -f /var/lib/dbus/machine-id

# Live migration logs in as root.
mkdir -m 700 -p ~root/.ssh
ssh-keygen -q -t ed25519 -N '' -f ~root/.ssh/id_ed25519
cp ~root/.ssh/id_ed25519.pub ~root/.ssh/authorized_keys
echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >~root/.ssh/known_hosts

# A container has no security module and no cgroup controllers. All hosts would report the same hardware UUID.
cat >>/etc/libvirt/qemu.conf <<END
security_driver = "none"
remember_owner = 0
namespaces = []
cgroup_controllers = []
max_core = 0
END
echo 'host_uuid_source = "machine-id"' >>/etc/libvirt/libvirtd.conf

# The sandbox of these units mounts /proc again, which would show the boot id of the machine instead of the container's. The file that
# systemd-nspawn has mounted there is deleted, and so can be neither the source nor the target of another mount.
id=/proc/sys/kernel/random/boot_id
cat >/etc/systemd/system/boot-id.service <<END
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -ec 'cat $id >/run/boot_id; while umount -q $id; do :; done; mount --bind -r /run/boot_id $id'
[Install]
WantedBy=sysinit.target
END
systemctl enable boot-id.service
for unit in agent csd@ mdsd@ nbd@ web@; do
	mkdir -p /etc/systemd/system/pstorage-$unit.service.d
	printf '[Service]\nBindReadOnlyPaths=/run/boot_id:%s\n' $id >/etc/systemd/system/pstorage-$unit.service.d/boot-id.conf
done

# A container has no udev. Mapped volumes are loop devices, because the container has no other driver.
for n in $(seq 0 255); do echo "b /dev/loop$n 0660 root disk - 7:$n"; done >/etc/tmpfiles.d/loop.conf
