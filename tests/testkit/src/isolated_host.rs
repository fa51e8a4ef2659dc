//! A lightweight simulated host. Its processes see their own boot id and `/dev/shm` through a mount namespace, so a
//! test can discard the state that survives a process crash but not a reboot, without affecting the machine.
//!
//! Each command gets its own mount namespace, with the host's boot id and shared memory directory bind-mounted into it.
//! A power cut kills all processes, empties the shared memory and changes the boot id.

use crate::process::Process;
use crate::rng::Rng;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// The file from which processes read the boot id.
pub const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The shared memory directory.
pub const SHM: &str = "/dev/shm";

/// A failure to start a command on a simulated host.
#[derive(Debug, thiserror::Error)]
#[error("{step}: {cause}{}", permission_hint(cause))]
pub struct HostError {
    /// A description of the step that failed.
    pub step: String,
    /// The underlying error.
    pub cause: io::Error,
}

fn permission_hint(cause: &io::Error) -> &'static str {
    match cause.kind() {
        io::ErrorKind::PermissionDenied => "; mount namespaces need root, or a user namespace (unshare -r)",
        _ => "",
    }
}

/// Replaces this process with `command`, running with the given boot id. Its shared memory is the directory `shm`, or
/// else a private tmpfs. The command dies with the thread that started this process. Returns only on failure. This
/// process must not have started a thread.
pub fn exec_on_host(boot_id: &str, shm: Option<&Path>, command: &[OsString]) -> HostError {
    let Some((program, args)) = command.split_first() else {
        let cause = io::ErrorKind::InvalidInput.into();
        return HostError { step: "no command given; specify it after `--`".into(), cause };
    };
    if let Err(e) = enter(boot_id, shm) {
        return e;
    }
    let cause = Command::new(program).args(args).exec();
    HostError { step: format!("failed to start {}", program.display()), cause }
}

fn enter(boot_id: &str, shm: Option<&Path>) -> Result<(), HostError> {
    with_step("failed to set the parent-death signal", set_pdeathsig(Signal::SIGKILL))?;
    with_step("failed to create a mount namespace", unshare(CloneFlags::CLONE_NEWNS))?;
    isolate_mounts()?;
    match shm {
        Some(dir) => {
            with_step("failed to bind-mount the shared memory", mount(Some(dir), SHM, NONE, MsFlags::MS_BIND, NONE))?
        }
        None => mount_private_shm()?,
    }
    mount_boot_id(boot_id)
}

const NONE: Option<&str> = None;

/// Adds the description `step` to an error.
pub(crate) fn with_step<T, E: Into<io::Error>>(step: &str, r: Result<T, E>) -> Result<T, HostError> {
    r.map_err(|e| HostError { step: step.into(), cause: e.into() })
}
/// Stops this namespace's mounts from propagating out. Unmounts still propagate in, so the host does not keep a
/// forgetfs busy. It also drops the copies of other tests' cluster mounts, whose processes cannot exit while one exists.
pub(crate) fn isolate_mounts() -> Result<(), HostError> {
    with_step("failed to change mount propagation", mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE))?;
    let mounts = with_step("failed to list the mounts", std::fs::read_to_string("/proc/thread-self/mountinfo"))?;
    for point in
        mounts.lines().filter(|line| line.contains(" - fuse.pstorage ")).filter_map(|line| line.split(' ').nth(4))
    {
        // It may have gone meanwhile.
        let _ = nix::mount::umount2(point, nix::mount::MntFlags::MNT_DETACH);
    }
    Ok(())
}
/// Mounts an empty tmpfs on `/dev/shm` that lives as long as the namespace.
pub(crate) fn mount_private_shm() -> Result<(), HostError> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    with_step("failed to mount a tmpfs on /dev/shm", mount(Some("tmpfs"), SHM, Some("tmpfs"), flags, Some("mode=1777")))
}
/// Overrides the boot id in this mount namespace.
pub(crate) fn mount_boot_id(boot_id: &str) -> Result<(), HostError> {
    // Create the file on a temporary tmpfs and detach that at once. Only the bind mount keeps it alive, so nothing is
    // left behind.
    let staging = std::env::temp_dir();
    let file = staging.join("boot_id");
    with_step(
        "failed to mount a tmpfs for the boot id",
        mount(Some("tmpfs"), &staging, Some("tmpfs"), MsFlags::empty(), Some("size=64k")),
    )?;
    with_step("failed to write the boot id", std::fs::write(&file, format!("{boot_id}\n")))?;
    with_step("failed to bind-mount the boot id", mount(Some(&file), BOOT_ID, NONE, MsFlags::MS_BIND, NONE))?;
    with_step(
        "failed to detach the tmpfs for the boot id",
        nix::mount::umount2(&staging, nix::mount::MntFlags::MNT_DETACH),
    )
}

