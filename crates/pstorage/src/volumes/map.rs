//! `map`, `unmap` and `volume mapped`: volumes as block devices of this host.

use crate::volumes::serve::GatewayArgs;
use crate::volumes::volume::Outcome;
use anyhow::{Context, Result, bail, ensure};
use blockdev::{Config, Driver, Mapped, Mapping, State, Target};
use csnap_engine::ENGINES;
use lifecycle::notify;
use serde_json::json;
use session::cluster::ClusterSpec;
use std::time::Duration;
use terminal::table::{Cell, Table};
use terminal::units;
use volume_admin::snapshots::{devices, names};

const START_TIMEOUT: Duration = Duration::from_secs(30);
const UNMAP_TIMEOUT: Duration = Duration::from_secs(60);
/// A loop device dies with its process, so one that is in use is served until it is closed or a second signal arrives.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(u32::MAX as u64);

/// Make a volume a block device of this host, and print the device's path.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  dev=$(pstorage -c mycl map data) && mkfs.ext4 \"$dev\" && mount \"$dev\" /srv
  pstorage -c mycl map data --driver nbd --read-only

A background process serves the device, and logs to /var/log/pstorage. If it dies, I/O to a ublk or NBD device pauses until this
command is run again. A loop device fails instead. For a volume that is already mapped, the command prints the existing device.

