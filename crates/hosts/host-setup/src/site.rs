//! Puts this host into a site, or makes it a witness. Both are the room in the file `location`.

use crate::disk;
use crate::host_config::{HostConfig, config_dir, set_default_umask};
use crate::service::{Verb, host};
use anyhow::{Context, Result, bail, ensure};
use daemon::registry::{self, Kind};
use manage::Cluster;
use manage::hosts::{Host, Intent, Topology};
use session::cluster::ClusterSpec;
use session::location;
use session::observer::Observer;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};
use volume_admin::budget::guard::Need;
pub use wire::sites::Location;
use wire::sites::{SITE_NAME_MAX, WITNESS_ROOM};

/// How long the restarted servers get to report their location.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Parses the name of a site on the command line.
pub fn parse(name: &str) -> Result<Location, String> {
    let is_allowed = |c: char| c.is_alphanumeric() || "-_".contains(c);
    match Location::of_room(name).filter(|_| name.chars().all(is_allowed)) {
        Some(Location::Witness) => Err("this name is reserved; to add a witness, use --witness".into()),
        Some(site) => Ok(site),
        None => Err(format!("expected 1 to {SITE_NAME_MAX} letters, digits, `-` or `_`")),
    }
}

/// Checks the location that this host would have. `new` is the one that the operator has given.
pub(crate) fn check(
    topology: &Topology,
    new: Option<&Location>,
    is_storage_host: bool,
    assumes_yes: bool,
    observer: &dyn Observer,
) -> Result<()> {
    let names = Vec::from_iter(topology.sites.sites.iter().map(|site| site.name.as_str()));
    let shown = terminal::escape::text(&names.join(", ")).to_string();
    let Some(new) = new else {
        ensure!(
            !topology.sites.is_enabled || !is_storage_host || location::of_this_host().is_some(),
            "the cluster has sites ({shown}); repeat this command with --site NAME, or with --witness"
        );
        return Ok(());
    };
    topology.check_sites_supported()?;
    // A mistyped name would move a third of all replicas to this host.
    if let Some(name) = new.site().filter(|name| names.len() >= 2 && !names.contains(name)) {
        observer.warn(&format!("`{name}` is a new site beside {shown}"));
        return if assumes_yes { Ok(()) } else { observer.confirm("Add it?") };
    }
    Ok(())
}

/// For an observer that does not know of `--yes`.
pub(crate) fn confirm_space(need: &Need, assumes_yes: bool, observer: &dyn Observer) -> Result<()> {
    if assumes_yes {
        need.announce(observer);
        return Ok(());
    }
    need.confirm(observer)
}

/// Stores the location, and restarts the servers of `cluster` on this host if it has changed. The row and the rack stay.
pub(crate) fn apply(cluster: &str, new: &Location, program: &Path, observer: &dyn Observer) -> Result<()> {
    if location::of_this_host().as_ref() == Some(new) {
        return Ok(());
    }
    let is_witness = *new == Location::Witness;
    ensure!(
        !is_witness || disk::local_servers(cluster)?.is_empty(),
        "a witness stores no data, but this host has disks; remove them first with `pstorage disk remove`"
    );
    // A witness runs fewer services.
    let config = HostConfig::read()?.filter(|_| location::is_witness() != is_witness);
    config.iter().try_for_each(host::stop_services)?;
    write(new)?;
    restart_servers(cluster, program, observer)?;
    config.iter().try_for_each(|config| host::start(config, program))
}

fn write(new: &Location) -> Result<()> {
    let [_, row, rack] = location::read()?.map(|name| if name.is_empty() { "0".into() } else { name });
    let (path, room) = (config_dir().join(location::FILE), new.site().unwrap_or(WITNESS_ROOM));
    lifecycle::create_dirs(&config_dir())?;
    crate::container::write_setting(location::FILE, &format!("{room}.{row}.{rack}"))?;
    std::fs::set_permissions(&path, Permissions::from_mode(0o644))
        .with_context(|| format!("failed to make `{}` readable", path.display()))
}

