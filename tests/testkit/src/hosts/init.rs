//! The helper processes of a simulated host. Only [`super::namespaces`] starts them.
//!
//! - The *supervisor* creates the namespaces. It stays outside the new PID namespace and dies with the test.
//! - *Init* is process 1 of the host. It mounts the host's private file systems and reaps orphans. When it dies,
//!   because the test kills it or the supervisor exits, the kernel kills all other processes of the host.
//! - An *exec* wrapper enters the namespaces, runs one command and exits with its status.

use crate::isolated_host::{isolate_mounts, mount_boot_id, mount_private_shm, with_step};
use anyhow::{Context, Result, bail};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getppid, sethostname};
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

/// The line that init prints once the host is set up.
pub(super) const READY: &str = "this host is up";
/// The directory for each host's private mount points.
pub const MOUNT_ROOT: &str = "/mnt";

/// What distinguishes a host from the machine it runs on.
#[derive(Clone, Debug, Default)]
pub struct HostIdentity {
    /// The host name.
    pub name: String,
    pub boot_id: String,
    /// Bind mounts, as pairs of source and target.
    pub binds: Vec<(PathBuf, PathBuf)>,
}

impl HostIdentity {
    /// Returns the arguments that [`HostArguments`] parses.
    pub(super) fn arguments(&self) -> Vec<OsString> {
        let mut all: Vec<OsString> = vec![(&self.name).into(), (&self.boot_id).into()];
        all.extend(self.binds.iter().flat_map(|(what, place)| [what.into(), place.into()]));
        all
    }
}

/// The command-line form of [`HostIdentity`].
#[derive(Debug, clap::Parser)]
pub struct HostArguments {
    name: String,
    boot_id: String,
    /// Pairs of source and target for bind mounts.
    binds: Vec<PathBuf>,
}

impl From<HostArguments> for HostIdentity {
    fn from(HostArguments { name, boot_id, binds }: HostArguments) -> HostIdentity {
        HostIdentity {
            name,
            boot_id,
            binds: binds.as_chunks::<2>().0.iter().map(|b| (b[0].clone(), b[1].clone())).collect(),
        }
    }
}

/// Implements `host-supervisor PARENT NAME MIN_BOOT_TIME-ID [SOURCE TARGET]...`, which creates a host and waits until it exits.
/// This process must not have started a thread.
pub fn run_supervisor(parent: i32, identity: &HostIdentity) -> Result<ExitCode> {
    set_pdeathsig(Signal::SIGKILL).context("failed to set the parent-death signal")?;
    if parent != getppid().as_raw() {
        bail!("the test that requested this host has exited");
    }
    let all = CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWPID;
    with_step("failed to create namespaces", unshare(all))?;
    with_step("failed to set the host name", sethostname(&identity.name))?;
    isolate_mounts()?;
    let mut init = Command::new(std::env::current_exe().context("failed to locate the current executable")?)
        .arg("host-init")
        .args(identity.arguments())
        .stdin(Stdio::piped())
        .spawn()
        .context("failed to start the host's init process")?;
    // Init detects the supervisor's death by the end of this pipe, and `wait` would close it.
    let pipe = init.stdin.take();
    let status = init.wait()?;
    drop(pipe);
    Ok(exit_code(status))
}

/// Implements `host-init NAME MIN_BOOT_TIME-ID [SOURCE TARGET]...`, which runs as process 1 of a host.
pub fn run_init(identity: &HostIdentity) -> Result<ExitCode> {
    let mut children = SigSet::empty();
    children.add(Signal::SIGCHLD);
    children.thread_block().context("failed to block SIGCHLD")?;
    std::thread::spawn(|| {
        // Nothing is written to this pipe. The read returns when the supervisor dies.
        let _ = std::io::stdin().read(&mut [0]);
        std::process::exit(1);
    });
    mount_private_dirs(identity)?;
    println!("{READY}");
    loop {
        while matches!(waitpid(None::<Pid>, Some(WaitPidFlag::WNOHANG)), Ok(s) if s != WaitStatus::StillAlive) {}
        children.wait().context("failed to wait for SIGCHLD")?;
    }
}

