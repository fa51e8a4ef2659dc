//! Builds the guest's kernel, initramfs and root file system from the files of Debian packages.

use anyhow::{Context, Result, ensure};
use std::ffi::OsStr;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Names a directory for the downloaded and prepared files, instead of the target directory.
const CACHE_VARIABLE: &str = "PSTORAGE_GUEST_CACHE";

const ADD_PROGRAM: &str = include_str!("scripts/add_program.sh");
const PREPARE: &str = include_str!("scripts/prepare.sh");
const MULTIPATH: &str = include_str!("scripts/multipath.sh");
const NFS: &str = include_str!("scripts/nfs.sh");
const GNU_TOOLS: &str = include_str!("scripts/gnu_tools.sh");
const MAKE_DISK: &str = include_str!("scripts/make_disk.sh");
const MAKE_SYSTEMD_DISK: &str = include_str!("scripts/make_systemd_disk.sh");
const ADD_DM_CRYPT: &str = include_str!("scripts/add_dm_crypt.sh");
const COMMANDS: &str = include_str!("scripts/commands.sh");
const INIT: &str = concat!(include_str!("scripts/init.sh"), include_str!("scripts/commands.sh"));

/// The files that a guest boots from.
#[derive(Debug, Clone)]
pub struct Image {
    /// The files that all images share.
    pub(crate) cache: PathBuf,
    /// Holds the disk, and the sockets and logs of the machines.
    pub(crate) dir: PathBuf,
}

impl Image {
    /// Builds an image in `dir`, whose path must be short enough for Unix sockets. The guest gets stripped copies of
    /// `programs` in `/usr/local/bin`, with their libraries.
    pub fn build(dir: &Path, programs: &[&Path]) -> Result<Image> {
        Image::assemble(dir, &format!("flavor=cloud-amd64\n{PREPARE}"), INIT, programs)
    }

    /// Like [`Self::build`], with the modules `button`, `evdev` and `softdog`. `init` replaces the first process, which a
    /// [`Machine`](crate::Machine) depends on.
    pub fn with_power_control(dir: &Path, init: Option<&str>, programs: &[&Path]) -> Result<Image> {
        let kernel = "flavor=cloud-amd64 more_modules='button evdev softdog'";
        Image::assemble(dir, &format!("{kernel}\n{PREPARE}"), init.unwrap_or(INIT), programs)
    }

    /// Builds an image that also has udev, multipath-tools, sg3-utils and fence_scsi. `start-multipath` starts the daemons.
    pub fn with_multipath(dir: &Path) -> Result<Image> {
        // The smaller kernel for virtual machines lacks the ALUA handler.
        let kernel = "flavor=amd64 more_modules='dm_multipath dm_service_time scsi_dh_alua'";
        Image::assemble(dir, &format!("{kernel}\n{PREPARE}{MULTIPATH}"), INIT, &[])
    }

    /// Like [`Self::build`], with the kernel's NFS server and client for version 4, their daemons, and overlayfs.
    pub fn with_nfs(dir: &Path, programs: &[&Path]) -> Result<Image> {
        let kernel = "flavor=cloud-amd64 more_modules='nfsd nfsv4 overlay'";
        Image::assemble(dir, &format!("{kernel}\n{PREPARE}{NFS}"), INIT, programs)
    }

    /// Like [`Self::build`], with XFS and the full programs that examine and mount file systems.
    pub fn with_xfs(dir: &Path, programs: &[&Path]) -> Result<Image> {
        let more = "for program in blkid mount umount mkfs.xfs xfs_growfs; do add_program $program; done";
        Image::assemble(dir, &format!("flavor=cloud-amd64 more_modules=xfs\n{PREPARE}{more}"), INIT, programs)
    }

    /// Like [`Self::build`], with what the kernel's test suites expect: bash, Perl, the GNU programs, XFS, the I/O schedulers, and
    /// the device mapper's targets that inject faults.
    pub fn with_gnu_tools(dir: &Path, programs: &[&Path]) -> Result<Image> {
        let modules = "xfs dm_flakey dm_log_writes dm_snapshot dm_thin_pool bfq kyber_iosched";
        Image::assemble(
            dir,
            &format!("flavor=cloud-amd64 more_modules='{modules}'\n{PREPARE}{GNU_TOOLS}"),
            INIT,
            programs,
        )
    }

