//! The workloads of the comparison, each with its load, the systems it runs on, and pstorage's targets.

use super::blocks::BlockLoad;
use super::everyday::TreeCommand;
use super::metadata_load::{MetadataLoad, Precondition};
use super::systems::{
    CEPH, CLASSIC, GLUSTER, LOCAL, MEMORY, MOOSEFS, NBDKIT, RELEASE, SEALED, TGT, VITASTOR, WRITEBACK,
};
use super::targets::Target;
use testkit::file_ops;

type Systems = &'static [&'static str];

/// One workload of the comparison.
pub struct Workload {
    /// The name used on the command line and in `figures.jsonl`.
    pub name: &'static str,
    /// The title in the report.
    pub title: &'static str,
    /// pstorage must be at least as fast as the fastest of these systems.
    pub competitors: Systems,
    /// Systems that are measured for reference: limits, and systems with weaker guarantees.
    pub references: Systems,
    /// The targets in addition to [`Target::Rate`].
    pub targets: &'static [Target],
    /// How the systems are configured.
    pub setup: Setup,
    /// Whether the client of a volume runs on a host without servers. Otherwise its host has one of the replicas.
    pub is_remote: bool,
    pub load: Load,
}

/// How the systems are configured for a workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Setup {
    /// Default settings.
    Default,
    /// A write completes only when it has reached all replicas.
    AllReplicas,
    /// I/O goes to a volume through a client library instead of a mount, and a write completes only when it is durable
    /// on all replicas.
    Library,
    /// I/O goes to the volume through an NBD gateway on a Unix socket.
    Nbd,
    /// I/O goes to the volume through a vhost-user gateway.
    VhostUser,
    /// I/O goes to the volume, or to a peer's logical unit, over iSCSI.
    Iscsi,
    /// The client and the servers run on separate hosts with 1 Gbit/s links.
    Gigabit,
}

impl Setup {
    /// Returns whether pstorage serves the load from a volume rather than from its mount.
    pub fn uses_volume(self) -> bool {
        matches!(self, Setup::Library | Setup::Nbd | Setup::VhostUser | Setup::Iscsi)
    }
}

/// The kind of load that a workload generates.
pub enum Load {
    /// Reads or writes in one large file.
    Blocks(BlockLoad),
    /// One operation on each of many files.
    Metadata(MetadataLoad),
    /// Transactions in PostgreSQL.
    Pgbench,
    /// A command on a tree of source files.
    Everyday(TreeCommand),
}

impl Workload {
    /// Returns the systems that are measured besides pstorage, unless `--all` is given.
    pub fn others(&self) -> impl Iterator<Item = &'static str> {
        self.competitors.iter().chain(self.references).copied()
    }
    /// Returns whether a target of this workload needs pstorage's result in `other`.
    pub fn is_compared_with(&self, other: &Workload) -> bool {
        self.targets.iter().any(|target| matches!(target, Target::OwnRate(_, name) if *name == other.name))
    }
    const fn new(name: &'static str, title: &'static str, load: Load) -> Workload {
        let (setup, is_remote) = (Setup::Default, false);
        Workload { name, title, competitors: &[], references: &[], targets: &[], setup, is_remote, load }
    }
    const fn against(self, competitors: Systems, references: Systems) -> Workload {
        Workload { competitors, references, ..self }
    }
    const fn with_targets(self, targets: &'static [Target]) -> Workload {
        Workload { targets, ..self }
    }
    const fn with_setup(self, setup: Setup) -> Workload {
        Workload { setup, ..self }
    }
    const fn remote(self) -> Workload {
        Workload { is_remote: true, ..self }
    }
}
const fn blocks(name: &'static str, title: &'static str, load: BlockLoad) -> Workload {
    Workload::new(name, title, Load::Blocks(load))
}
const fn metadata(name: &'static str, title: &'static str, threads: usize, load: MetadataLoad) -> Workload {
    Workload::new(name, title, Load::Metadata(MetadataLoad { threads, ..load })).against(&[MOOSEFS], &[])
}
const fn library(name: &'static str, title: &'static str, load: BlockLoad) -> Workload {
    blocks(name, title, load).against(&[], &[RELEASE, CEPH, VITASTOR, LOCAL]).with_setup(Setup::Library)
}
const fn remote(name: &'static str, title: &'static str, load: BlockLoad) -> Workload {
    library(name, title, load).against(&[], &[RELEASE]).remote()
}
const fn everyday(name: &'static str, title: &'static str, command: TreeCommand) -> Workload {
    Workload::new(name, title, Load::Everyday(command)).against(&[MOOSEFS], &[WRITEBACK, LOCAL])
}