fn mount_private_dirs(identity: &HostIdentity) -> Result<()> {
    let quiet = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let none: Option<&str> = None;
    with_step("failed to mount /proc", mount(Some("proc"), "/proc", Some("proc"), quiet | MsFlags::MS_NOEXEC, none))?;
    mount_private_shm()?;
    mount_boot_id(&identity.boot_id)?;
    with_step(
        "failed to mount a tmpfs on /mnt",
        mount(Some("tmpfs"), MOUNT_ROOT, Some("tmpfs"), quiet, Some("mode=0755")),
    )?;
    for (what, place) in &identity.binds {
        let step = format!("failed to bind-mount {} on {}", what.display(), place.display());
        with_step(&step, mount(Some(what), place, none, MsFlags::MS_BIND, none))?;
    }
    Ok(())
}

/// Implements `host-exec PID -- COMMAND...`, which runs a command in the namespaces of process PID, in the current
/// directory, and exits with its status. The wrapper blocks signals, so those sent to the process group affect only the
/// command, except for SIGKILL. This process must not have started a thread.
pub fn run_exec(init_pid: i32, command: &[OsString]) -> Result<ExitCode> {
    let [program, rest @ ..] = command else { bail!("host-exec takes a process id and a command") };
    set_pdeathsig(Signal::SIGKILL).context("failed to set the parent-death signal")?;
    let here = std::env::current_dir().context("failed to get the current directory")?;
    enter(Path::new("/proc").join(init_pid.to_string()).as_path())?;
    let mut child = Command::new(program)
        .args(rest)
        .current_dir(here)
        .spawn()
        .with_context(|| format!("failed to start {}", program.display()))?;
    let mut signals = SigSet::all();
    signals.remove(Signal::SIGCHLD);
    signals.thread_block().context("failed to block signals")?;
    Ok(exit_code(child.wait()?))
}

/// Enters all namespaces of a process. The mount namespace comes last, because it changes how paths resolve.
fn enter(process: &Path) -> Result<()> {
    let open = |kind: &str| {
        let path = process.join("ns").join(kind);
        File::open(&path).with_context(|| format!("failed to open `{}`: the host is down", path.display()))
    };
    let all = [
        (open("net")?, CloneFlags::CLONE_NEWNET),
        (open("uts")?, CloneFlags::CLONE_NEWUTS),
        (open("ipc")?, CloneFlags::CLONE_NEWIPC),
        (open("pid")?, CloneFlags::CLONE_NEWPID),
        (open("mnt")?, CloneFlags::CLONE_NEWNS),
    ];
    for (file, kind) in all {
        setns(file, kind).context("failed to enter the host's namespaces")?;
    }
    Ok(())
}

/// Converts an exit status as a shell does: death by signal N becomes 128 + N.
fn exit_code(status: std::process::ExitStatus) -> ExitCode {
    let output = status.code().or_else(|| status.signal().map(|s| 128 + s)).unwrap_or(1);
    ExitCode::from(u8::try_from(output).unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn parse(args: &[OsString]) -> Result<HostIdentity> {
        Ok(HostArguments::try_parse_from([&OsString::from("host-init")].into_iter().chain(args))?.into())
    }

    #[test]
    fn host_identity_round_trips_through_arguments() {
        let identity =
            HostIdentity { name: "host1".into(), boot_id: "x".into(), binds: vec![("/a b".into(), "/c".into())] };
        let back = parse(&identity.arguments()).unwrap();
        assert_eq!((back.name, back.boot_id, back.binds), (identity.name, identity.boot_id, identity.binds));
        assert!(parse(&["host1".into()]).is_err());
    }
}