    /// Builds an image of 4 GiB that boots systemd from the Debian system in `tree`, to which it adds a unit. The guest can
    /// load no modules.
    pub fn with_systemd(dir: &Path, tree: &Path) -> Result<Image> {
        let image =
            Image { cache: prepare_cache(&format!("flavor=cloud-amd64\n{PREPARE}"))?, dir: dir.canonicalize()? };
        run_script(&image.dir, MAKE_SYSTEMD_DISK, &[tree.canonicalize()?.as_os_str(), COMMANDS.as_ref()])
            .context("failed to build the guest's disk")?;
        Ok(image)
    }

    /// Like [`Self::with_systemd`], with `cryptsetup`, and modules that include dm-crypt and a network driver.
    pub fn with_systemd_and_dm_crypt(dir: &Path, tree: &Path) -> Result<Image> {
        let kernel = "flavor=cloud-amd64 more_modules='dm_crypt xts ecb'";
        let cache = prepare_cache(&format!("{kernel}\n{PREPARE}add_program cryptsetup"))?;
        let (image, tree) = (Image { cache, dir: dir.canonicalize()? }, tree.canonicalize()?);
        let script = format!("{ADD_DM_CRYPT}{MAKE_SYSTEMD_DISK}");
        run_script(&image.dir, &script, &[tree.as_os_str(), COMMANDS.as_ref(), image.cache.as_os_str()])
            .context("failed to build the guest's disk")?;
        Ok(image)
    }

    fn assemble(dir: &Path, preparation: &str, init: &str, programs: &[&Path]) -> Result<Image> {
        fs::create_dir_all(dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        let image = Image { cache: prepare_cache(preparation)?, dir: dir.canonicalize()? };
        let programs = programs.iter().map(std::path::absolute).collect::<Result<Vec<_>, _>>()?;
        let mut arguments = vec![image.cache.as_os_str(), init.as_ref()];
        arguments.extend(programs.iter().map(|program| program.as_os_str()));
        run_script(&image.dir, MAKE_DISK, &arguments).context("failed to build the guest's disk")?;
        Ok(image)
    }

    pub fn kernel(&self) -> PathBuf {
        self.cache.join("kernel")
    }

    pub fn initrd(&self) -> PathBuf {
        self.cache.join("initrd")
    }

    /// A sparse raw image of 1 GiB with the root file system, and no partition table.
    pub fn disk(&self) -> PathBuf {
        self.dir.join("root.raw")
    }
}

/// Returns the cache directory of a script, after running that if it is new. Nothing is installed, because a kernel package would
/// change how this machine boots.
fn prepare_cache(script: &str) -> Result<PathBuf> {
    let parent = match std::env::var_os(CACHE_VARIABLE) {
        Some(dir) => std::path::absolute(dir)?,
        None => target_dir()?.join("tools"),
    };
    let mut hasher = DefaultHasher::new();
    (ADD_PROGRAM, script).hash(&mut hasher);
    let done = parent.join(format!("guest-{:016x}", hasher.finish()));
    fs::create_dir_all(&parent).with_context(|| format!("failed to create `{}`", parent.display()))?;
    let lock = fs::File::create(parent.join("guest.lock"))?;
    lock.lock()?;
    if !done.is_dir() {
        let partial = done.with_extension("partial");
        let _ = fs::remove_dir_all(&partial);
        fs::create_dir(&partial)?;
        run_script(&partial, script, &[]).context("failed to prepare the guest's files")?;
        fs::rename(&partial, &done)?;
    }
    Ok(done)
}

fn target_dir() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    let target = program.ancestors().find(|dir| dir.join("CACHEDIR.TAG").is_file());
    target
        .map(Path::to_owned)
        .with_context(|| format!("not running from a cargo target directory; set {CACHE_VARIABLE}"))
}

fn run_script(dir: &Path, script: &str, arguments: &[&OsStr]) -> Result<()> {
    let script = format!("PATH=$PATH:/usr/sbin:/sbin\n{ADD_PROGRAM}\n{script}");
    let output = Command::new("sh").args(["-ec", &script, "sh"]).args(arguments).current_dir(dir).output()?;
    ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
