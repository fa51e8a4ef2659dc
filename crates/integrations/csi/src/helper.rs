//! The steps that run in a process of their own, as `pstorage csi helper`.
//!
//! A call that waits for the storage cannot be interrupted. In a thread, it would keep a killed plug-in from exiting, and so keep
//! out the successor that could resume a paused device.

use crate::programs::run;
use anyhow::{Context, Result, bail, ensure};
use session::cluster::ClusterSpec;
use session::keys;
use session::link::Link;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use trust::Key;
use trust::manager::CERT_LIFETIME_SECS;

/// A file system stays frozen for at most this long, whatever happens to the plug-ins.
pub const FREEZE_LIMIT: Duration = Duration::from_secs(10);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(15);
/// A freeze that has just ended may still hold the mount.
const UNMOUNT_PATIENCE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const FIFREEZE: libc::Ioctl = 0xc004_5877_u32 as libc::Ioctl;
const FITHAW: libc::Ioctl = 0xc004_5878_u32 as libc::Ioctl;

#[derive(clap::Subcommand)]
pub enum Helper {
    /// Unmount a staging path, also in all other mount namespaces.
    Unmount {
        /// The staging path.
        point: PathBuf,
        /// Sync the file system first, and then create this file.
        #[arg(long)]
        synced: Option<PathBuf>,
    },
    /// Flush and freeze a file system, or flush a device, until the socket on standard input is closed.
    Freeze {
        /// The volume's device.
        device: PathBuf,
        /// The mount point or the device.
        path: PathBuf,
        /// This file exists and is locked while the file system may be frozen.
        marker: PathBuf,
    },
    /// Stay connected until the key has been renewed.
    RenewKey,
    /// Write a file, sync it, read it back and remove it.
    WriteAndRead {
        /// The directories to test.
        #[arg(required = true)]
        dirs: Vec<PathBuf>,
    },
}

/// Returns the command for one of these steps.
pub fn command(step: &str) -> Command {
    let mut command = lifecycle::notify::this_program();
    command.args(["csi", "helper", step]).env_remove("NOTIFY_SOCKET");
    command
}

/// Returns the options that name the cluster.
pub fn cluster_options(at: &ClusterSpec) -> Result<Vec<String>> {
    let bootstrap = at.current_bootstrap().into_iter().map(|address| format!("--bootstrap={address}"));
    Ok([format!("--cluster={}", at.name()?)].into_iter().chain(bootstrap).collect())
}

pub fn is_due(key: &Key) -> bool {
    key.facts.until < keys::unix_time() + CERT_LIFETIME_SECS / 2
}

pub fn renew_key(at: &ClusterSpec, key: &Path) -> Result<()> {
    run(command("renew-key").args(cluster_options(at)?).env("PSTORAGE_KEY", key)).map(drop)
}

impl Helper {
    pub fn run(&self, at: &ClusterSpec) -> Result<()> {
        match self {
            Helper::Unmount { point, synced } => unmount(point, synced.as_deref()),
            Helper::Freeze { device, path, marker } => freeze(device, path, marker),
            Helper::RenewKey => await_renewal(at),
            Helper::WriteAndRead { dirs } => dirs.iter().try_for_each(|dir| crate::write_test::run(dir)),
        }
    }
}

fn await_renewal(at: &ClusterSpec) -> Result<()> {
    let certificate = || anyhow::Ok(keys::find(at.name()?)?.map(|key| key.certificate));
    let (before, started) = (certificate()?, Instant::now());
    let mut link = Link::open(at, RENEWAL_TIMEOUT)?;
    while certificate()? == before {
        if started.elapsed() > RENEWAL_TIMEOUT {
            bail!("the cluster has not issued a newer key; check the clocks, and see `pstorage status`");
        }
        link.sleep(POLL_INTERVAL)?;
    }
    link.close()
}

/// The name under which the directory that replaces a staging path is prepared.
pub fn replacement_of(point: &Path) -> PathBuf {
    point.with_added_extension("new")
}

fn unmount(point: &Path, synced: Option<&Path>) -> Result<()> {
    if let Some(marker) = synced {
        // A backup hook may have left it frozen, which would keep the device in use.
        _ = fs::metadata(point.join("..")).and_then(|parent| thaw(point, |dev| dev != parent.dev()));
        // A file system that has failed has nothing more to write.
        _ = File::open(point).map(rustix::fs::syncfs);
        fs::write(marker, "").with_context(|| format!("failed to create `{}`", marker.display()))?;
    }
    let started = Instant::now();
    while let Err(e) = crate::node::unmount_here(point) {
        if started.elapsed() > UNMOUNT_PATIENCE {
            return Err(e);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // A pod with a host path has a private copy of each mount that existed when it started. The kernel drops those copies when
    // their directory is replaced. That fails if the path has a second mount here, whose unmount then does it.
    let new = replacement_of(point);
    let replace = || {
        fs::create_dir_all(&new)?;
        fs::set_permissions(&new, point.metadata()?.permissions())?;
        fs::rename(&new, point)
    };
    if replace().is_err() {
        _ = fs::remove_dir(new);
    }
    Ok(())
}

#[allow(unsafe_code)]
fn control(file_system: &File, request: libc::Ioctl) -> io::Result<()> {
    // SAFETY: Neither request uses its argument.
    match unsafe { libc::ioctl(file_system.as_raw_fd(), request, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Does nothing to a file system that is not frozen, or whose device number is not wanted.
pub fn thaw(point: &Path, is_wanted: impl Fn(u64) -> bool) -> io::Result<()> {
    let directory = File::open(point)?;
    if !is_wanted(directory.metadata()?.dev()) {
        return Ok(());
    }
    control(&directory, FITHAW).or_else(|e| if e.raw_os_error() == Some(libc::EINVAL) { Ok(()) } else { Err(e) })
}

/// Sends one byte once the data is on the volume.
fn freeze(device: &Path, path: &Path, marker: &Path) -> Result<()> {
    let (file, mut plugin) = (File::open(path)?, UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?));
    if file.metadata()?.file_type().is_block_device() {
        return Ok(file.sync_data().and_then(|()| plugin.write_all(&[1]))?);
    }
    // After an unmount, the path leads to the node's own file system.
    ensure!(file.metadata()?.dev() == device.metadata()?.rdev(), "the volume is no longer mounted");
    // The pod keeps running while most of its data is written.
    rustix::fs::syncfs(&file)?;
    let lock = File::create(marker)?;
    lock.lock()?;
    let result = match control(&file, FIFREEZE) {
        // A backup hook has frozen it, and will thaw it.
        Err(e) if e.raw_os_error() == Some(libc::EBUSY) => plugin.write_all(&[1]),
        Err(e) => Err(e),
        Ok(()) => {
            _ = plugin
                .set_read_timeout(Some(FREEZE_LIMIT))
                .and_then(|()| plugin.write_all(&[1]))
                .and_then(|()| plugin.read(&mut [0]));
            control(&file, FITHAW)
        }
    };
    Ok(fs::remove_file(marker).and(result)?)
}
