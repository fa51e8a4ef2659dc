//! The handle of a mounted forgetfs, which cuts and restores power, injects faults and unmounts.

use super::faults::DiskFaults;
use super::serve::Server;
use super::tree::{PowerCutReport, Tree};
use super::undo::Loss;
use fuser::{BackgroundSession, Config, INodeNo, MountOption, SessionACL};
use nix::mount::{MntFlags, umount2};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const DEVICE: &str = "/dev/fuse";
/// How long an unmount waits for other users of the mount.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// Settings of the power-loss simulation.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The seed that decides which unsynced data is lost.
    pub seed: u64,
    /// How much unsynced data a power cut discards.
    pub loss: Loss,
    /// The memory limit, in bytes, for previous block contents. Above it, blocks become durable early, like background
    /// write-back on a real disk.
    pub memory: usize,
    /// The number of threads that serve FUSE requests.
    pub threads: usize,
}
impl Default for Options {
    fn default() -> Options {
        Options { seed: 1, loss: Loss::Mixed, memory: 64 << 20, threads: 2 }
    }
}

/// An error while mounting, using or unmounting a forgetfs.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The FUSE device does not exist.
    #[error("{DEVICE} not found; load the kernel module `fuse`, or pass the device into the container")]
    NoFuse,
    /// The backing directory or the mount point is unusable.
    #[error("cannot use directory {}: {cause}; it must exist and be a writable directory", path.display())]
    Directory { path: PathBuf, cause: io::Error },
    /// The kernel refused the mount.
    #[error("failed to mount on {}: {cause}; run as root, or install fusermount3", path.display())]
    Mount { path: PathBuf, cause: io::Error },
    /// A process is still using the mount.
    #[error("{} is busy; stop the processes that have files open there", path.display())]
    Busy { path: PathBuf },
    /// A simulated power cut failed partway, leaving the backing directory in a state that no real disk could reach.
    #[error("failed to simulate a power cut in {}: {cause}; start again with an empty directory", path.display())]
    PowerCut { path: PathBuf, cause: io::Error },
}

/// A mounted file system that simulates power loss. Dropping it unmounts it.
pub struct ForgetFs {
    tree: Arc<Tree>,
    backing: PathBuf,
    mountpoint: PathBuf,
    session: Option<BackgroundSession>,
    has_ended: Arc<AtomicBool>,
}

impl ForgetFs {
    /// Mounts the directory `backing` at `mountpoint`.
    pub fn mount(backing: &Path, mountpoint: &Path, options: &Options) -> Result<ForgetFs, MountError> {
        if !Path::new(DEVICE).exists() {
            return Err(MountError::NoFuse);
        }
        let directory = |path: &Path| {
            let real = path.canonicalize().map_err(|cause| MountError::Directory { path: path.into(), cause })?;
            if real.is_dir() {
                Ok(real)
            } else {
                let cause = io::Error::from(io::ErrorKind::NotADirectory);
                Err(MountError::Directory { path: path.into(), cause })
            }
        };
        let (backing, mountpoint) = (directory(backing)?, directory(mountpoint)?);
        // Every tracked file uses a descriptor. If raising the limit fails, a later open reports the error.
        if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
            let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
        }
        let tree = Tree::new(&backing, options.seed, options.loss, options.memory)
            .map_err(|cause| MountError::Directory { path: backing.clone(), cause })?;
        let tree = Arc::new(tree);
        let mut config = Config::default();
        config.mount_options =
            vec![MountOption::FSName("forgetfs".into()), MountOption::DefaultPermissions, MountOption::Dev];
        config.acl = SessionACL::All;
        config.n_threads = Some(options.threads.max(1));
        let has_ended = Arc::new(AtomicBool::new(false));
        let session = fuser::spawn_mount(Server(tree.clone(), has_ended.clone()), &mountpoint, &config)
            .map_err(|cause| MountError::Mount { path: mountpoint.clone(), cause })?;
        Ok(ForgetFs { tree, backing, mountpoint, session: Some(session), has_ended })
    }
    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mountpoint
    }
    /// Returns the memory used for previous block contents, in bytes.
    pub fn memory_used(&self) -> usize {
        self.tree.memory_used()
    }
    /// Returns true once the file system has been unmounted, including by another process.
    pub fn is_unmounted(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }
    /// Simulates a power cut: discards unsynced changes and fails all requests with EIO. Files that are open now keep
    /// failing after [`Self::power_on`].
    pub fn power_cut(&self) -> Result<PowerCutReport, MountError> {
        self.tree.power_cut().map_err(|cause| MountError::PowerCut { path: self.backing.clone(), cause })
    }
    /// Restores power and serves the data that survived.
    pub fn power_on(&self) {
        let nodes = self.tree.power_on();
        if let Some(session) = &self.session {
            let notifier = session.notifier();
            for ino in nodes {
                // The kernel can only be caching pages of private mappings. An error means that it no longer knows the
                // inode.
                let _ = notifier.inval_inode(INodeNo(ino), 0, 0);
            }
        }
    }
    /// Replaces the injected faults.
    pub fn set_faults(&self, a: DiskFaults) {
        self.tree.faults.set(a);
    }
    /// Unmounts and waits until no process uses the mount. All changes become durable.
    pub fn unmount(mut self) -> Result<(), MountError> {
        self.detach();
        let deadline = Instant::now() + UNMOUNT_TIMEOUT;
        while !self.is_unmounted() {
            if Instant::now() > deadline {
                return Err(MountError::Busy { path: self.mountpoint.clone() });
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        self.session = None;
        self.tree.finish().map_err(|cause| MountError::Directory { path: self.backing.clone(), cause })
    }
    fn detach(&self) {
        self.set_faults(DiskFaults::default());
        if !self.is_unmounted() {
            // A lazy unmount completes when the last user leaves. An error means that it is already unmounted.
            let _ = umount2(&self.mountpoint, MntFlags::MNT_DETACH);
        }
    }
}
impl Drop for ForgetFs {
    fn drop(&mut self) {
        self.detach();
    }
}
