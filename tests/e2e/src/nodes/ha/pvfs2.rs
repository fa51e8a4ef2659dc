//! Five hosts run four PVFS2 server groups from a configuration in Heartbeat's dialect. The fifth is a spare.
//!
//! The real `fence_apc_snmp` switches a power strip that is simulated behind `snmpd`. `pvfs2-server` is a stand-in.

use super::{FAULTS, Fault, WRITER, describe_outages, ensure_sequential};
use crate::nodes::{Fixture, TIMEOUT, cluster_name};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::process::{Process, wait_until};
use testkit::product::Product;
use testkit::tools::require_program;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 5;
const GROUPS: [&str; 4] = ["server0", "server1", "server2", "server3"];
/// Exceeds the failover budget.
const OBSERVATION: Duration = Duration::from_secs(10);

/// The arguments are `-p PIDFILE`, the file of acknowledgements, and the mount point.
const SERVER: &str = r#"#!/bin/sh
case $1 in
-p) "$0" --run "$4" "$3" </dev/null >/dev/null 2>&1 & echo $! >"$2" ;;
--run) shift; . "${0%/*}/writer" ;;
esac
"#;

/// An APC MasterSwitch for the `pass` directive. An outlet is off once the test has renamed `cut-N` to `off-N`.
const POWER_STRIP: &str = r#"#!/bin/sh
cd "${0%/*}/.."
table=.1.3.6.1.4.1.318.1.1.4.4.2.1 n=${2##*.}
case "$1 $2" in
"-n $table.4") printf '%s\n' $table.4.1 string host1 ;;
"-n $table.4."[1-4]) printf '%s\n' $table.4.$((n + 1)) string host$((n + 1)) ;;
"-g $table.3."?) printf '%s\n' "$2" integer $([ -e off-$n ] && echo 2 || echo 1) ;;
"-s $table.3."?) if [ "$4" = 2 ]; then touch cut-$n; else rm -f off-$n; fi ;;
esac
"#;

