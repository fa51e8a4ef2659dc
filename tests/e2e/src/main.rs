//! The `e2e` binary: one subcommand for each long end-to-end test.
#![forbid(unsafe_code)]

mod everything;
mod faults;
mod filesystem;
mod nodes;
mod operations;
mod suites;
mod volumes;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use faults::{client_partition, linearizability, power_loss};
use filesystem::shared_access;
use std::path::PathBuf;
use std::process::ExitCode;
use testkit::arguments::Flags;
use testkit::cli::{Tool, exit_code, parse_with_name, run_test};

/// End-to-end tests of the `pstorage` binary next to this one. Each prints one result line and exits with 1 on failure.
#[derive(Parser)]
#[command(name = "e2e", args_override_self = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Seven hosts use all features at once, under all kinds of faults and an upgrade. It takes an hour by default.
    #[command(name = "everything")]
    Everything(Flags),
    /// Scrubbing finds on-disk corruption, and clients never read it.
    #[command(name = "bit-rot")]
    BitRot(Flags),
    /// Other clients take over the files and locks of a client that is killed, frozen or partitioned.
    #[command(name = "client-partition")]
    ClientPartition(Flags),
    /// A full cluster reports ENOSPC promptly and recovers when space is freed or added.
    #[command(name = "disk-full")]
    DiskFull(Flags),
    /// A disk that returns errors or is slow does not affect clients.
    #[command(name = "failing-disk")]
    FailingDisk(Flags),
    /// Data stays available and is re-replicated when hosts are lost.
    #[command(name = "host-loss")]
    HostLoss(Flags),
    /// Concurrent block reads and writes from several hosts stay linearizable under faults.
    #[command(name = "linearizability")]
    Linearizability(Flags),
    /// Losing either of two networks fails no server and stalls clients only briefly.
    #[command(name = "network-paths")]
    NetworkPaths(Flags),
    /// Each durability level keeps its guarantee across power loss.
    #[command(name = "power-loss")]
    PowerLoss(Flags),
    /// Background rebuilds and layout changes keep the data intact at a bounded cost.
    #[command(name = "rebuild")]
    Rebuild(Flags),
    /// No acknowledged write is lost during repeated server restarts.
    #[command(name = "restart-storm")]
    RestartStorm(Flags),
    /// Killing servers during a transfer loses no data and stalls clients only briefly.
    #[command(name = "server-kill")]
    ServerKill(Flags),
    /// Servers that were offline fetch only what changed.
    #[command(name = "server-rejoin")]
    ServerRejoin(Flags),
    /// Service groups agree soon after a node is killed, frozen or partitioned, and ignore the loss of one network.
    #[command(name = "node-failures")]
    NodeFailures(Flags),
    /// A frozen, fenced and thawed host changes no byte.
    #[command(name = "node-fencing")]
    NodeFencing(Flags),
    /// A short outage of the only network neither suspends nor fences a node.
    #[command(name = "node-outages")]
    NodeOutages(Flags),
    /// Two hosts and a witness survive the loss of any one of them.
    #[command(name = "node-witness")]
    NodeWitness(Flags),
    /// A service with an address and a volume moves between three hosts, fenced by the storage alone.
    #[command(name = "ha-failover")]
    HaFailover(Flags),
    /// A guest's NFS client and smbclient write to shares whose host fails. The guest holds a lock that other hosts ask for.
    #[command(name = "share-failover")]
    ShareFailover(Flags),
    /// Four groups with PostgreSQL on five hosts survive the loss of any two, with and without a switched power strip.
    #[command(name = "ha-pvfs2")]
    HaPvfs2(Flags),
    /// A libvirt guest on a volume migrates live, and restarts on another host with a clean file system.
    #[command(name = "ha-vm")]
    HaVm(Flags),
    /// The outages that a client sees, beside those under corosync and Pacemaker.
    #[command(name = "ha-comparison")]
    HaComparison(Flags),
    /// Debian's agents for Redis, PostgreSQL and Galera keep their rows through a failover and a move.
    #[command(name = "ha-databases")]
    HaDatabases(Flags),
    /// Harmless disturbances restart no service, and after real failures the services and mounts return by themselves.
    #[command(name = "ha-disturbances")]
    HaDisturbances(Flags),
    /// Full CPU load fails no node and restarts no service.
    #[command(name = "ha-load")]
    HaLoad(Flags),
    /// The watchdog resets a guest whose HA manager hangs, and no other.
    #[command(name = "ha-watchdog")]
    HaWatchdog(Flags),
    /// PostgreSQL and SQLite survive server failures and power loss.
    #[command(name = "databases")]
    Databases(Flags),
    /// The cluster works under memory pressure and with a very large directory.
    #[command(name = "memory-limits")]
    MemoryLimits(Flags),
    /// cp, rsync, git, tar and cargo work on a mount, which survives a restart and kill -9.
    #[command(name = "mount-workloads")]
    MountWorkloads(Flags),
    /// In a guest, the kernel's NFS server exports a mount, and is restarted under a client.
    #[command(name = "nfs-export")]
    NfsExport(Flags),
    /// POSIX conformance according to pjdfstest, fsx, fio and an O_DIRECT model check.
    #[command(name = "posix")]
    Posix(Flags),
    /// The quick generic tests of xfstests pass on mounts, and on XFS and ext4 over volumes. Needs PSTORAGE_XFSTESTS.
    #[command(name = "xfstests")]
    Xfstests(Flags),
    /// The device tests of blktests pass on volumes that are mapped with NBD and ublk. Needs PSTORAGE_BLKTESTS.
    #[command(name = "blktests")]
    Blktests(Flags),
    /// Mounts on several hosts see one coherent file system.
    #[command(name = "shared-access")]
    SharedAccess(Flags),
    /// Interrupted `fs put` and `fs get` transfers resume where they stopped.
    #[command(name = "transfer-resume")]
    TransferResume(Flags),
    /// Directory trees are unchanged after `fs put` and `fs get`.
    #[command(name = "tree-copy")]
    TreeCopy(Flags),
    /// Virtual machines, containers and block devices run on a mount and move between hosts.
    #[command(name = "virtualization")]
    Virtualization(Flags),
    /// A chunk server grows beyond 4,096 segments, and returns its space.
    #[command(name = "large-disk")]
    LargeDisk(Flags),
    /// Reservations hold across frozen and killed gateways and a power loss, and a second gateway costs little.
    #[command(name = "multipath")]
    Multipath(Flags),
    /// The manual's commands and libvirt XML for volumes work as printed.
    #[command(name = "volume-examples")]
    VolumeExamples(Flags),
    /// NBD and iSCSI clients see no error and no wrong data while servers are killed.
    #[command(name = "volume-faults")]
    VolumeFaults(Flags),
    /// Three hosts write ext4 and compare its snapshots while the snapshot server is killed, frozen and partitioned.
    #[command(name = "snapshot-hosts")]
    SnapshotHosts(Flags),
    /// Encoded data survives each pair of seven hosts, and the data of an earlier release is encoded and decoded.
    #[command(name = "erasure-coding")]
    ErasureCoding(Flags),
    /// A cluster with csnap snapshots and clones is upgraded under load, converts them, and reads the same throughout.
    #[command(name = "snapshot-upgrade")]
    SnapshotUpgrade(Flags),
    /// No block of a snapshot changes while its servers and writers fail, streams resume, and gateways serve snapshots.
    #[command(name = "volume-snapshots")]
    VolumeSnapshots(Flags),
    /// Native snapshots, clones, flattens and rollbacks match a model while chunk servers are killed and replaced.
    #[command(name = "native-snapshots")]
    NativeSnapshots(Flags),
    /// Bursts of requests of all kinds and sizes keep every byte, never hang, and stay within the documented memory.
    #[command(name = "volume-stress")]
    VolumeStress(Flags),
    /// A guest on an exclusive volume migrates, and writes nothing once it has been frozen and replaced.
    #[command(name = "volume-exclusive")]
    VolumeExclusive(Flags),
    /// Debian guests boot from volumes, log in to them, map them, migrate, and pause on a full cluster.
    #[command(name = "volume-guest")]
    VolumeGuest(Flags),
    /// What is flushed or written with FUA through each gateway survives a power loss of all hosts.
    #[command(name = "volume-power-loss")]
    VolumePowerLoss(Flags),
    /// Administrative commands have the effects that they report.
    #[command(name = "admin-commands")]
    AdminCommands(Flags),
    /// promtool accepts the metrics and the rules, and Prometheus raises the right alerts.
    #[command(name = "alerts")]
    Alerts(Flags),
    /// schemathesis and a generated client accept the REST API, and it copes with many volumes and with faults.
    #[command(name = "rest-api")]
    RestApi(Flags),
    /// The Debian package installs, upgrades and uninstalls cleanly.
    #[command(name = "debian-package")]
    DebianPackage(Flags),
    /// `init` and `join` make a cluster from the installed package, and systemd brings it back after a reboot.
    #[command(name = "installed-cluster")]
    InstalledCluster(Flags),
    /// An emulated host with encrypted disks reboots and rejoins by itself, also when its key is late.
    #[command(name = "encrypted-disks")]
    EncryptedDisks(Flags),
    /// The RPM and the tarball are complete, and install.
    #[command(name = "release-files")]
    ReleaseFiles(Flags),
    /// Hosts find a cluster through DNS, multicast and bootstrap lists.
    #[command(name = "discovery")]
    Discovery(Flags),
    /// Chunk servers are added and drained under load.
    #[command(name = "drain")]
    Drain(Flags),
    /// The event log is the same on all metadata servers and survives restarts.
    #[command(name = "event-durability")]
    EventDurability(Flags),
    /// Clusters of earlier releases are upgraded under load, partly rolled back, and finalized, and their stored data opens.
    #[command(name = "upgrade")]
    Upgrade(Flags),
    /// Memory, restart time and create rate stay in proportion up to five million files.
    #[command(name = "metadata-scale")]
    MetadataScale(Flags),
    /// Every kind of failure reaches the event log and syslog exactly once.
    #[command(name = "event-log")]
    EventLog(Flags),
    /// A new user's first session, including mistakes, written to `tour.md`.
    #[command(name = "first-use")]
    FirstUse(Flags),
    /// Three hosts with systemd, PostgreSQL and a guest live through a year's failures, by the advice of `status` alone.
    #[command(name = "first-year")]
    FirstYear(Flags),
    /// Interrupted and concurrent `init`, `join` and `host remove` on seven hosts in three racks.
    #[command(name = "host-changes")]
    HostChanges(Flags),
    /// pstorage-hwflush-check detects a disk that drops flushes.
    #[command(name = "hwflush-check")]
    HwflushCheck(Flags),
    /// Every command line in the manual works as printed.
    #[command(name = "manual-examples")]
    ManualExamples(Flags),
    /// Metadata servers are added, replaced and removed under load.
    #[command(name = "mds-membership")]
    MdsMembership(Flags),
    /// Authentication, encryption and password changes protect the cluster.
    #[command(name = "security")]
    Security(Flags),
    /// Three hosts with 2 GiB each survive bursts, backups and a repair without running out of memory.
    #[command(name = "small-hosts")]
    SmallHosts(Flags),
    /// Journals and read caches on fast devices improve performance, and losing them loses no data.
    #[command(name = "ssd")]
    Ssd(Flags),
    /// Random O_DIRECT operations on a file in any directory, compared with an in-memory model.
    #[command(name = "direct-io")]
    DirectIo {
        /// Existing directory for the test file.
        #[arg(long = "dir", value_name = "DIR")]
        dir: PathBuf,
        /// Number of operations.
        #[arg(long = "ops", value_name = "N", default_value_t = 10_000)]
        ops: u64,
        /// Seed for all random choices.
        #[arg(long = "seed", value_name = "N", default_value_t = 1)]
        seed: u64,
    },
    // Worker processes, which are started by re-executing this binary.
    #[command(name = "disk-full-writer", hide = true)]
    DiskFullWriter { file: PathBuf },
    #[command(name = "ha-echo", hide = true)]
    HaEcho,
    #[command(name = "linearizability-worker", hide = true)]
    LinearizabilityWorker(linearizability::worker::WorkerArgs),
    #[command(name = "membership-load", hide = true)]
    MembershipLoad { dir: PathBuf },
    #[command(name = "partition-contender", hide = true)]
    PartitionContender { dir: PathBuf, files: u64, plain: u64 },
    #[command(name = "partition-holder", hide = true)]
    PartitionHolder { dir: PathBuf, files: u64, plain: u64 },
    #[command(name = "power-loss-writer", hide = true)]
    PowerLossWriter(power_loss::writer::WriterArgs),
    #[command(name = "shared-cells", hide = true)]
    SharedCells { file: PathBuf, host: u64, count: u64, seed: u64 },
    #[command(name = "shared-directory", hide = true)]
    SharedDirectory { dir: PathBuf, host: u64, seconds: u64, seed: u64 },
    #[command(name = "shared-handover", hide = true)]
    SharedHandover { file: PathBuf },
    #[command(name = "shared-own-writes", hide = true)]
    SharedOwnWrites { dir: PathBuf, rounds: Option<u64> },
    #[command(name = "shared-locks", hide = true)]
    SharedLocks { file: PathBuf },
    #[command(name = "shared-records", hide = true)]
    SharedRecords { file: PathBuf, host: u64, count: u64, length: u64 },
    #[command(flatten)]
    Tool(Tool),
}