pub(super) const READ: BlockLoad = BlockLoad {
    pattern: "randread",
    bytes: 4096,
    depth: 1,
    writers: 1,
    fsync: 0,
    direct: true,
    cached: false,
    own_files: false,
};
const READ_32: BlockLoad = BlockLoad { depth: 32, ..READ };
pub(super) const WRITE: BlockLoad = BlockLoad { pattern: "randwrite", ..READ };
const WRITE_32: BlockLoad = BlockLoad { depth: 32, ..WRITE };
const LARGE_READ: BlockLoad = BlockLoad { pattern: "read", bytes: 1 << 20, depth: 8, ..READ };
const LARGE_WRITE: BlockLoad = BlockLoad { pattern: "write", ..LARGE_READ };

const CREATE: MetadataLoad = MetadataLoad {
    step: file_ops::create,
    files: 5000,
    threads: 1,
    dir_per_thread: false,
    precondition: Precondition::Nothing,
};
const STAT: MetadataLoad = MetadataLoad { step: file_ops::stat, precondition: Precondition::EmptyFiles, ..CREATE };
const UNLINK: MetadataLoad = MetadataLoad { step: file_ops::unlink, ..STAT };
const SMALL_WRITE: MetadataLoad = MetadataLoad { step: file_ops::write, files: 2000, ..CREATE };
const SMALL_READ: MetadataLoad =
    MetadataLoad { step: file_ops::read, precondition: Precondition::FilledFiles, ..SMALL_WRITE };

const GLUSTER_AND_MOOSEFS: Systems = &[GLUSTER, MOOSEFS];
const TWICE_CEPH: Target = Target::Limit(2.0, &[(CEPH, 1.0)]);
const TWICE_VITASTOR: Target = Target::Limit(2.0, &[(VITASTOR, 1.0)]);
const WRITEBACK_THRICE_MOOSEFS: Target = Target::Writeback(3.0, MOOSEFS);

/// The group that `--quick` selects.
pub const QUICK_GROUP: &str = "targets";
/// The groups that `--only` accepts. Their members are workloads or other groups.
pub const GROUPS: &[(&str, &[&str])] = &[
    (QUICK_GROUP, &["block", "pgbench", "everyday"]),
    ("block", &["library", "gateways", "remote", "steady-write"]),
    ("library", &["library-read-qd1", "library-read-qd32", "library-write-qd1", "library-write-qd32"]),
    (
        "remote",
        &[
            "remote-read-qd1",
            "remote-read-qd32",
            "remote-nbd-qd32",
            "remote-vhost-qd32",
            "remote-write-qd1",
            "remote-write-qd32",
        ],
    ),
    ("gateways", &["nbd-qd32", "vhost-qd32"]),
    ("local-reads", &["library-read-qd1", "library-read-qd32", "nbd-qd1", "vhost-qd1", "gateways"]),
    ("everyday", &["tar", "cp", "chmod", "git-clone", "grep", "rm"]),
];

/// Returns the workloads of a group, or else the name itself.
pub fn expand(name: &str) -> Vec<String> {
    match GROUPS.iter().find(|(group, _)| *group == name) {
        Some((_, members)) => members.iter().flat_map(|member| expand(member)).collect(),
        None => vec![name.into()],
    }
}

