//! The workloads of the comparison, each with its load, the systems it runs on, and pstorage's targets.

use super::blocks::Blocks;
use super::metadata_load::{Names, Needs};
use super::systems::{CEPH, CLASSIC, GLUSTER, LOCAL, MEMORY, MOOSEFS, NBDKIT, SEALED, TGT};
use super::targets::Bar;
use testkit::file_ops;

type Systems = &'static [&'static str];

/// One workload of the comparison.
pub struct Row {
    /// The name used on the command line and in `figures.jsonl`.
    pub name: &'static str,
    /// The title in the report.
    pub title: &'static str,
    /// pstorage must be at least as fast as the fastest of these systems.
    pub rivals: Systems,
    /// Systems that are measured for reference: limits, and systems with weaker guarantees.
    pub beside: Systems,
    /// The targets in addition to [`Target::Rate`].
    pub bars: &'static [Bar],
    /// How the systems are configured.
    pub setting: Setting,
    pub load: Load,
}

/// How the systems are configured for a workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Setting {
    /// Default settings.
    Usual,
    /// A write completes only when it has reached all replicas.
    OnAll,
    /// I/O goes through a client library instead of a mount, and a write completes only when it is durable on all
    /// replicas.
    Library,
    /// The client and the servers run on separate hosts with 1 Gbit/s links.
    Gigabit,
}

/// The kind of load that a workload generates.
pub enum Load {
    /// Reads or writes in one large file.
    Blocks(Blocks),
    /// One operation on each of many files.
    Names(Names),
}

impl Row {
    /// Returns the systems that are measured besides pstorage, unless `--all` is given.
    pub fn others(&self) -> impl Iterator<Item = &'static str> {
        self.rivals.iter().chain(self.beside).copied()
    }
    const fn of(name: &'static str, title: &'static str, load: Load) -> Row {
        Row { name, title, rivals: &[], beside: &[], bars: &[], setting: Setting::Usual, load }
    }
    const fn against(self, rivals: Systems, beside: Systems) -> Row {
        Row { rivals, beside, ..self }
    }
    const fn reaching(self, bars: &'static [Bar]) -> Row {
        Row { bars, ..self }
    }
    const fn set(self, setting: Setting) -> Row {
        Row { setting, ..self }
    }
}
const fn blocks(name: &'static str, title: &'static str, load: Blocks) -> Row {
    Row::of(name, title, Load::Blocks(load))
}
const fn names(name: &'static str, title: &'static str, threads: usize, load: Names) -> Row {
    Row::of(name, title, Load::Names(Names { threads, ..load })).against(&[MOOSEFS], &[])
}

const READ: Blocks =
    Blocks { how: "randread", bytes: 4096, depth: 1, writers: 1, fsync: 0, direct: true, cached: false };
const READ_32: Blocks = Blocks { depth: 32, ..READ };
const WRITE: Blocks = Blocks { how: "randwrite", ..READ };
const WRITE_32: Blocks = Blocks { depth: 32, ..WRITE };
const LARGE_READ: Blocks = Blocks { how: "read", bytes: 1 << 20, depth: 8, ..READ };
const LARGE_WRITE: Blocks = Blocks { how: "write", ..LARGE_READ };

const CREATE: Names = Names { step: file_ops::create, files: 5000, threads: 1, apart: false, needs: Needs::Nothing };
const STAT: Names = Names { step: file_ops::look, needs: Needs::Names, ..CREATE };
const UNLINK: Names = Names { step: file_ops::unlink, ..STAT };
const FILL: Names = Names { step: file_ops::write, files: 2000, ..CREATE };
const FETCH: Names = Names { step: file_ops::read, needs: Needs::Bytes, ..FILL };

const BOTH: Systems = &[GLUSTER, MOOSEFS];