fn main() -> ExitCode {
    let (Cli { command }, name) = parse_with_name();
    exit_code(run(&name, command))
}

fn run(name: &str, command: Command) -> Result<ExitCode> {
    match command {
        Command::Everything(flags) => run_test(name, flags, everything::run),
        Command::BitRot(flags) => run_test(name, flags, faults::bit_rot::run),
        Command::ClientPartition(flags) => run_test(name, flags, client_partition::run),
        Command::DiskFull(flags) => run_test(name, flags, faults::disk_full::run),
        Command::FailingDisk(flags) => run_test(name, flags, faults::failing_disk::run),
        Command::HostLoss(flags) => run_test(name, flags, faults::host_loss::run),
        Command::Linearizability(flags) => run_test(name, flags, linearizability::run),
        Command::NetworkPaths(flags) => run_test(name, flags, faults::network_paths::run),
        Command::PowerLoss(flags) => run_test(name, flags, power_loss::run),
        Command::Rebuild(flags) => run_test(name, flags, faults::rebuild::run),
        Command::RestartStorm(flags) => run_test(name, flags, faults::restart_storm::run),
        Command::ServerKill(flags) => run_test(name, flags, faults::server_kill::run),
        Command::ServerRejoin(flags) => run_test(name, flags, faults::server_rejoin::run),
        Command::NodeFailures(flags) => run_test(name, flags, nodes::failures::run),
        Command::NodeFencing(flags) => run_test(name, flags, nodes::fencing::run),
        Command::NodeOutages(flags) => run_test(name, flags, nodes::outages::run),
        Command::HaFailover(flags) => run_test(name, flags, nodes::ha::failover::run),
        Command::ShareFailover(flags) => run_test(name, flags, nodes::ha::shares::run),
        Command::HaPvfs2(flags) => run_test(name, flags, nodes::ha::pvfs2::run),
        Command::HaVm(flags) => run_test(name, flags, nodes::ha::vm::run),
        Command::HaComparison(flags) => run_test(name, flags, nodes::ha::comparison::run),
        Command::HaDatabases(flags) => run_test(name, flags, nodes::ha::databases::run),
        Command::HaDisturbances(flags) => run_test(name, flags, nodes::ha::disturbances::run),
        Command::HaLoad(flags) => run_test(name, flags, nodes::ha::load::run),
        Command::HaWatchdog(flags) => run_test(name, flags, nodes::ha::watchdog::run),
        Command::NodeWitness(flags) => run_test(name, flags, nodes::witness::run),
        Command::Databases(flags) => run_test(name, flags, filesystem::databases::run),
        Command::MemoryLimits(flags) => run_test(name, flags, filesystem::memory_limits::run),
        Command::MountWorkloads(flags) => run_test(name, flags, filesystem::mount_workloads::run),
        Command::NfsExport(flags) => run_test(name, flags, filesystem::nfs_export::run),
        Command::Posix(flags) => run_test(name, flags, filesystem::posix::run),
        Command::Xfstests(flags) => run_test(name, flags, suites::xfstests::run),
        Command::Blktests(flags) => run_test(name, flags, suites::blktests::run),
        Command::SharedAccess(flags) => run_test(name, flags, shared_access::run),
        Command::TransferResume(flags) => run_test(name, flags, filesystem::transfer_resume::run),
        Command::TreeCopy(flags) => run_test(name, flags, filesystem::tree_copy::run),
        Command::Virtualization(flags) => run_test(name, flags, filesystem::virtualization::run),
        Command::LargeDisk(flags) => run_test(name, flags, volumes::large_disk::run),
        Command::Multipath(flags) => run_test(name, flags, volumes::multipath::run),
        Command::VolumeExamples(flags) => run_test(name, flags, volumes::examples::run),
        Command::VolumeFaults(flags) => run_test(name, flags, volumes::faults::run),
        Command::SnapshotHosts(flags) => run_test(name, flags, volumes::snapshot_hosts::run),
        Command::ErasureCoding(flags) => run_test(name, flags, volumes::erasure_coding::run),
        Command::SnapshotUpgrade(flags) => run_test(name, flags, volumes::snapshot_upgrade::run),
        Command::NativeSnapshots(flags) => run_test(name, flags, volumes::native_snapshots::run),
        Command::VolumeSnapshots(flags) => run_test(name, flags, volumes::snapshots::run),
        Command::VolumeStress(flags) => run_test(name, flags, volumes::stress::run),
        Command::VolumeExclusive(flags) => run_test(name, flags, volumes::exclusive::run),
        Command::VolumeGuest(flags) => run_test(name, flags, volumes::guests::run),
        Command::VolumePowerLoss(flags) => run_test(name, flags, volumes::power_loss::run),
        Command::AdminCommands(flags) => run_test(name, flags, operations::admin_commands::run),
        Command::Alerts(flags) => run_test(name, flags, operations::alerts::run),
        Command::RestApi(flags) => run_test(name, flags, operations::rest_api::run),
        Command::DebianPackage(flags) => run_test(name, flags, operations::debian_package::run),
        Command::EncryptedDisks(flags) => run_test(name, flags, operations::encrypted_disks::run),
        Command::InstalledCluster(flags) => run_test(name, flags, operations::installed_cluster::run),
        Command::ReleaseFiles(flags) => run_test(name, flags, operations::release_files::run),
        Command::Discovery(flags) => run_test(name, flags, operations::discovery::run),
        Command::Drain(flags) => run_test(name, flags, operations::drain::run),
        Command::EventDurability(flags) => run_test(name, flags, operations::event_durability::run),
        Command::Upgrade(flags) => run_test(name, flags, operations::upgrade::run),
        Command::MetadataScale(flags) => run_test(name, flags, operations::metadata_scale::run),
        Command::EventLog(flags) => run_test(name, flags, operations::event_log::run),
        Command::FirstUse(flags) => run_test(name, flags, operations::first_use::run),
        Command::FirstYear(flags) => run_test(name, flags, operations::first_year::run),
        Command::HostChanges(flags) => run_test(name, flags, operations::host_changes::run),
        Command::HwflushCheck(flags) => run_test(name, flags, operations::hwflush_check::run),
        Command::ManualExamples(flags) => run_test(name, flags, operations::manual_examples::run),
        Command::MdsMembership(flags) => run_test(name, flags, operations::mds_membership::run),
        Command::Security(flags) => run_test(name, flags, operations::security::run),
        Command::SmallHosts(flags) => run_test(name, flags, operations::small_hosts::run),
        Command::Ssd(flags) => run_test(name, flags, operations::ssd::run),
        Command::DirectIo { dir, ops, seed } => {
            println!("{name}: {}", filesystem::direct_io::run(&dir, ops, seed).context("direct-io")?);
            Ok(ExitCode::SUCCESS)
        }
        Command::DiskFullWriter { file } => faults::disk_full::run_writer(&file),
        Command::HaEcho => nodes::ha::echo::serve(),
        Command::LinearizabilityWorker(arguments) => linearizability::worker::run_worker(arguments),
        Command::MembershipLoad { dir } => operations::mds_membership::run_namespace_load(&dir),
        Command::PartitionContender { dir, files, plain: _ } => client_partition::run_contender(&dir, files),
        Command::PartitionHolder { dir, files, plain } => client_partition::run_holder(dir, files, plain),
        Command::PowerLossWriter(arguments) => {
            power_loss::writer::run(&arguments).context("writer").map(|()| ExitCode::SUCCESS)
        }
        Command::SharedCells { file, host, count, seed } => shared_access::cells::run_worker(&file, host, count, seed),
        Command::SharedDirectory { dir, host, seconds, seed } => {
            shared_access::directory::run_worker(&dir, host, seconds, seed)
        }
        Command::SharedHandover { file } => shared_access::handover::run_worker(&file),
        Command::SharedOwnWrites { dir, rounds } => shared_access::own_writes::run_worker(&dir, rounds),
        Command::SharedLocks { file } => shared_access::locks::run_worker(&file),
        Command::SharedRecords { file, host, count, length } => {
            shared_access::records::run_worker(&file, host, count, length)
        }
        Command::Tool(exe) => exe.run(),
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
