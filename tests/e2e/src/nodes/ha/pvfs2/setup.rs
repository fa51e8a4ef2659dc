//! The five hosts, their configuration, and the programs that stand in for PVFS2 and for a power strip.

use super::{GROUPS, HOSTS};
use crate::filesystem::databases::server::newest_bin_dir;
use crate::nodes::{Fixture, TIMEOUT, cluster_name};
use anyhow::Result;
use std::path::Path;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::process::Process;
use testkit::product::Product;
use testkit::tools::require_program;

/// `pvfs2-server` as a wrapper of PostgreSQL. Its last arguments are the start of file names outside the cluster, and the
/// mount point. All processes of an instance hold a lock there, and a second instance leaves a mark.
const SERVER: &str = r#"#!/bin/sh
case $1 in
-f) [ -d "$3/data" ] || { rm -rf "$3/new"; cp -a "${2%/*}/template" "$3/new" && mv "$3/new" "$3/data" && sync -f "$3"; } ;;
-p) "$0" --run "$3" "$4" </dev/null >>"$3.log" 2>&1 & echo $! >"$2" ;;
--run)
	exec 9>>"$2.lock"
	flock -n 9 || { touch "$2.twice"; rm "$2.lock"; exec 9>>"$2.lock"; flock 9; }
	rm -f "$3/data/postmaster.pid"
	setpriv --reuid postgres --regid postgres --init-groups @BIN@/postgres -D "$3/data" -k '' -h "$OCF_RESKEY_ip" \
		-p "$OCF_RESKEY_port" -c cluster_name="$(uname -n)" -c recovery_init_sync_method=syncfs -c shared_buffers=8MB &
	trap 'kill -INT $!' TERM
	wait; wait ;;
esac
"#;
const CHECK_SERVER: &str = "#!/bin/sh\nexec @BIN@/pg_isready -q -U postgres -h \"$2\" -p \"$8\"\n";

/// Creates the database that each group starts from, in the directory `$1`.
const TEMPLATE: &str = r#"set -e
install -d -m 700 -o postgres -g postgres "$1"
run() { setpriv --reuid postgres --regid postgres --init-groups "$@"; }
cd /
run @BIN@/initdb -k -N -A trust -U postgres --wal-segsize=1 -D "$1"
echo 'host all all samenet trust' >>"$1/pg_hba.conf"
echo "create table journal (n serial, instance text default current_setting('cluster_name') || ' ' ||
	extract(epoch from pg_postmaster_start_time()))" | tr '\n' ' ' | run @BIN@/postgres --single -D "$1" postgres
"#;

/// Commits transactions on the address `$1`, and appends those that were acknowledged to the file `$2`.
const CLIENT: &str = r#"#!/bin/sh
while :; do
	printf '%s\n' "insert into journal default values returning instance || ' ' || n \\watch 0.2" |
		"${0%/*}/sql" "$1" | grep --line-buffered ^host >>"$2"
	sleep 0.2
done
"#;
const SQL: &str = r#"#!/bin/sh
limits='connect_timeout=2 tcp_user_timeout=2000 keepalives_idle=1 keepalives_interval=1'
address=$1; shift
exec @BIN@/psql -qAtX -d "host=$address port=3334 user=postgres sslmode=disable $limits" "$@"
"#;

/// An APC MasterSwitch. An outlet is off once the test has renamed `cut-N` to `off-N`. It uses `pass_persist`, because
/// `snmpd` caches the output of a `pass` script for 30 s.
const POWER_STRIP: &str = r#"#!/bin/sh
cd "${0%/*}/.."
table=.1.3.6.1.4.1.318.1.1.4.4.2.1
while read -r request; do
	case $request in "") continue ;; PING) ;; *) read -r oid ;; esac
	n=${oid##*.}
	case "$request $oid" in
	PING*) echo PONG ;;
	"getnext $table.4") printf '%s\n' $table.4.1 string host1 ;;
	"getnext $table.4."[1-4]) printf '%s\n' $table.4.$((n + 1)) string host$((n + 1)) ;;
	"get $table.3."?) printf '%s\n' "$oid" integer $([ -e off-$n ] && echo 2 || echo 1) ;;
	set*) read -r _ value; if [ "$value" = 2 ]; then touch cut-$n; else rm -f off-$n; fi; echo DONE ;;
	*) echo NONE ;;
	esac
done
"#;

pub fn address_of(group: usize) -> String {
    format!("192.168.0.10{group}")
}

/// Returns the cluster with its groups configured, and the processes outside it.
pub fn start(dir: &Path, has_strip: bool) -> Result<(Fixture, Vec<Process>)> {
    std::fs::create_dir(dir)?;
    let product = Product::install(dir)?;
    let mut hosts = Hosts::new(&dir.join("hosts"), HOSTS, &HostOptions::default())?;
    let cluster = Cluster::create(&mut hosts, &product, &cluster_name(), "3:1")?;
    cluster.write_bootstrap_list(&mut hosts, &[1, 2, 3, 4, 5])?;
    for host in 2..=HOSTS {
        cluster.make_mds_only(&mut hosts, host, "mds", 2510)?;
        cluster.start(&mut hosts, host, "mds")?;
    }
    cluster.wait_voters(&mut hosts, 1, HOSTS)?;
    let (mut fx, bin) = (Fixture { hosts, cluster }, newest_bin_dir()?.display().to_string());
    let scripts = [
        ("pvfs2-server", SERVER),
        ("pvfs2-check-server", CHECK_SERVER),
        ("client", CLIENT),
        ("sql", SQL),
        ("strip", POWER_STRIP),
    ];
    scripts.iter().try_for_each(|(name, script)| fx.install(name, &script.replace("@BIN@", &bin)))?;
    let template = fx.file("template").display().to_string();
    fx.hosts.host(1).run_ok(&["sh", "-c", &TEMPLATE.replace("@BIN@", &bin), "sh", &template], TIMEOUT)?;
    let mut outside = Vec::from_iter(has_strip.then(|| start_strip(&fx)).transpose()?);
    (1..=HOSTS).try_for_each(|host| fx.start_ha_agent(host))?;
    for (index, group) in GROUPS.iter().enumerate() {
        fx.run(1, &format!("volume create {group} --size 128M"))?;
        std::fs::write(fx.file(group), "")?;
        let mut client = fx.hosts.bridge().command(fx.file("bin/client"));
        client.arg(address_of(index)).arg(fx.file(&format!("{group}.acked")));
        outside.push(Process::start("client", client, &fx.file("clients.log"))?);
    }
    std::fs::write(fx.file("cib.xml"), configuration(&fx, has_strip))?;
    fx.run(1, &format!("ha import {}", fx.file("cib.xml").display()))?;
    fx.wait_all_running(1, HOSTS)?;
    fx.run(1, &format!("ha node spare host{HOSTS}"))?;
    Ok((fx, outside))
}