fn pairs(id: &str, pairs: &[(&str, &str)]) -> String {
    let pair = |(name, value): &(&str, &str)| format!(r#"<nvpair id="{id}_{name}" name="{name}" value="{value}"/>"#);
    let pairs: String = pairs.iter().map(pair).collect();
    format!(r#"<instance_attributes id="{id}_iattr"><attributes>{pairs}</attributes></instance_attributes>"#)
}

fn configuration(fx: &Fixture) -> String {
    let (mut resources, mut constraints) = (String::new(), String::new());
    for (index, name) in GROUPS.into_iter().enumerate() {
        let (host, ip) = (format!("host{}", index + 1), format!("192.168.0.10{index}"));
        let (point, pidfile) = (format!("/mnt/{name}"), format!("/run/{name}.pid"));
        let acknowledgements = fx.file(&format!("{name}.acked")).display().to_string();
        let primitive = |suffix: &str, provider: &str, kind: &str, parameters: &[(&str, &str)]| {
            let id = format!("{name}_{suffix}");
            let monitor = format!(
                r#"<operations><op id="{id}_monitor" name="monitor" interval="2s" timeout="30s"/></operations>"#
            );
            let monitor = if ["fs", "daemon"].contains(&suffix) { &monitor } else { "" };
            let parameters = pairs(&id, parameters);
            format!(
                r#"<primitive id="{id}" class="ocf" provider="{provider}" type="{kind}">{parameters}{monitor}</primitive>"#
            )
        };
        let daemon = [
            ("fsconfig", &*acknowledgements),
            ("serverconfig", &point),
            ("port", "3334"),
            ("pidfile", &pidfile),
            ("ip", &ip),
        ];
        let members = [
            primitive(
                "notify",
                "external",
                "PVFS2-notify",
                &[("firsthost", &host), ("fsname", "pvfs2-ha"), ("title", name)],
            ),
            primitive("address", "heartbeat", "IPaddr2", &[("ip", &ip), ("cidr_netmask", "24")]),
            primitive("fs", "external", "Filesystem", &[("volume", name), ("directory", &point), ("format", "ext4")]),
            primitive("daemon", "external", "PVFS2", &daemon),
        ];
        resources += &format!(r#"<group id="{name}">{}</group>"#, members.concat());
        constraints += &format!(r#"<rsc_location id="{name}_home" rsc="{name}" node="{host}" score="100"/>"#);
    }
    let ports = "host1:1;host2:2;host3:3;host4:4;host5:5";
    let device = [("ip", "192.168.0.254"), ("community", "private"), ("snmp_version", "1"), ("pcmk_host_map", ports)];
    format!(
        r#"<cib><configuration><crm_config><cluster_property_set id="options"><attributes>
        <nvpair id="quorum" name="no-quorum-policy" value="freeze"/>
        <nvpair id="stickiness" name="default-resource-stickiness" value="200"/>
        <nvpair id="timeout" name="default-action-timeout" value="90s"/>
        </attributes></cluster_property_set></crm_config><nodes/><resources>{resources}
        <primitive id="strip" class="stonith" type="fence_apc_snmp">{}</primitive>
        </resources><constraints>{constraints}</constraints></configuration></cib>"#,
        pairs("strip", &device)
    )
}

struct Test {
    fx: Fixture,
    is_on: [bool; HOSTS + 1],
    fences: usize,
}

impl Test {
    /// Acts as the power strip until `is_done`.
    fn serve_until(&mut self, what: &str, mut is_done: impl FnMut(&Test) -> bool) -> Result<()> {
        wait_until(what, TIMEOUT, || {
            for host in 1..=HOSTS {
                let request = self.fx.file(&format!("cut-{host}"));
                if request.exists() && self.cut(host).is_ok() {
                    self.fences += usize::from(std::fs::rename(request, self.fx.file(&format!("off-{host}"))).is_ok());
                }
            }
            is_done(self)
        })?;
        Ok(())
    }

    fn cut(&mut self, host: usize) -> Result<()> {
        if std::mem::take(&mut self.is_on[host]) { self.fx.hosts.power_cut(host) } else { Ok(()) }
    }

    fn host_of(&self, group: &str) -> Result<usize> {
        self.fx.wait_for_new_instance(group, "")
    }

    /// Waits until a group writes again on a host that is on.
    fn await_recovery(&mut self, group: &str, before: &str) -> Result<()> {
        let instance = |text: &str| text.lines().last().map(|line| super::instance_of(line).to_owned());
        self.serve_until(&format!("{group} to recover"), |test| {
            instance(&test.fx.acknowledged(group)) != instance(before)
        })
    }

    fn restart_hosts(&mut self) -> Result<()> {
        let off: Vec<usize> = (1..=HOSTS).filter(|host| !self.is_on[*host]).collect();
        for &host in &off {
            self.fx.hosts.start(host)?;
            self.fx.cluster.start_all(&mut self.fx.hosts, host)?;
        }
        for host in off {
            self.fx.start_ha_agent(host)?;
            self.is_on[host] = true;
        }
        self.fx.wait_all_running(1, HOSTS)?;
        self.fx.cluster.wait_healthy(&mut self.fx.hosts, 1).map(drop)
    }

    fn check(&mut self) -> Result<usize> {
        let mut lines = 0;
        for group in GROUPS {
            let before = self.fx.acknowledged(group);
            self.serve_until(&format!("{group} to write"), |test| test.fx.acknowledged(group) != before)?;
            ensure_sequential(&format!("the acknowledgements of {group}"), &self.fx.acknowledged(group))?;
            lines += self.fx.check_journal(self.host_of(group)?, group)?;
        }
        Ok(lines)
    }
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    for (program, package) in [("fence_apc_snmp", "fence-agents"), ("snmpd", "snmpd"), ("snmpset", "snmp")] {
        require_program(program, package)?;
    }
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), HOSTS, &HostOptions::default())?;
    let cluster = Cluster::create(&mut hosts, &product, &cluster_name(), "3:1")?;
    cluster.write_bootstrap_list(&mut hosts, &[1, 2, 3, 4, 5])?;
    for host in 2..=HOSTS {
        cluster.make_mds_only(&mut hosts, host, "mds", 2510)?;
        cluster.start(&mut hosts, host, "mds")?;
    }
    cluster.wait_voters(&mut hosts, 1, HOSTS)?;
    let mut fx = Fixture { hosts, cluster };
    for (name, script) in [("writer", WRITER), ("pvfs2-server", SERVER), ("strip", POWER_STRIP)] {
        fx.install(name, script)?;
    }
    let pass = format!("pass .1.3.6.1.4.1.318 {}", fx.file("bin/strip").display());
    std::fs::write(fx.file("snmpd.conf"), format!("rwcommunity private\n{pass}\n"))?;
    let mut snmpd = fx.hosts.bridge().command("snmpd");
    snmpd.args(["-f", "-Lo", "-C", "-m", "", "-c"]).arg(fx.file("snmpd.conf")).arg("192.168.0.254");
    snmpd.env("SNMP_PERSISTENT_DIR", fx.file("snmp"));
    let mut strip = Process::start("snmpd", snmpd, &fx.file("snmpd.log"))?;
    strip.wait_for("NET-SNMP version", 0, TIMEOUT)?;
    (1..=HOSTS).try_for_each(|host| fx.start_ha_agent(host))?;
    GROUPS.iter().try_for_each(|group| fx.run(1, &format!("volume create {group} --size 32M")).map(drop))?;
    std::fs::write(fx.file("cib.xml"), configuration(&fx))?;
    fx.run(1, &format!("ha import {}", fx.file("cib.xml").display()))?;
    fx.wait_all_running(1, HOSTS)?;

    let (mut test, mut outages) = (Test { fx, is_on: [true; HOSTS + 1], fences: 0 }, Vec::new());
    for round in 0..a.rounds.unwrap_or(4) as usize {
        let (fault, group) = (FAULTS[round % 4], GROUPS[(round + round / 4) % 4]);
        let (lost, before, fences) = (test.host_of(group)?, test.fx.acknowledged(group), test.fences);
        let started = test.fx.inject(fault, lost, group)?;
        test.is_on[lost] = fault != Fault::PowerCut;
        test.await_recovery(group, &before).with_context(|| format!("after {fault:?} on host{lost}"))?;
        outages.push((fault, started.elapsed()));
        ensure!(fault == Fault::StorageLoss || test.fences > fences, "{group} was recovered without a power fence");
        let host = test.host_of(group)?;
        let is_alone = GROUPS.iter().filter(|other| test.host_of(other).ok() == Some(host)).count() == 1;
        let is_expected = is_alone || host == lost || GROUPS.get(host - 1) == Some(&group);
        ensure!(is_expected, "{group} shares host{host}, which it does not prefer, although another is free");
        if fault == Fault::Partition {
            test.fx.hosts.reconnect(lost)?;
        }
        test.restart_hosts()?;
        test.check()?;
    }
    lose_several(&mut test)?;
    let (lines, fences) = (test.check()?, test.fences);
    drop((strip, test));
    work_dir.remove()?;
    Ok(format!("outages: {}; {fences} power fences; {lines} acknowledged writes survived", describe_outages(&outages)))
}

/// Everything runs without two hosts, and nothing without three.
fn lose_several(test: &mut Test) -> Result<()> {
    let busy = GROUPS.iter().map(|group| test.host_of(group)).collect::<Result<BTreeSet<usize>>>()?;
    ensure!(busy.len() >= 2, "all groups run on one host");
    busy.into_iter().take(2).try_for_each(|host| test.cut(host))?;
    test.check()?;

    test.cut(test.host_of(GROUPS[0])?)?;
    std::thread::sleep(OBSERVATION);
    let stopped = GROUPS.map(|group| test.fx.acknowledged(group));
    std::thread::sleep(OBSERVATION);
    ensure!(GROUPS.map(|group| test.fx.acknowledged(group)) == stopped, "a group runs without a majority");
    test.restart_hosts()
}
