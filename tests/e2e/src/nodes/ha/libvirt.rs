//! Runs a libvirt daemon on a host, with all its files private to that host.

use crate::nodes::{Fixture, TIMEOUT};
use anyhow::Result;
use testkit::process::wait_until;
use testkit::tools::require_program;

/// The daemons listen only on the hosts' own network.
pub const MIGRATION_URI: &str = "qemu+tcp://%n/system";

const HOOK: &str = include_str!("../../../../../package/libvirt/pstorage");

/// `$1` is the host's number, `$2` a directory for what the hosts may share, and `$3` the hook. An overlay provides the mount points.
const START: &str = r#"set -e
mkdir -p /run/upper/etc /run/work/etc /run/etc-pstorage "$2"
mount --bind /etc/pstorage /run/etc-pstorage
cp /etc/hosts /run/upper/etc/
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper/etc,workdir=/run/work/etc /etc
mount --move /run/etc-pstorage /etc/pstorage
for dir in /var/lib /var/cache; do mount -t tmpfs tmpfs $dir; done
umount -Rl /sys/fs/cgroup
# libvirt would probe QEMU again for each call, because only the probe can open the device.
[ ! -e /dev/kvm ] || { install -m 600 /dev/null /run/no-kvm; mount --bind /run/no-kvm /dev/kvm; }
mkdir -p /etc/libvirt/hooks/qemu.d /var/cache/libvirt
printf %s "$3" >/etc/libvirt/hooks/qemu.d/pstorage
chmod +x /etc/libvirt/hooks/qemu.d/pstorage
mount --bind "$2" /var/cache/libvirt
getent group libvirt-qemu >/dev/null || echo 'libvirt-qemu:x:64055:' >>/etc/group
getent passwd libvirt-qemu >/dev/null || echo 'libvirt-qemu:x:64055:64055::/:/bin/false' >>/etc/passwd
cat >/etc/libvirt/qemu.conf <<END
user = "libvirt-qemu"
group = "libvirt-qemu"
stdio_handler = "file"
security_driver = "none"
dynamic_ownership = 0
remember_owner = 0
namespaces = []
cgroup_controllers = []
END
cat >/etc/libvirt/libvirtd.conf <<END
listen_tls = 0
listen_tcp = 1
auth_tcp = "none"
auth_unix_rw = "none"
host_uuid = "12345678-1234-4234-8234-12345678900$1"
END
exec libvirtd --listen
"#;

impl Fixture {
    /// The host must have its own `/run`.
    pub(super) fn start_libvirt(&mut self, host: usize) -> Result<()> {
        require_program("libvirtd", "libvirt-daemon")?;
        let mut command = self.hosts.host(host).command("sh")?;
        command.args(["-c", START, "sh", &host.to_string()]).arg(self.file("libvirt-cache"));
        command.arg(HOOK.replace("/usr/bin/pstorage", &self.cluster.exe().display().to_string()));
        self.hosts.host(host).spawn("libvirtd", command)?;
        // This also fills the cache of QEMU's capabilities.
        wait_until("libvirtd", TIMEOUT, || {
            self.sh(host, "virsh -c qemu:///system domcapabilities --virttype qemu").is_ok()
        })?;
        Ok(())
    }

    /// The hosts among the first `hosts` that are on and have the guest.
    pub(super) fn hosts_with_guest(&mut self, hosts: usize, name: &str) -> Vec<usize> {
        (1..=hosts).filter(|host| self.sh(*host, &format!("virsh domstate {name}")).is_ok()).collect()
    }
}