/// All workloads, ordered so that each leaves behind the files that the next one needs.
pub const ALL: &[Row] = &[
    blocks("read-qd1", "4K random read, QD1", READ).against(BOTH, &[CLASSIC, MEMORY, LOCAL]).reaching(&[Bar::Cpu]),
    blocks("read-qd32", "4K random read, QD32", READ_32)
        .against(BOTH, &[CLASSIC, SEALED, LOCAL, NBDKIT, TGT])
        .reaching(&[Bar::Cpu, Bar::Limit(0.6, &[(LOCAL, 1.0)])]),
    blocks("library-qd32", "4K random read through the library, QD32", READ_32)
        .against(&[], &[LOCAL])
        .reaching(&[Bar::Limit(0.6, &[(LOCAL, 1.0)])])
        .set(Setting::Library),
    blocks("cached-qd32", "4K random read from the servers' cache, QD32", Blocks { cached: true, ..READ_32 })
        .against(&[], &[MEMORY])
        .reaching(&[Bar::Limit(0.2, &[(MEMORY, 1.0)])]),
    blocks("large-read", "1M sequential read, QD8", LARGE_READ).against(BOTH, &[CLASSIC, SEALED, LOCAL]),
    blocks("large-cached", "1M read from the servers' cache, QD8", Blocks { cached: true, ..LARGE_READ })
        .against(&[], &[MEMORY])
        .reaching(&[Bar::Limit(0.7, &[(MEMORY, 1.0)])]),
    blocks("write-qd1", "4K random write to all replicas, QD1", WRITE)
        .against(&[GLUSTER], &[CLASSIC, MEMORY, LOCAL])
        .reaching(&[Bar::Cpu])
        .set(Setting::OnAll),
    blocks("write-qd32", "4K random write to all replicas, QD32", WRITE_32)
        .against(&[GLUSTER], &[CLASSIC, SEALED, MEMORY, LOCAL, NBDKIT])
        .reaching(&[Bar::Cpu])
        .set(Setting::OnAll),
    blocks("fsync-1", "4K write + fsync, 1 writer", Blocks { fsync: 1, ..WRITE }).against(&[GLUSTER], &[LOCAL]),
    blocks("fsync-16", "4K write + fsync, 16 writers", Blocks { fsync: 1, writers: 16, ..WRITE })
        .against(&[GLUSTER], &[LOCAL]),
    blocks("buffered", "4K random write, buffered", Blocks { direct: false, ..WRITE }).against(&[MOOSEFS], &[]),
    blocks("sync-qd1", "4K sync write through the library, QD1", WRITE).against(&[CEPH], &[]).set(Setting::Library),
    blocks("sync-qd32", "4K sync write through the library, QD32", WRITE_32)
        .against(&[CEPH], &[])
        .set(Setting::Library),
    blocks("large-write", "1M sequential write, QD8", LARGE_WRITE)
        .against(BOTH, &[CLASSIC, SEALED, MEMORY, LOCAL])
        .reaching(&[Bar::Limit(0.7, &[(LOCAL, 3.0), (MEMORY, 1.0)])]),
    blocks("large-flushed", "1M sequential write, fsync every 64 MiB, QD8", Blocks { fsync: 64, ..LARGE_WRITE })
        .against(&[GLUSTER], &[LOCAL])
        .reaching(&[Bar::Limit(0.7, &[(LOCAL, 3.0)])]),
    blocks("gigabit-write", "1M sequential write over 1 Gbit/s, QD8", LARGE_WRITE)
        .reaching(&[Bar::Megabytes(85.0)])
        .set(Setting::Gigabit),
    blocks("gigabit-read", "1M sequential read over 1 Gbit/s, QD8", LARGE_READ)
        .reaching(&[Bar::Megabytes(85.0)])
        .set(Setting::Gigabit),
    names("create-1", "create, 1 thread", 1, CREATE).against(&[CEPH], &[MOOSEFS]),
    names("stat-1", "stat, 1 thread", 1, STAT).against(&[CEPH], &[MOOSEFS]),
    names("unlink-1", "unlink, 1 thread", 1, UNLINK).against(&[CEPH], &[MOOSEFS]),
    names("create-8", "create, 8 threads", 8, CREATE),
    names("stat-8", "stat, 8 threads", 8, STAT),
    names("unlink-8", "unlink, 8 threads", 8, UNLINK),
    names("create-apart", "create, 8 threads, one directory each", 8, Names { apart: true, ..CREATE }),
    names("unlink-apart", "unlink, 8 threads, one directory each", 8, Names { apart: true, ..UNLINK }),
    names("small-write-1", "64 KiB files written, 1 thread", 1, FILL),
    names("small-read-1", "64 KiB files read, 1 thread", 1, FETCH),
    names("small-write-8", "64 KiB files written, 8 threads", 8, FILL),
    names("small-read-8", "64 KiB files read, 8 threads", 8, FETCH),
];
