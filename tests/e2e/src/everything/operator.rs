//! What an operator does: installs, boots, upgrades and replaces hosts.

use super::adviser::Adviser;
use super::layout::{HOSTS, METADATA_HOSTS, services};
use super::site::Site;
use super::status;
use anyhow::{Result, ensure};
use std::path::Path;

/// The timeouts let the longer faults cause re-replication, and without a trash all space must return.
const SETTINGS: &str = "mds.wd.offline_tout=30000 mds.wd.restart_tout=15000 cs.trash.hours=0";
/// These turn sites on, and two features of clusters from `init`.
const FEATURES: &str = "mds.alloc.sites=1 client.mount.metadata=writeback volume.keep_deleted=1d";

const OLD_SERVERS_ARE_LOST: &[&str] = &["cs remove", "disk remove", "mds remove"];

pub fn install(site: &Site, host: usize, package: &Path) -> Result<()> {
    site.sh(host, &format!("install_package '{}'", package.display())).map(drop)
}

/// Creates the servers one by one, because `init` and `join` would size them for real disks.
pub fn create_cluster(site: &Site, package: &Path) -> Result<()> {
    for host in HOSTS {
        site.sh(host, "mount_system")?;
        install(site, host, package)?;
        site.sh(host, if host == METADATA_HOSTS[0] { "set_up -I -P --replicas 4:2" } else { "set_up" })?;
        start_servers(site, host)?;
    }
    site.sh(1, &format!("pstorage config set {SETTINGS} {FEATURES}; pstorage attr set -p -R / chunk-size=4M"))?;
    site.retry("the new cluster", || status::ensure_redundant(site))?;
    HOSTS.into_iter().try_for_each(|host| start(site, host, "$SERVICES"))
}

/// Starts these services unless they run. Like systemd, it tries again while they cannot reach the cluster.
pub fn start(site: &Site, host: usize, services: &str) -> Result<()> {
    site.retry("the start of the services", || {
        site.sh(host, &format!("start {services}")).inspect_err(|error| site.monitor.log(&format!("{error:#}")))
    })
    .map(drop)
}

fn start_servers(site: &Site, host: usize) -> Result<()> {
    let servers = services(host).into_iter().filter(|service| ["mdsd", "csd"].contains(service));
    site.sh(host, &format!("start {}", Vec::from_iter(servers).join(" "))).map(drop)
}

/// Starts hosts that are down, and first the servers of all.
pub fn boot(site: &Site, hosts: &[usize]) -> Result<()> {
    for host in hosts.iter().copied() {
        site.with_hosts(|hosts| hosts.start(host))?;
        site.sh(host, "mount_system")?;
        start_servers(site, host)?;
    }
    hosts.iter().try_for_each(|host| start(site, *host, "$SERVICES"))
}

pub fn upgrade(site: &Site, host: usize, package: &Path) -> Result<()> {
    install(site, host, package)?;
    site.sh(host, "restart $SERVICES").map(drop)
}

/// Follows `status` until it has nothing to do. `conditions` lists the conditional commands whose condition holds.
pub fn clear_warnings(site: &Site, conditions: &'static [&'static str]) -> Result<()> {
    let mut adviser = Adviser::with_conditions(conditions);
    site.retry("the end of all warnings", || {
        let warnings = adviser.follow(site)?;
        ensure!(warnings.is_empty(), "{}", warnings.join("; "));
        status::ensure_redundant(site).map(drop)
    })
}

/// A host dies with its disks, and a new one takes its name and address. The others of its site cannot hold its data.
pub fn replace(site: &Site, host: usize, package: &Path) -> Result<()> {
    site.with_hosts(|hosts| hosts.power_cut(host))?;
    site.with_hosts(|hosts| hosts.start(host))?;
    site.sh(host, r#"rm -r "$HOST"/{system,etc/*,data*/disk/cs,disk/mds,clock}; mount_system"#)?;
    install(site, host, package)?;
    site.sh(host, "configure; log_in; start agent")?;
    // The agent ends the fence of the old host.
    site.retry("the new node", || site.sh(host, "pstorage fs ls /"))?;
    site.sh(host, "add_disks; start csd")?;
    let mut adviser = Adviser::with_conditions(OLD_SERVERS_ARE_LOST);
    site.retry("the advice to add a metadata server", || {
        let warnings = adviser.follow(site)?;
        ensure!(warnings.iter().any(|warning| warning.contains("mds create")), "{}", warnings.join("; "));
        Ok(())
    })?;
    site.sh(host, "add_metadata_server")?;
    start(site, host, "$SERVICES")?;
    clear_warnings(site, OLD_SERVERS_ARE_LOST)
}

/// Repairs all corruption, so that it cannot add up to a loss.
pub fn scrub(site: &Site) -> Result<()> {
    site.sh(site.pick(HOSTS), "pstorage scrub --now --wait")?;
    let status = site.retry("the repairs", || {
        let status = status::ensure_redundant(site)?;
        ensure!(status::total(&status, "/integrity/pending") == 0, "repairs are pending");
        Ok(status)
    })?;
    ensure!(status::total(&status, "/integrity/lost") == 0, "blocks are lost: {}", status["report"]["cs"]);
    let repaired = status::total(&status, "/integrity/mended");
    site.monitor.log(&format!("the running chunk servers have repaired {repaired} blocks"));
    Ok(())
}
