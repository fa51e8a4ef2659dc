//! The `bench` binary: one subcommand for each benchmark.
#![forbid(unsafe_code)]

mod attachments;
mod compare;
mod encryption;
mod idle_usage;
mod locks;
mod scrub_overhead;
mod small_files;
mod startup_time;
mod throughput;
mod volume_list;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;
use testkit::arguments::Flags;
use testkit::cli::{Tool, exit_code, parse_with_name, run_test};

/// Benchmarks of the `pstorage` binary next to this one. Use a release build.
#[derive(Parser)]
#[command(name = "bench", args_override_self = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Exclusive volumes: a forced attach after the owner's host has died, and the memory of many on one gateway.
    #[command(name = "attachments")]
    Attachments(Flags),
    /// Backups compared with restic, their cost after small changes, and their effect on a guest's latency.
    #[command(name = "backups")]
    Backups(Flags),
    /// Listing 1,000 volumes with data, for an operator and for Proxmox VE.
    #[command(name = "volume-list")]
    VolumeList(Flags),
    /// An encrypted volume compared with a plain one, with small and large requests.
    #[command(name = "encryption")]
    Encryption(Flags),
    /// An erasure-coded volume compared with a replicated one and with Ceph RBD: space, reads, writes and latency.
    #[command(name = "erasure-coding")]
    ErasureCoding(Flags),
    /// Random writes to thin volumes, clones and volumes with snapshots: rate and bytes written, also for Ceph RBD and Vitastor.
    #[command(name = "guest-disks", after_help = compare::guest_disks::HELP)]
    GuestDisks(Flags),
    /// Reads and writes of a volume compared with Vitastor and an earlier release, and long runs on thin volumes.
    #[command(name = "volume-speed", after_help = compare::guest_disks::speed::HELP)]
    VolumeSpeed(Flags),
    /// CPU and memory usage of an idle cluster.
    #[command(name = "idle-usage")]
    IdleUsage(Flags),
    /// Lock rate compared with etcd, memory per idle lock, and leader changes with many locks and groups.
    #[command(name = "locks")]
    Locks(Flags),
    /// Native snapshots and clones: their creation, first writes, reads, memory and space.
    #[command(name = "native-snapshots")]
    NativeSnapshots(Flags),
    /// Effect of scrubbing on client latency.
    #[command(name = "scrub-overhead")]
    ScrubOverhead(Flags),
    /// Small-file and metadata performance, compared with the local disk.
    #[command(name = "small-files")]
    SmallFiles(Flags),
    /// Snapshots in csnap stores: their creation, first writes compared with Ceph RBD, steady writes, backups and failover.
    #[command(name = "snapshots")]
    Snapshots(Flags),
    /// Time until `pstorage dev` is ready.
    #[command(name = "startup-time")]
    StartupTime(Flags),
    /// Throughput and CPU time per operation, as measured by `pstorage bench`.
    #[command(name = "throughput")]
    Throughput(Flags),
    /// Compare pstorage with other storage systems and write the results as a table.
    #[command(name = "compare")]
    Compare(compare::CompareFlags),
    // Worker processes, which are started by re-executing this binary.
    #[command(name = "library-load", hide = true)]
    LibraryLoad(compare::library::LoadArguments),
    #[command(name = "protocol-load", hide = true)]
    ProtocolLoad(compare::protocols::LoadArguments),
    #[command(name = "memory-transport", hide = true)]
    MemoryTransport { server_or_mountpoint: PathBuf },
    #[command(flatten)]
    Tool(Tool),
}

fn main() -> ExitCode {
    let (Cli { command }, name) = parse_with_name();
    exit_code(run(&name, command))
}

fn run(name: &str, command: Command) -> Result<ExitCode> {
    match command {
        Command::VolumeList(flags) => run_test(name, flags, volume_list::run),
        Command::Attachments(flags) => run_test(name, flags, attachments::run),
        Command::Backups(flags) => run_test(name, flags, compare::backups::run),
        Command::Encryption(flags) => run_test(name, flags, encryption::run),
        Command::ErasureCoding(flags) => run_test(name, flags, compare::erasure_coding::run),
        Command::GuestDisks(flags) => run_test(name, flags, compare::guest_disks::run),
        Command::VolumeSpeed(flags) => run_test(name, flags, compare::guest_disks::speed::run),
        Command::IdleUsage(flags) => run_test(name, flags, idle_usage::run),
        Command::Locks(flags) => run_test(name, flags, locks::run),
        Command::NativeSnapshots(flags) => run_test(name, flags, compare::native_snapshots::run),
        Command::ScrubOverhead(flags) => run_test(name, flags, scrub_overhead::run),
        Command::SmallFiles(flags) => run_test(name, flags, small_files::run),
        Command::Snapshots(flags) => run_test(name, flags, compare::snapshots::run),
        Command::StartupTime(flags) => run_test(name, flags, startup_time::run),
        Command::Throughput(flags) => run_test(name, flags, throughput::run),
        Command::Compare(flags) => compare::run(flags).context("compare").map(|()| ExitCode::SUCCESS),
        Command::LibraryLoad(arguments) => compare::library::load(arguments),
        Command::ProtocolLoad(arguments) => compare::protocols::load(arguments),
        Command::MemoryTransport { server_or_mountpoint } => compare::transport::serve(&server_or_mountpoint),
        Command::Tool(tool) => tool.run(),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_definition_is_valid() {
        super::Cli::command().debug_assert();
    }
}