Do not mount one file system on two hosts at once. An exclusive volume cannot be mapped for writing on a second host.")]
pub struct Map {
    /// The volume.
    name: String,
    /// The kernel driver. The default is the first that the kernel offers.
    #[arg(long, value_name = "ublk|nbd|loop")]
    driver: Option<Driver>,
    /// Create a read-only device.
    #[arg(long)]
    read_only: bool,
    /// Stay in the foreground.
    #[arg(short, long)]
    foreground: bool,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// Flush and remove the block device of a volume.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  pstorage unmap data\n  pstorage unmap /dev/ublkb0")]
pub struct Unmap {
    /// The volume, or the path of its device.
    #[arg(value_name = "NAME|DEVICE")]
    what: String,
    /// Remove the device even if it is mounted or open. Its users get I/O errors, and unflushed data is lost.
    #[arg(long)]
    force: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// List the volumes that are mapped on this host.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage showmapped")]
pub struct Showmapped {
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

fn describe(mapping: &Mapping) -> Outcome {
    Outcome {
        text: mapping.device.as_ref().map_or("-".into(), |path| path.display().to_string()),
        json: json!(mapping),
    }
}

pub fn map(at: &ClusterSpec, a: &Map) -> Result<()> {
    let cluster = at.name()?;
    names::check_device_name(&a.name)?;
    ensure!(rustix::process::geteuid().is_root(), "only root can create block devices; run the command as root");
    if !a.foreground && !notify::is_in_background() {
        let logs = notify::log_dir()?;
        let log = a.gateway.log.clone().unwrap_or_else(|| logs.join(format!("map-{cluster}-{}.log", a.name)));
        ensure!(!a.gateway.exit_with_parent, "--exit-with-parent needs --foreground");
        // The working directory may be on the device, which could then not be unmounted.
        let mut daemon = notify::same_command()?;
        for name in ["PSTORAGE_CONFIG", "PSTORAGE_KEY"] {
            daemon.envs(std::env::var_os(name).map(std::path::absolute).transpose()?.map(|path| (name, path)));
        }
        daemon.current_dir("/");
        blockdev::withhold_descriptors();
        notify::start(daemon, &log)?;
        return print_device(cluster, a);
    } else if notify::is_in_background() {
        let mut needed = session::cluster::config_dirs();
        needed.extend(needed.clone().iter().map(|dir| dir.join("encryption-keys")));
        needed.extend([notify::mappings_dir(), session::keys::key_path(cluster)?]);
        blockdev::leave_caller(&needed);
    }
    let (cluster, volume) = (cluster.to_owned(), a.name.clone());
    let read_only = a.read_only || volume::split_name(&a.name).is_some() || session::keys::is_read_only(at.name()?);
    let config = Config { runtime_dir: notify::mappings_dir(), cluster, volume, driver: a.driver, read_only };
    let mapper = match blockdev::map(config)? {
        Mapped::Serve(mapper) => *mapper,
        Mapped::Already(mapping) if a.foreground => {
            bail!(
                "volume `{}` is already mapped as {} by another process; unmap it first",
                a.name,
                describe(&mapping).text
            )
        }
        Mapped::Already(_) => {
            notify::ready("already mapped");
            return Ok(());
        }
    };
    // The kernel writes dirty pages back through this process, so it must not be paged out.
    if let Err(e) = host::allocator::lock_memory() {
        tracing::warn!("failed to lock memory: {e}; the device may stall under memory pressure");
    }
    let options = a.gateway.options(true);
    let mut link = options.connect(at, &format!("map {}", a.name))?;
    devices::get_device(ENGINES, &mut link, &a.name)?;
    let mut is_announced = false;
    options.serve(at, mapper, link, SHUTDOWN_TIMEOUT, |gateway| {
        gateway.server.take_error().map_or(Ok(()), Err)?;
        let Some(mapping) = (!is_announced).then(|| gateway.server.mapping()).flatten() else { return Ok(None) };
        is_announced = true;
        let Outcome { text, json } = describe(&mapping);
        Ok(Some(gatewayd::Ready { text, json }))
    })
}

/// Prints the device, which another command may still be creating.
fn print_device(cluster: &str, a: &Map) -> Result<()> {
    let started = std::time::Instant::now();
    loop {
        let mapping =
            blockdev::list(&notify::mappings_dir())?.into_iter().find(|m| m.cluster == cluster && m.volume == a.name);
        match mapping.context("the device was removed again at once; see `pstorage volume mapped`")? {
            Mapping { state: State::Starting, .. } if started.elapsed() < START_TIMEOUT => {}
            mapping @ Mapping { state: State::Running, .. } => {
                describe(&mapping).print(a.gateway.json);
                return Ok(());
            }
            mapping => bail!("the device of volume `{}` is {}; see `pstorage volume mapped`", a.name, mapping.state),
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

pub fn unmap(at: &ClusterSpec, a: &Unmap) -> Result<()> {
    let target = if a.what.contains('/') {
        Target::Device(a.what.clone().into())
    } else {
        let is_meant = |m: &Mapping| m.volume == a.what && at.name.as_ref().is_none_or(|name| *name == m.cluster);
        match &blockdev::list(&notify::mappings_dir())?.into_iter().filter(is_meant).collect::<Vec<_>>()[..] {
            [] => {
                bail!("volume `{}` is not mapped on this host; `pstorage volume mapped` lists those that are", a.what)
            }
            [only] => Target::Volume { cluster: only.cluster.clone(), volume: a.what.clone() },
            _ => bail!("several clusters have a mapped volume `{}`; choose one with -c NAME", a.what),
        }
    };
    let mapping = blockdev::unmap(&notify::mappings_dir(), &target, a.force, UNMAP_TIMEOUT)?;
    Outcome { text: format!("Unmapped volume `{}`.", mapping.volume), json: json!(mapping) }.print(a.json);
    Ok(())
}

pub fn showmapped(a: &Showmapped) -> Result<()> {
    let mappings = blockdev::list(&notify::mappings_dir())?;
    if a.json {
        println!("{}", json!({ "mappings": mappings }));
        return Ok(());
    }
    if mappings.is_empty() {
        println!("No volumes are mapped on this host.");
        return Ok(());
    }
    let row = |m: &Mapping| {
        let (driver, size) = (m.driver.map_or("-", Driver::name), m.size.map_or("-".into(), units::bytes));
        let (access, state) = (if m.read_only { "ro" } else { "rw" }, m.state.to_string());
        [describe(m).text.as_str(), &m.cluster, &m.volume, &size, access, driver, &state].map(Cell::text).to_vec()
    };
    let columns = &["DEVICE", "CLUSTER", "VOLUME", "SIZE", "ACCESS", "DRIVER", "STATE"];
    Table { columns, rows: mappings.iter().map(row).collect() }.print();
    for mapping in &mappings {
        mapping.state.advice().iter().for_each(|advice| println!("Volume `{}`: {advice}.", mapping.volume));
    }
    Ok(())
}