fn start_strip(fx: &Fixture) -> Result<Process> {
    for (program, package) in [("fence_apc_snmp", "fence-agents"), ("snmpd", "snmpd"), ("snmpset", "snmp")] {
        require_program(program, package)?;
    }
    let pass = format!("pass_persist .1.3.6.1.4.1.318 {}", fx.file("bin/strip").display());
    std::fs::write(fx.file("snmpd.conf"), format!("rwcommunity private\n{pass}\n"))?;
    let mut snmpd = fx.hosts.bridge().command("snmpd");
    snmpd.args(["-f", "-Lo", "-C", "-m", "", "-c"]).arg(fx.file("snmpd.conf")).arg("192.168.0.254");
    snmpd.env("SNMP_PERSISTENT_DIR", fx.file("snmp"));
    let mut strip = Process::start("snmpd", snmpd, &fx.file("snmpd.log"))?;
    strip.wait_for("NET-SNMP version", 0, TIMEOUT)?;
    Ok(strip)
}

fn pairs(id: &str, pairs: &[(&str, &str)]) -> String {
    let pair = |(name, value): &(&str, &str)| format!(r#"<nvpair id="{id}_{name}" name="{name}" value="{value}"/>"#);
    let pairs: String = pairs.iter().map(pair).collect();
    format!(r#"<instance_attributes id="{id}_iattr"><attributes>{pairs}</attributes></instance_attributes>"#)
}

fn configuration(fx: &Fixture, has_strip: bool) -> String {
    let (mut resources, mut constraints) = (String::new(), String::new());
    for (index, name) in GROUPS.into_iter().enumerate() {
        let (host, ip) = (format!("host{}", index + 1), address_of(index));
        let (point, pidfile) = (format!("/mnt/{name}"), format!("/run/{name}.pid"));
        let outside = fx.file(name).display().to_string();
        let primitive = |suffix: &str, provider: &str, kind: &str, parameters: &[(&str, &str)]| {
            let id = format!("{name}_{suffix}");
            let interval = if suffix == "fs" { 2 } else { 20 };
            let monitor = format!(
                r#"<operations><op id="{id}_monitor" name="monitor" interval="{interval}s" timeout="12s"/></operations>"#
            );
            let monitor = if ["fs", "daemon"].contains(&suffix) { &monitor } else { "" };
            let parameters = pairs(&id, parameters);
            format!(
                r#"<primitive id="{id}" class="ocf" provider="{provider}" type="{kind}">{parameters}{monitor}</primitive>"#
            )
        };
        let daemon =
            [("fsconfig", &*outside), ("serverconfig", &point), ("port", "3334"), ("pidfile", &pidfile), ("ip", &ip)];
        // Only the built-in agent's address disappears from a host that is frozen and stays on.
        let (provider, address) = if has_strip { ("heartbeat", "IPaddr2") } else { ("pstorage", "Address") };
        let members = [
            primitive(
                "notify",
                "external",
                "PVFS2-notify",
                &[("firsthost", &host), ("fsname", "pvfs2-ha"), ("title", name)],
            ),
            primitive("address", provider, address, &[("ip", &ip), ("cidr_netmask", "24")]),
            primitive("fs", "external", "Filesystem", &[("volume", name), ("directory", &point), ("format", "ext4")]),
            primitive("daemon", "external", "PVFS2", &daemon),
        ];
        resources += &format!(r#"<group id="{name}">{}</group>"#, members.concat());
        constraints += &format!(r#"<rsc_location id="{name}_home" rsc="{name}" node="{host}" score="100"/>"#);
    }
    let ports = "host1:1;host2:2;host3:3;host4:4;host5:5";
    let device = [("ip", "192.168.0.254"), ("community", "private"), ("snmp_version", "1"), ("pcmk_host_map", ports)];
    if has_strip {
        let parameters = pairs("strip", &device);
        resources +=
            &format!(r#"<primitive id="strip" class="stonith" type="fence_apc_snmp">{parameters}</primitive>"#);
    }
    format!(
        r#"<cib><configuration><crm_config><cluster_property_set id="options"><attributes>
        <nvpair id="quorum" name="no-quorum-policy" value="freeze"/>
        <nvpair id="stickiness" name="default-resource-stickiness" value="200"/>
        <nvpair id="timeout" name="default-action-timeout" value="90s"/>
        </attributes></cluster_property_set></crm_config><nodes/><resources>{resources}
        </resources><constraints>{constraints}</constraints></configuration></cib>"#
    )
}
