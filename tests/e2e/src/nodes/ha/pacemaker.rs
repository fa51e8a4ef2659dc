//! Debian's corosync and Pacemaker on three hosts, with their default timeouts.
//!
//! The service's agent and the fence agent are minimal scripts, and the state is on tmpfs, so that none of them adds time.

use super::comparison::{HOSTS, Manager};
use super::echo::ADDRESS;
use crate::nodes::{POLL_INTERVAL, TIMEOUT};
use anyhow::{Context, Result};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use testkit::hosts::{HostOptions, Hosts, address};
use testkit::process::wait_until;
use testkit::tools::require_program;

/// `$1` is the directory with the scripts.
const PREPARE: &str = r#"set -e
for dir in /run /var/log /var/lib/corosync /var/lib/pacemaker /etc/corosync; do mount -t tmpfs -o mode=755 tmpfs $dir; done
mkdir -p /run/resource-agents /var/log/pacemaker
(cd /var/lib/pacemaker && mkdir blackbox cib cores pengine)
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker
cp "$1/corosync.conf" /etc/corosync/
mount --bind "$1/agent" /usr/lib/ocf/resource.d/heartbeat/anything
mount --bind "$1/fence" /usr/sbin/fence_dummy
"#;

const AGENT: &str = r#"#!/bin/sh
case $1 in
start) setsid "$OCF_RESKEY_binfile" ha-echo >/dev/null 2>&1 & echo $! >/run/echo.pid ;;
stop) kill -9 $(cat /run/echo.pid); rm -f /run/echo.pid ;;
monitor) kill -0 $(cat /run/echo.pid) || exit 7 ;;
meta-data) echo '<resource-agent name="anything"><version>1.0</version><parameters/><actions/></resource-agent>' ;;
esac 2>/dev/null
"#;

/// Confirms at once that a host is off if the test has cut its power.
const FENCE: &str = r#"#!/bin/sh
while IFS== read -r name value; do
	case $name in action) action=$value ;; nodename) node=$value ;; esac
done
case $action in
metadata) echo '<resource-agent name="fence_dummy"><parameters/><actions><action name="reboot"/></actions></resource-agent>' ;;
reboot | off) test -e "DIR/off-$node" ;;
esac
"#;

/// The monitor interval is the one that the agents' metadata suggest.
const CONFIGURATION: &str = r#"<configuration><crm_config/><nodes/><resources>
<primitive id="fence" class="stonith" type="fence_dummy"><instance_attributes id="f">
<nvpair id="f1" name="pcmk_host_list" value="host1 host2 host3"/></instance_attributes></primitive>
<group id="echo"><meta_attributes id="m"><nvpair id="m1" name="resource-stickiness" value="200"/></meta_attributes>
<primitive id="vip" class="ocf" provider="heartbeat" type="IPaddr2">
<instance_attributes id="v"><nvpair id="v1" name="ip" value="ADDRESS"/></instance_attributes>
<operations><op id="v2" name="monitor" interval="10s"/></operations></primitive>
<primitive id="server" class="ocf" provider="heartbeat" type="anything">
<instance_attributes id="s"><nvpair id="s1" name="binfile" value="PROGRAM"/></instance_attributes>
<operations><op id="s2" name="monitor" interval="10s"/></operations></primitive>
</group></resources><constraints/></configuration>"#;

pub struct Pacemaker(Hosts);

impl Pacemaker {
    pub fn start(dir: &Path) -> Result<Pacemaker> {
        for (program, package) in
            [("corosync", "corosync"), ("pacemakerd", "pacemaker"), ("crm_mon", "pacemaker-cli-utils")]
        {
            require_program(program, package)?;
        }
        let mut cluster = Pacemaker(Hosts::new(dir, HOSTS, &HostOptions::default())?);
        let node = |n| format!("node {{\nname: host{n}\nnodeid: {n}\nring0_addr: {}\n}}\n", address(n));
        let corosync = format!(
            "totem {{\nversion: 2\ncluster_name: debian\ncrypto_cipher: none\ncrypto_hash: none\n}}\n\
             system {{\nmove_to_root_cgroup: no\n}}\nlogging {{\nto_stderr: yes\n}}\n\
             quorum {{\nprovider: corosync_votequorum\n}}\nnodelist {{\n{}}}\n",
            (1..=HOSTS).map(node).collect::<String>()
        );
        let program = std::env::current_exe()?.display().to_string();
        for (name, text) in [
            ("corosync.conf", corosync),
            ("agent", AGENT.into()),
            ("fence", FENCE.replace("DIR", &dir.display().to_string())),
            ("cib.xml", CONFIGURATION.replace("ADDRESS", ADDRESS).replace("PROGRAM", &program)),
        ] {
            std::fs::write(dir.join(name), text)?;
            std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o755))?;
        }
        (1..=HOSTS).try_for_each(|host| cluster.start_daemons(host))?;
        cluster.settle()?;
        let file = dir.join("cib.xml").display().to_string();
        cluster.sh(&format!("cibadmin --modify --allow-create --scope configuration --xml-file {file}"))?;
        Ok(cluster)
    }

    pub fn version(&mut self) -> Result<String> {
        Ok(self.sh("pacemakerd --version")?.lines().next().unwrap_or_default().into())
    }

    fn sh(&mut self, script: &str) -> Result<String> {
        Ok(self.0.host(1).run_ok(&["sh", "-c", script], TIMEOUT)?.stdout)
    }

    fn start_daemons(&mut self, number: usize) -> Result<()> {
        let dir = self.0.dir().display().to_string();
        let host = self.0.host(number);
        host.run_ok(&["sh", "-c", PREPARE, "sh", &dir], TIMEOUT)?;
        for daemon in ["corosync", "pacemakerd"] {
            let mut command = host.command(daemon)?;
            command.arg("-f");
            host.spawn(daemon, command)?;
            wait_until("corosync", TIMEOUT, || host.run_ok(&["corosync-cfgtool", "-s"], TIMEOUT).is_ok())?;
        }
        Ok(())
    }
}

impl Manager for Pacemaker {
    fn hosts(&mut self) -> &mut Hosts {
        &mut self.0
    }

    fn cut_power(&mut self, host: usize) -> Result<()> {
        self.0.power_cut(host)?;
        Ok(std::fs::write(self.0.dir().join(format!("off-host{host}")), "")?)
    }

    fn restart(&mut self, host: usize) -> Result<()> {
        std::fs::remove_file(self.0.dir().join(format!("off-host{host}")))?;
        self.0.start(host)?;
        self.start_daemons(host)
    }

    fn set_standby(&mut self, host: usize, is_on: bool) -> Result<()> {
        self.sh(&format!("crm_attribute --node host{host} --name standby --update {is_on}")).map(drop)
    }

    fn forget_failures(&mut self) -> Result<()> {
        self.sh("crm_resource --cleanup").map(drop)
    }

    fn settle(&mut self) -> Result<()> {
        let mut status = String::new();
        let waited = wait_until("Pacemaker to settle", TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL);
            status = self
                .sh("crm_mon -1 && timeout 3 sh -c 'crmadmin -S $(crmadmin -qD)' 2>&1")
                .unwrap_or_else(|e| e.to_string());
            status.contains("Online: [ host1 host2 host3 ]") && status.contains("S_IDLE")
        });
        waited.map(drop).context(status)
    }
}
