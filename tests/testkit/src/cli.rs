//! Command-line pieces shared by the `testkit`, `e2e` and `bench` binaries.
//!
//! Subcommand and option names are spelled out in the attributes, because fixtures refer to them as strings.

use crate::arguments::{Arguments, Flags};
use crate::forgetfs::{ForgetFs, Loss, Options};
use crate::hosts::{SlowLink, init, slow_link};
use crate::isolated_host;
use anyhow::{Context, Result, anyhow, bail};
use clap::{Parser, Subcommand};
use nix::sys::signal::{SigSet, Signal};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Helper commands that the fixtures start by re-executing the current binary.
#[derive(Debug, Subcommand)]
pub enum Tool {
    /// Serve a directory as a disk that simulates power loss, until SIGTERM or SIGINT.
    ///
    /// SIGUSR1 discards unsynced changes and fails all further requests with EIO. SIGUSR2 serves what survived.
    #[command(name = "forgetfs")]
    Forgetfs {
        mountpoint: PathBuf,
        /// Directory that stores the data.
        backing: PathBuf,
        /// Seed that decides which unsynced data is lost.
        #[arg(long = "seed", value_name = "N")]
        seed: Option<u64>,
        /// How much unsynced data a power loss discards.
        #[arg(long = "lose", value_enum)]
        loss: Option<Loss>,
        /// Memory for the previous contents of unsynced blocks.
        #[arg(long = "memory", value_name = "MIB")]
        memory: Option<usize>,
        /// Number of threads that serve FUSE requests, at most 64.
        #[arg(long = "threads", value_name = "N")]
        threads: Option<usize>,
    },
    /// Run a command with its own boot id and shared memory.
    #[command(name = "host-run")]
    HostRun {
        /// The boot id, or `new` for a random one.
        #[arg(long = "boot-id", value_name = "ID")]
        boot_id: String,
        /// Directory to use as shared memory; an empty one by default.
        #[arg(long = "shm", value_name = "DIR")]
        shm: Option<PathBuf>,
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Create the namespaces of a host and wait until the host exits.
    #[command(name = "host-supervisor", hide = true)]
    HostSupervisor {
        /// Process id of the test.
        parent: i32,
        #[command(flatten)]
        host: init::HostArguments,
    },
    /// Run as process 1 of a host.
    #[command(name = "host-init", hide = true)]
    HostInit(init::HostArguments),
    /// Run a command in the namespaces of a host.
    #[command(name = "host-exec", hide = true)]
    HostExec {
        /// Process id of the host's init process.
        pid: i32,
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Proxy the TCP connections of a host with added latency and a bandwidth limit.
    #[command(name = "host-slow-link", hide = true)]
    HostSlowLink { delay_us: u64, bytes_per_s: u64 },
}

impl Tool {
    /// Runs the command. The process must not have started a thread yet.
    pub fn run(self) -> Result<ExitCode> {
        match self {
            Tool::Forgetfs { mountpoint, backing, seed, loss, memory, threads } => {
                let default = Options::default();
                let options = Options {
                    seed: seed.unwrap_or(default.seed),
                    loss: loss.unwrap_or(default.loss),
                    memory: memory.map_or(default.memory, |mib| mib.saturating_mul(1 << 20)),
                    threads: threads.map_or(default.threads, |n| n.clamp(1, 64)),
                };
                serve_forgetfs(&mountpoint, &backing, &options).map(|()| ExitCode::SUCCESS)
            }
            Tool::HostRun { boot_id, shm, command } => {
                let boot_id = if boot_id == "new" { isolated_host::new_boot_id() } else { boot_id };
                bail!("{}", isolated_host::exec_on_host(&boot_id, shm.as_deref(), &command))
            }
            Tool::HostSupervisor { parent, host } => init::run_supervisor(parent, &host.into()),
            Tool::HostInit(host) => init::run_init(&host.into()),
            Tool::HostExec { pid, command } => init::run_exec(pid, &command),
            Tool::HostSlowLink { delay_us, bytes_per_s } => {
                slow_link::serve(SlowLink { delay: Duration::from_micros(delay_us), bytes_per_s })
            }
        }
    }
}

/// Parses the command line and also returns the name of the chosen subcommand. Exits on a usage error.
pub fn parse_with_name<C: Parser>() -> (C, String) {
    let matches = C::command().get_matches();
    let name = matches.subcommand_name().unwrap_or_default().to_owned();
    (C::from_arg_matches(&matches).unwrap_or_else(|e| e.exit()), name)
}

/// Runs a test or benchmark and prints its one-line result.
pub fn run_test(name: &str, flags: Flags, run: fn(&Arguments) -> Result<String>) -> Result<ExitCode> {
    let arguments = Arguments::new(name, flags)?;
    // A failure goes to standard output too, because its text includes the measurements.
    let outcome = run(&arguments).map_err(|e| format!("{e:#}"));
    let (Ok(line) | Err(line)) = &outcome;
    println!("{name}: {line}");
    outcome.map(|_| ExitCode::SUCCESS).map_err(|_| anyhow!("`{name}` failed"))
}

/// Converts the result of a command to an exit code, printing any error.
pub fn exit_code(result: Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|e| {
        eprintln!("{e:#}");
        ExitCode::FAILURE
    })
}

fn serve_forgetfs(mountpoint: &Path, backing: &Path, options: &Options) -> Result<()> {
    // Block the signals before any thread starts. Threads inherit the mask, so only the loop below receives them.
    let mut signals = SigSet::empty();
    for s in [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGTERM, Signal::SIGINT] {
        signals.add(s);
    }
    signals.thread_block().context("failed to block signals")?;
    let disk = ForgetFs::mount(backing, mountpoint, options).map_err(|e| anyhow!("{e}"))?;
    println!("ready: SIGUSR1 simulates a power cut on {}, seed {}", disk.path().display(), options.seed);
    let disk = std::sync::Arc::new(disk);
    let watched = std::sync::Arc::downgrade(&disk);
    std::thread::spawn(move || {
        // Exit after an external unmount too. Only a signal can wake the loop below from sigwait.
        while watched.upgrade().is_some_and(|d| !d.is_unmounted()) {
            std::thread::sleep(Duration::from_millis(100));
        }
        let _ = nix::sys::signal::kill(nix::unistd::Pid::this(), Signal::SIGTERM);
    });
    loop {
        match signals.wait().context("failed to wait for signals")? {
            Signal::SIGUSR1 => {
                let r = disk.power_cut().map_err(|e| anyhow!("{e}"))?;
                println!(
                    "power cut: {} blocks lost, {} kept, {} torn, {} file lengths reverted; {} namespace \
                     changes lost, {} kept",
                    r.data.lost, r.data.kept, r.data.torn, r.data.lengths, r.names_lost, r.names_kept
                );
            }
            Signal::SIGUSR2 => {
                disk.power_on();
                println!("serving");
            }
            Signal::SIGTERM | Signal::SIGINT => break,
            _ => {}
        }
    }
    let mut disk = disk;
    loop {
        // The watcher thread holds its reference only briefly.
        match std::sync::Arc::try_unwrap(disk) {
            Ok(d) => return d.unmount().map_err(|e| anyhow!("{e}")),
            Err(d) => disk = d,
        }
        std::thread::yield_now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(subcommand)]
        tool: Tool,
    }

    #[test]
    fn host_exec_passes_the_command_on_unchanged() {
        let words = ["sh", "--help", "--", "", "-c", "a,b"];
        let cli = Cli::try_parse_from(["testkit", "host-exec", "7", "--"].into_iter().chain(words)).unwrap();
        let Tool::HostExec { pid: 7, command } = cli.tool else { panic!("parsed as another command") };
        assert_eq!(command, words);
    }
}