/// All workloads, ordered so that each leaves behind the files that the next one needs.
pub const ALL: &[Workload] = &[
    blocks("read-qd1", "4K random read, QD1", READ)
        .against(GLUSTER_AND_MOOSEFS, &[CLASSIC, MEMORY, LOCAL])
        .with_targets(&[Target::Cpu]),
    blocks("read-qd32", "4K random read, QD32", READ_32)
        .against(GLUSTER_AND_MOOSEFS, &[CLASSIC, SEALED, LOCAL, NBDKIT, TGT])
        .with_targets(&[Target::Cpu, Target::Limit(0.6, &[(LOCAL, 1.0)])]),
    library("library-read-qd1", "4K random read, library, QD1", READ).with_targets(&[
        Target::Limit(0.6, &[(LOCAL, 1.0)]),
        TWICE_CEPH,
        TWICE_VITASTOR,
    ]),
    library("library-read-qd32", "4K random read, library, QD32", READ_32).with_targets(&[
        Target::Limit(1.7, &[(RELEASE, 1.0)]),
        Target::Limit(0.8, &[(LOCAL, 1.0)]),
        Target::CpuShare(0.5, RELEASE),
        TWICE_CEPH,
        TWICE_VITASTOR,
    ]),
    blocks("nbd-qd1", "4K random read over NBD, QD1", READ).with_setup(Setup::Nbd),
    blocks("nbd-qd32", "4K random read over NBD, QD32", READ_32)
        .with_targets(&[Target::OwnRate(0.8, "library-read-qd32")])
        .with_setup(Setup::Nbd),
    blocks("vhost-qd1", "4K random read over vhost-user, QD1", READ)
        .against(&[], &[LOCAL])
        .with_targets(&[Target::Limit(0.6, &[(LOCAL, 1.0)])])
        .with_setup(Setup::VhostUser),
    blocks("vhost-qd32", "4K random read over vhost-user, QD32", READ_32)
        .against(&[], &[LOCAL])
        .with_targets(&[Target::OwnRate(0.9, "library-read-qd32"), Target::Limit(0.8, &[(LOCAL, 1.0)])])
        .with_setup(Setup::VhostUser),
    remote("remote-read-qd1", "4K random read, remote library, QD1", READ),
    remote("remote-read-qd32", "4K random read, remote library, QD32", READ_32)
        .with_targets(&[Target::CpuShare(0.8, RELEASE)]),
    blocks("remote-nbd-qd32", "4K random read over NBD, remote gateway, QD32", READ_32)
        .with_targets(&[Target::OwnRate(0.8, "remote-read-qd32")])
        .with_setup(Setup::Nbd)
        .remote(),
    blocks("remote-vhost-qd32", "4K random read over vhost-user, remote gateway, QD32", READ_32)
        .with_targets(&[Target::OwnRate(0.9, "remote-read-qd32")])
        .with_setup(Setup::VhostUser)
        .remote(),
    blocks("iscsi-qd32", "4K random read over iSCSI, QD32", READ_32)
        .against(&[], &[TGT])
        .with_targets(&[Target::Limit(1.5, &[(TGT, 1.0)])])
        .with_setup(Setup::Iscsi),
    blocks("cached-qd32", "4K random read from the servers' cache, QD32", BlockLoad { cached: true, ..READ_32 })
        .against(&[], &[MEMORY])
        .with_targets(&[Target::Limit(0.2, &[(MEMORY, 1.0)])]),
    blocks("large-read", "1M sequential read, QD8", LARGE_READ).against(GLUSTER_AND_MOOSEFS, &[CLASSIC, SEALED, LOCAL]),
    blocks("large-cached", "1M read from the servers' cache, QD8", BlockLoad { cached: true, ..LARGE_READ })
        .against(&[], &[MEMORY])
        .with_targets(&[Target::Limit(0.7, &[(MEMORY, 1.0)])]),
    blocks("write-qd1", "4K random write to all replicas, QD1", WRITE)
        .against(&[GLUSTER], &[CLASSIC, MEMORY, LOCAL])
        .with_targets(&[Target::Cpu])
        .with_setup(Setup::AllReplicas),
    blocks("write-qd32", "4K random write to all replicas, QD32", WRITE_32)
        .against(&[GLUSTER], &[CLASSIC, SEALED, MEMORY, LOCAL, NBDKIT])
        .with_targets(&[Target::Cpu])
        .with_setup(Setup::AllReplicas),
    blocks("fsync-1", "4K write + fsync, 1 writer", BlockLoad { fsync: 1, ..WRITE }).against(&[GLUSTER], &[LOCAL]),
    blocks("fsync-16", "4K write + fsync, 16 writers", BlockLoad { fsync: 1, writers: 16, ..WRITE })
        .against(&[GLUSTER], &[LOCAL]),
    blocks(
        "fsync-16-files",
        "4K write + fsync, 16 files",
        BlockLoad { fsync: 1, writers: 16, own_files: true, ..WRITE },
    )
    .against(&[GLUSTER], &[LOCAL]),
    blocks("buffered", "4K random write, buffered", BlockLoad { direct: false, ..WRITE }).against(&[MOOSEFS], &[]),
    library("library-write-qd1", "4K durable write, library, QD1", WRITE)
        .against(&[], &[RELEASE, CEPH, VITASTOR])
        .with_targets(&[TWICE_CEPH, TWICE_VITASTOR]),
    library("library-write-qd32", "4K durable write, library, QD32", WRITE_32)
        .against(&[], &[RELEASE, CEPH, VITASTOR])
        .with_targets(&[Target::CpuShare(0.7, RELEASE), TWICE_CEPH, TWICE_VITASTOR]),
    remote("remote-write-qd1", "4K durable write, remote library, QD1", WRITE),
    remote("remote-write-qd32", "4K durable write, remote library, QD32", WRITE_32)
        .with_targets(&[Target::CpuShare(0.7, RELEASE)]),
    library("steady-write", "steady 4K random writes, library, QD32", WRITE_32)
        .against(&[], &[LOCAL])
        .with_targets(&[Target::LongestWait(2.0, LOCAL)]),
    blocks("large-write", "1M sequential write, QD8", LARGE_WRITE)
        .against(GLUSTER_AND_MOOSEFS, &[CLASSIC, SEALED, MEMORY, LOCAL])
        .with_targets(&[Target::Limit(0.7, &[(LOCAL, 3.0), (MEMORY, 1.0)])]),
    blocks("large-flushed", "1M sequential write, fsync every 64 MiB, QD8", BlockLoad { fsync: 64, ..LARGE_WRITE })
        .against(&[GLUSTER], &[LOCAL])
        .with_targets(&[Target::Limit(0.7, &[(LOCAL, 3.0)])]),
    blocks("gigabit-write", "1M sequential write over 1 Gbit/s, QD8", LARGE_WRITE)
        .with_targets(&[Target::Megabytes(85.0)])
        .with_setup(Setup::Gigabit),
    blocks("gigabit-read", "1M sequential read over 1 Gbit/s, QD8", LARGE_READ)
        .with_targets(&[Target::Megabytes(85.0)])
        .with_setup(Setup::Gigabit),
    metadata("create-1", "create, 1 thread", 1, CREATE).against(&[CEPH], &[MOOSEFS]),
    metadata("stat-1", "stat, 1 thread", 1, STAT).against(&[CEPH], &[MOOSEFS]),
    metadata("unlink-1", "unlink, 1 thread", 1, UNLINK).against(&[CEPH], &[MOOSEFS]),
    metadata("create-8", "create, 8 threads", 8, CREATE),
    metadata("stat-8", "stat, 8 threads", 8, STAT),
    metadata("unlink-8", "unlink, 8 threads", 8, UNLINK),
    metadata(
        "create-apart",
        "create, 8 threads, one directory each",
        8,
        MetadataLoad { dir_per_thread: true, ..CREATE },
    ),
    metadata(
        "unlink-apart",
        "unlink, 8 threads, one directory each",
        8,
        MetadataLoad { dir_per_thread: true, ..UNLINK },
    ),
    metadata("small-write-1", "64 KiB files written, 1 thread", 1, SMALL_WRITE),
    metadata("small-read-1", "64 KiB files read, 1 thread", 1, SMALL_READ),
    metadata("small-write-8", "64 KiB files written, 8 threads", 8, SMALL_WRITE),
    metadata("small-read-8", "64 KiB files read, 8 threads", 8, SMALL_READ),
    Workload::new("pgbench", "pgbench, 8 clients", Load::Pgbench)
        .against(&[], &[GLUSTER, LOCAL])
        .with_targets(&[Target::Limit(0.6, &[(LOCAL, 1.0)]), Target::Limit(2.5, &[(GLUSTER, 1.0)])]),
    everyday("tar", "tar x", TreeCommand::Tar).with_targets(&[WRITEBACK_THRICE_MOOSEFS, Target::Writeback(0.2, LOCAL)]),
    everyday("cp", "cp -a", TreeCommand::Copy).with_targets(&[WRITEBACK_THRICE_MOOSEFS]),
    everyday("chmod", "chmod -R", TreeCommand::Chmod)
        .against(&[], &[WRITEBACK, MOOSEFS, LOCAL])
        .with_targets(&[WRITEBACK_THRICE_MOOSEFS]),
    everyday("git-clone", "git clone", TreeCommand::GitClone).with_targets(&[WRITEBACK_THRICE_MOOSEFS]),
    everyday("grep", "grep -r", TreeCommand::Grep),
    everyday("rm", "rm -r", TreeCommand::Remove)
        .against(&[], &[WRITEBACK, MOOSEFS, LOCAL])
        .with_targets(&[WRITEBACK_THRICE_MOOSEFS]),
];
