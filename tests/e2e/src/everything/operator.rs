//! What an operator does: installs, boots, upgrades and replaces hosts.

use super::layout::{HOSTS, METADATA_HOSTS, services};
use super::site::Site;
use super::status;
use anyhow::{Result, ensure};
use std::path::Path;

/// The timeouts let the longer faults cause re-replication, and without a trash all space must return.
const SETTINGS: &str = "mds.wd.offline_tout=30000 mds.wd.restart_tout=15000 cs.trash.hours=0";

pub fn install(site: &Site, host: usize, package: &Path) -> Result<()> {
    site.sh(host, &format!("install_package '{}'", package.display())).map(drop)
}

/// Creates the servers one by one, because `init` and `join` would size them for real disks.
pub fn create_cluster(site: &Site, package: &Path) -> Result<()> {
    for host in HOSTS {
        site.sh(host, "mount_system")?;
        install(site, host, package)?;
        site.sh(host, if host == METADATA_HOSTS[0] { "set_up -I -P --replicas 3:2" } else { "set_up" })?;
        start(site, host, "csd")?;
    }
    site.retry("the new cluster", || status::ensure_redundant(site))?;
    site.sh(1, &format!("pstorage set-config {SETTINGS}; pstorage set-attr -p -R / chunk-size=4M"))?;
    HOSTS.into_iter().try_for_each(|host| start(site, host, "$SERVICES"))
}

/// Starts these services unless they run. Like systemd, it tries again while they cannot reach the cluster.
pub fn start(site: &Site, host: usize, services: &str) -> Result<()> {
    site.retry("the start of the services", || {
        site.sh(host, &format!("start {services}")).inspect_err(|error| site.monitor.log(&format!("{error:#}")))
    })
    .map(drop)
}

/// Starts hosts that are down, and first the servers of all.
pub fn boot(site: &Site, hosts: &[usize]) -> Result<()> {
    for host in hosts.iter().copied() {
        site.with_hosts(|hosts| hosts.start(host))?;
        site.sh(host, "mount_system")?;
        let servers = services(host).into_iter().filter(|service| ["mdsd", "csd"].contains(service));
        site.sh(host, &format!("start {}", Vec::from_iter(servers).join(" ")))?;
    }
    hosts.iter().try_for_each(|host| start(site, *host, "$SERVICES"))
}

pub fn upgrade(site: &Site, host: usize, package: &Path) -> Result<()> {
    install(site, host, package)?;
    site.sh(host, "restart $SERVICES").map(drop)
}

/// Raises the feature level, and adopts defaults of new clusters.
pub fn finalize(site: &Site) -> Result<()> {
    site.retry("the end of the upgrade", || site.sh(1, "pstorage upgrade finalize"))?;
    site.sh(1, "pstorage config set client.mount.metadata=writeback volume.keep_deleted=1d; pstorage ha stop db")?;
    site.retry("an exclusive volume", || site.sh(1, "pstorage volume set db --access exclusive"))?;
    site.sh(1, "pstorage ha start db").map(drop)
}

/// A host dies with its disk, and a new one takes its name and address.
pub fn replace(site: &Site, host: usize, package: &Path) -> Result<()> {
    site.with_hosts(|hosts| hosts.power_cut(host))?;
    site.retry("the removal of the host", || {
        let removed = site.sh(site.pick(HOSTS), &format!("pstorage host remove --yes host{host}"));
        removed.inspect_err(|error| site.monitor.log(&format!("{error:#}")))
    })?;
    site.with_hosts(|hosts| hosts.start(host))?;
    site.sh(host, r#"rm -r "$HOST"/{system,etc/*,disk/cs,disk/mds,clock}; mount_system"#)?;
    install(site, host, package)?;
    site.sh(host, "set_up")?;
    start(site, host, "$SERVICES")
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