fn restart_servers(cluster: &str, program: &Path, observer: &dyn Observer) -> Result<()> {
    let registered = registry::read()?;
    for kind in [Kind::Cs, Kind::Mds] {
        if registered.iter().any(|entry| entry.kind == kind && entry.cluster == cluster) {
            observer.status(&format!("restarting {}", kind.service()));
            host::control_servers(kind, cluster, Verb::Restart, program)?;
        }
    }
    Ok(())
}

/// Returns the hosts that have disks, but no site.
fn hosts_without_site(topology: &Topology) -> Vec<&str> {
    let lacks_site = |host: &&Host| host.cs.iter().any(|cs| cs.site.location[0].is_empty());
    topology.hosts.iter().filter(lacks_site).map(|host| host.name.as_str()).collect()
}

/// Turns sites on if this host `was_missing` and all disks have a site now. If it had a room before, the rooms of the other hosts
/// may not be their sites yet, and the placement would move half of the data to this host.
pub(crate) fn enable_if_complete(
    cluster: &Cluster,
    topology: &mut Topology,
    was_missing: bool,
    observer: &dyn Observer,
) -> Result<()> {
    match &hosts_without_site(topology)[..] {
        _ if topology.sites.is_enabled => {}
        [] if was_missing => {
            cluster.hosts().enable_sites()?;
            topology.sites.is_enabled = true;
        }
        [] => observer.note("sites are off; once `pstorage host list` shows the right one for each host, run `pstorage config set mds.alloc.sites=1`"),
        hosts => observer.note(&format!("sites take effect once you have run `pstorage site set NAME` on {}", terminal::escape::text(&hosts.join(", ")))),
    }
    Ok(())
}

/// Changes the location of a host that is part of the cluster. Returns whether the cluster has sites afterwards.
pub fn set(
    at: &ClusterSpec,
    new: &Location,
    assumes_yes: bool,
    program: &Path,
    observer: &dyn Observer,
) -> Result<bool> {
    set_default_umask();
    let (cluster, name) = (Cluster::new(at.clone()), session::host_name());
    let mut watcher = cluster.hosts().watch()?;
    let topology = watcher.poll()?;
    let has_servers = topology.host(&name).is_some_and(|host| host.cs.len() + host.mds.len() > 0);
    check(&topology, Some(new), has_servers, assumes_yes, observer)?;
    if let Some(need) = new.site().and_then(|site| topology.need_of(Intent::SetSite { host: &name, name: site })) {
        confirm_space(&need, assumes_yes, observer)?;
    }
    let is_reported = |topology: &Topology| {
        let mut disks = topology.host(&name).into_iter().flat_map(|host| &host.cs);
        disks.all(|cs| cs.alive && Location::of_room(&cs.site.location[0]).as_ref() == Some(new))
    };
    let was_missing = hosts_without_site(&topology).contains(&&*name);
    let is_stored = location::of_this_host().as_ref() == Some(new);
    if has_servers && !(is_stored && is_reported(&topology)) {
        if let Some(obstacle) = cluster.servers().check_stop(&[&name])?.obstacles.first() {
            observer.warn(&format!("this host's servers have to restart, and meanwhile {obstacle}"));
            if !assumes_yes {
                observer.confirm("Restart them?")?;
            }
        }
        // An earlier call was interrupted, or the file was edited.
        if is_stored {
            restart_servers(at.name()?, program, observer)?;
        }
    }
    apply(at.name()?, new, program, observer)?;
    let started = Instant::now();
    let mut topology = loop {
        match watcher.poll() {
            Ok(topology) if is_reported(&topology) && !topology.report.awaits_registrations() => break topology,
            _ if started.elapsed() < REPORT_TIMEOUT => std::thread::sleep(POLL_INTERVAL),
            Ok(_) => bail!(
                "not all chunk servers of this host have reported the new site; see `pstorage status`, and repeat this command"
            ),
            Err(e) => return Err(e.into()),
        }
    };
    if has_servers && new.site().is_some() {
        enable_if_complete(&cluster, &mut topology, was_missing, observer)?;
    }
    Ok(topology.sites.is_enabled)
}
