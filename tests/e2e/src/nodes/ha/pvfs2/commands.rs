//! Runs each HA command and each of Pacemaker's tools on the five hosts, and checks its effect.

use super::super::libvirt::MIGRATION_URI;
use super::{HOSTS, Test};
use crate::nodes::cluster_name;
use anyhow::{Result, ensure};

const NAMES: [&str; 10] = [
    "pstorage",
    "attrd_updater",
    "cibadmin",
    "crm_attribute",
    "crm_mon",
    "crm_node",
    "crm_resource",
    "crm_standby",
    "crm_verify",
    "crmadmin",
];
const GUEST: &str =
    "<domain type='qemu'><name>tiny</name><memory unit='MiB'>16</memory><os><type>hvm</type></os></domain>";

impl Test {
    /// Runs a script on the first host, waits for what it has caused, and checks its output.
    fn expect(&mut self, script: &str, text: &str) -> Result<()> {
        let (tools, name) = (self.fx.file("tools").display().to_string(), cluster_name());
        let output =
            self.fx.sh(1, &format!("set -e; cd {tools}; export PATH={tools}:$PATH PSTORAGE_NAME={name}; {script}"))?;
        ensure!(output.contains(text), "`{script}` printed: {output}");
        let is_settled = |status: &serde_json::Value| {
            status["resources"].as_array().is_some_and(|all| all.iter().all(|resource| resource["settled"] == true))
        };
        self.fx.wait_ha(1, "the cluster to settle", is_settled).map(drop)
    }

    fn is_listening(&mut self, host: usize) -> Result<bool> {
        Ok(self.fx.sh(host, "ss -ltn; ip -o address; cat /proc/mounts")?.contains("192.168.0.100"))
    }
}

pub(super) fn run(test: &mut Test) -> Result<()> {
    std::fs::create_dir(test.fx.file("tools"))?;
    NAMES.iter().try_for_each(|name| std::os::unix::fs::symlink("../../pstorage", test.fx.file("tools").join(name)))?;
    test.expect("crm_verify -L; crm_mon -r -1", "server0_daemon (ocf:external:PVFS2): Started host1")?;
    test.expect(
        "crm_mon --output-as=xml",
        r#"id="server3_fs" resource_agent="ocf:external:Filesystem" role="Started""#,
    )?;
    test.expect("crmadmin -D; crmadmin -S $(crmadmin -qD)", "S_IDLE")?;
    test.expect("crm_node -p", "host1 host2 host3 host4 host5")?;
    test.expect("pstorage ha explain server1", "host2")?;
    test.expect("pstorage ha what-if", "survive 10 of 10 double")?;
    test.expect("pstorage ha history server0", "start of server0_daemon on host5")?;
    test.expect(
        "attrd_updater -n pingd -U 7 -S status; until cibadmin -Q | grep pingd; do sleep 0.1; done",
        r#"value="7""#,
    )?;

    for (stop, start) in [
        ("crm_resource -r server0 -p target_role -v stopped", "crm_resource -r server0 -p target_role -v started"),
        ("pstorage ha stop server0", "pstorage ha start server0"),
        ("cibadmin -Q >cib.xml; pstorage ha stop server0", "cibadmin --replace --force --xml-file cib.xml"),
    ] {
        test.expect(stop, "")?;
        ensure!(!test.is_listening(1)?, "`{stop}` has left server0 running");
        test.expect(start, "")?;
        ensure!(test.host_of("server0")? == 1, "`{start}` has not started server0 on its host");
    }
    for (standby, online) in [
        ("crm_standby -N host1 -v on", "crm_standby -N host1 -v off"),
        ("pstorage ha node standby host1", "pstorage ha node online host1"),
    ] {
        test.expect(standby, "")?;
        ensure!(
            !test.is_listening(1)? && test.host_of("server0")? == HOSTS,
            "`{standby}` has not moved server0 to the spare"
        );
        test.expect(online, "")?;
        test.expect("pstorage ha move server0 host1; pstorage ha export | grep -c '<rsc_location'", "host1\n4")?;
    }
    test.expect("crm_attribute -t crm_config -n no-quorum-policy -v ignore; crm_mon -1", "for evaluation only")?;
    test.expect("crm_attribute -t crm_config -n no-quorum-policy -D", "")?;

    test.expect("pstorage ha add late -- test -e /nowhere || true; pstorage ha status", "start of late-process on")?;
    test.expect("crm_resource -r late-process -p command -v 'sleep 999'; pstorage ha cleanup late", "late: running")?;
    test.expect("pstorage ha remove late; ! pstorage ha status --json | grep late-process", "late: removed")?;

    (1..=HOSTS).try_for_each(|host| test.fx.start_libvirt(host))?;
    let add = format!("echo \"{GUEST}\" | pstorage ha add-vm - --shutdown-timeout 2 --migration-uri {MIGRATION_URI}");
    test.expect(&add, "tiny: running")?;
    ensure!(test.fx.hosts_with_guest(HOSTS, "tiny").len() == 1, "the guest does not run once");
    test.expect("pstorage ha remove tiny", "tiny: removed")?;
    ensure!(test.fx.hosts_with_guest(HOSTS, "tiny").is_empty(), "the guest has outlived its resource");
    Ok(())
}