/// Returns a new random boot id in the kernel's format.
pub fn new_boot_id() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos() as u64);
    // The counter distinguishes hosts created within the same clock tick.
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let c = Rng::from_parts(&[now, u64::from(std::process::id()), COUNTER.fetch_add(1, Ordering::Relaxed)]);
    let (a, b) = (c.next(), c.next());
    let (third, fourth) = (0x4000 | a & 0xFFF, 0x8000 | b >> 48 & 0x3FFF);
    format!("{:08x}-{:04x}-{third:04x}-{fourth:04x}-{:012x}", a >> 32, a >> 16 & 0xFFFF, b & 0xFFFF_FFFF_FFFF)
}

/// A simulated host that runs commands and can lose power.
#[derive(Debug)]
pub struct Host {
    name: String,
    tool: PathBuf,
    log_dir: PathBuf,
    shm: PathBuf,
    boot_id: String,
    processes: Vec<Process>,
}

impl Host {
    /// Creates a host that logs to `log_dir`. `tool` is a binary that offers [`crate::cli::Tool`], through which
    /// commands are started.
    pub fn new(name: &str, tool: &Path, log_dir: &Path) -> io::Result<Host> {
        let boot_id = new_boot_id();
        let shm = Path::new(SHM).join(format!("e2e-{}-{name}-{}", std::process::id(), &boot_id[..8]));
        std::fs::create_dir_all(log_dir)?;
        std::fs::create_dir(&shm)?;
        Ok(Host { name: name.into(), tool: tool.into(), log_dir: log_dir.into(), shm, boot_id, processes: Vec::new() })
    }
    /// Returns the current boot id.
    pub fn boot_id(&self) -> &str {
        &self.boot_id
    }
    /// Returns the path of the host's shared memory outside its namespace.
    pub fn shm(&self) -> &Path {
        &self.shm
    }
    /// Starts a command in the background, appending its output to `NAME.log` in the log directory.
    pub fn start(&mut self, name: &str, command: &[OsString]) -> io::Result<&mut Process> {
        let mut run = Command::new(&self.tool);
        run.args(["host-run", "--boot-id", &self.boot_id, "--shm"]).arg(&self.shm).arg("--").args(command);
        let log = self.log_dir.join(format!("{name}.log"));
        let process = Process::start(&format!("{}/{name}", self.name), run, &log)?;
        self.processes.push(process);
        Ok(self.processes.last_mut().expect("a process was just pushed"))
    }
    /// Returns the most recently started process called `name`.
    pub fn process(&mut self, name: &str) -> Option<&mut Process> {
        let full = format!("{}/{name}", self.name);
        self.processes.iter_mut().rev().find(|p| p.name() == full)
    }
    /// Kills all processes, empties the shared memory and changes the boot id. The caller must cut the power of the
    /// disks first.
    pub fn power_cut(&mut self) -> io::Result<()> {
        for p in &mut self.processes {
            p.signal(Signal::SIGKILL)?;
        }
        // Dropping a process reaps it.
        self.processes.clear();
        for entry in std::fs::read_dir(&self.shm)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                std::fs::remove_dir_all(entry.path())?;
            } else {
                std::fs::remove_file(entry.path())?;
            }
        }
        self.boot_id = new_boot_id();
        Ok(())
    }
}
impl Drop for Host {
    fn drop(&mut self) {
        self.processes.clear();
        if let Err(e) = std::fs::remove_dir_all(&self.shm) {
            eprintln!("failed to remove {}: {e}", self.shm.display());
        }
    }
}
