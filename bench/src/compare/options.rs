//! The command-line options of `bench compare`.

use super::systems::{self, BASELINE, PEERS, PSTORAGE};
use super::targets;
use super::workloads::{self, Load, Workload};
use anyhow::{Context, Result, bail};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;
use testkit::arguments::{Arguments, Flags};

const ROUNDS: u64 = 3;
const ROUNDS_WHEN_CLOSE: u64 = 5;
/// The durations of timed loads in seconds, in a full and in a quick run.
const SECONDS: [u64; 2] = [3, 2];
const STEADY_SECONDS: [u64; 2] = [30, 5];
const PGBENCH_SECONDS: [u64; 2] = [15, 3];
/// The number of files in the everyday workloads, in a full and in a quick run.
const FILES: [usize; 2] = [4000, 500];
const MIB: u64 = 1024;
/// The default output directory, relative to the workspace.
const DEFAULT_OUT: &str = "target/bench";

/// The end of `--help`: how to run the comparison, its method and its workloads.
const HELP: &str = "\
Examples:
  cargo xtask bench                                         everything
  cargo xtask bench --only targets                          block path, pgbench and everyday commands
  cargo xtask bench --quick --only everyday --files 4000    one group, with the full tree
  cargo xtask bench --only iscsi-qd32 --peers tgt --size 4096
  cargo xtask bench --profile NAME --only read-qd1          flame graph of pstorage alone
  cargo xtask bench help                                    list the other benchmarks

Run it as root on Debian. It installs the packages of the systems that the workloads need, and enables FUSE over
io_uring; both remain afterwards. It writes figures.md, figures.svg and figures.jsonl, and lists each target as reached or
missed. Without cargo it builds nothing, and skips commit 0c78f791 (release 0.2) if its
programs are missing. --quick uses loads of 2 to 5 s and 500 files, and can miss stalls that a longer load provokes.

Method:
  Each system runs in its own namespaces, and two of pstorage's three chunk servers in further ones behind a bridge.
  A workload runs on one system after another, in reverse order in alternate
  rounds. There are three rounds, or five within 20% of a target, which is evaluated on the median of the ratios
  within each round. Reads and writes run for 3 s on a file of 1 GiB. CPU time includes the background work that
  follows. A workload is repeated if a replica was missing or rebuilt, because a degraded cluster has less to write.
  Results are not saved if unrelated processes used more than 0.3 of a CPU.

Groups for --only:
  library     library-read-qd1, library-read-qd32, library-write-qd1, library-write-qd32
  gateways    nbd-qd32 and vhost-qd32, with library-read-qd32 for comparison
  remote      the same six from a host without servers: remote-read-qd1, remote-nbd-qd32 and so on
  local-reads reads through the library, NBD and vhost-user, at both queue depths
  block       library, gateways, remote, steady-write
  everyday    tar, cp, chmod, git-clone, grep, rm
  targets     block, pgbench, everyday

Workloads for --only. Systems are compared where the completion of an operation means roughly the same.
  read-qd1, read-qd32, large-read
      Direct reads of 4 KiB or 1 MiB from one large file. pstorage verifies their checksums.
  cached-qd32, large-cached
      The same within 16 MiB, from the memory of the servers.
  library-read-qd1, library-read-qd32
      Reads of a volume through the client library. Commit 0c78f791 runs with its own servers and client.
  nbd-qd1, nbd-qd32, vhost-qd1, vhost-qd32, iscsi-qd32
      Aligned reads of a volume, with one connection or queue. Each chunk server has a read cache of 128 MiB, which
      tgt lacks; with --size 4096, these caches hold less than a tenth of the volume.
  write-qd1, write-qd32, large-write
      Direct writes, complete when all three servers have them in memory that survives a process crash. GlusterFS runs
      the small ones without write-behind. It and MooseFS complete the large ones in the mount.
  buffered
      Writes through the page cache.
  fsync-1, fsync-16, fsync-16-files, large-flushed
      Writes with fsync, complete on all three disks. MooseFS is left out, because it does not flush by default.
  library-write-qd1, library-write-qd32
      Library writes with durability sync, complete on all three disks, as in Ceph RBD.
  steady-write
      The same for 30 s. The result is the longest wait. The local disk does not flush.
  gigabit-read, gigabit-write
      I/O of 1 MiB from a fourth host, with every link limited to 1 Gbit/s.
  create-1, create-8, create-apart, stat-1, stat-8, unlink-1, unlink-8, unlink-apart
      5,000 empty files. A change is complete on the disks of two metadata servers, in the journal of CephFS, or in
      the memory of MooseFS's only master. Before stat, the kernel's name cache is dropped, but not the mount's.
  small-write-1, small-write-8, small-read-1, small-read-8
      2,000 files of 64 KiB.
  pgbench
      The default transaction and settings, with 8 clients at scale 10 for 15 s. The database is verified afterwards.
  tar, cp, chmod, git-clone, grep, rm
      Commands on a generated tree, with twelve files per directory and a median size of 4 KiB. The kernel's caches
      are dropped before, and the result is verified after. Targets use the time without a final syncfs.

Systems:
  gluster      three bricks, without TLS
  moosefs      one master and three chunk servers, with default options
  ceph         one monitor, one MDS without early replies, and three OSDs; no cephx and no RBD client cache
  vitastor     three OSDs without data checksums, whose writes are durable only at QD1; skipped unless it is installed
  ext4         the same disk, without replication or network
  nbdkit, tgt  one local file, through the page cache and with O_DIRECT respectively
  classic      pstorage with the classic FUSE queue instead of io_uring
  sealed       pstorage with a cluster password, so that all traffic is encrypted
  writeback    pstorage mounted with metadata=writeback
  memory       pstorage's transport, with servers that reply from memory and verify nothing";

/// The command-line options of `bench compare`.
#[derive(clap::Parser)]
#[command(about = None, long_about = None, after_long_help = HELP)]
pub struct CompareFlags {
    /// Measure the group `targets` in about five minutes, with shorter loads, a smaller tree and no extra rounds.
    ///
    /// --only selects other workloads, or the groups library, gateways, remote, block and everyday.
    #[arg(long = "quick")]
    quick: bool,
    /// The pstorage binary to measure; by default the one next to this program. The library workloads always use the
    /// client that is linked into this program.
    #[arg(long = "pstorage", value_name = "FILE")]
    pstorage: Option<PathBuf>,
    /// Directory with the binary and the load generator of commit 0c78f791; by default target/releases/0c78f791,
    /// where a run under cargo builds them.
    #[arg(long = "release-dir", value_name = "DIR")]
    release_dir: Option<PathBuf>,
    /// Number of files in the everyday workloads.
    #[arg(long = "files", value_name = "N")]
    files: Option<NonZeroUsize>,
    /// Systems to compare with (comma-separated); all by default, and none if the list is empty.
    #[arg(long = "peers", value_name = "NAMES")]
    peers: Option<String>,
    /// Compare with another pstorage binary, such as the last release, and only with the systems in --peers. Results go to
    /// target/baseline by default. The library workloads need the `bench` program of the same build next to it.
    #[arg(long = "baseline", value_name = "FILE", conflicts_with = "profile")]
    baseline: Option<PathBuf>,
    /// Run every workload on every system that supports it.
    #[arg(long = "all")]
    all: bool,
    /// Directory for the results; target/bench by default.
    #[arg(long = "out", value_name = "DIR")]
    out: Option<PathBuf>,
    /// Write the results even if other processes kept the machine busy.
    #[arg(long = "busy")]
    busy: bool,
    /// Measure only pstorage, once, and write a flame graph of each workload under this name.
    #[arg(long = "profile", value_name = "NAME")]
    profile: Option<String>,
    #[command(flatten)]
    common: Flags,
}

/// The validated settings of a comparison.
pub struct Options {
    /// The arguments shared with the end-to-end tests.
    pub common: Arguments,
    /// The systems to compare with.
    pub peers: Vec<String>,
    /// The binary to measure, if it is not the one next to this program.
    pub pstorage: Option<PathBuf>,
    /// The programs of the system [`systems::RELEASE`], if they are not in their usual place.
    pub release_dir: Option<PathBuf>,
    /// The binary of the system [`BASELINE`].
    pub baseline: Option<PathBuf>,
    /// The directory for the report, chart and raw measurements.
    pub out: PathBuf,
    /// Whether to write the results even if other processes kept the machine busy.
    pub busy: bool,
    /// If set, only pstorage is measured, once, and a flame graph of each workload is written under this name.
    pub profile: Option<String>,
    /// Whether to run every workload on every peer that supports it.
    all: bool,
    quick: bool,
    files: Option<NonZeroUsize>,
}

impl Options {
    /// Validates the command-line options and fills in the defaults.
    pub fn new(flags: CompareFlags) -> Result<Options> {
        let CompareFlags { quick, pstorage, release_dir, files, peers, baseline, all, out, busy, profile, common } =
            flags;
        let peers = peers.or_else(|| baseline.is_some().then(String::new));
        let mut peers = peers.map_or_else(|| PEERS.map(String::from).to_vec(), |names| list(&names));
        let default_out = if baseline.is_some() { "target/baseline" } else { DEFAULT_OUT };
        let out = out.unwrap_or_else(|| testkit::tools::workspace().join(default_out));
        let mut arguments = Arguments::new("compare", common)?;
        let groups = workloads::GROUPS.iter().map(|(name, _)| *name);
        arguments.validate_parts(&groups.chain(workloads::ALL.iter().map(|r| r.name)).collect::<Vec<_>>())?;
        if quick && arguments.only.is_empty() {
            arguments.only.push(workloads::QUICK_GROUP.into());
        }
        arguments.only = arguments.only.iter().flat_map(|name| workloads::expand(name)).collect();
        if let Some(other) = peers.iter().find(|p| !PEERS.contains(&p.as_str())) {
            bail!("unknown system in --peers {other}; valid systems are {}", PEERS.join(", "));
        }
        let out = std::path::absolute(out).context("--out")?;
        peers.extend(baseline.is_some().then(|| BASELINE.into()));
        let all = all || baseline.is_some();
        let options = Options {
            common: arguments,
            peers,
            pstorage,
            release_dir,
            baseline,
            out,
            busy,
            profile,
            all,
            quick,
            files,
        };
        if options.workloads().is_empty() {
            bail!(
                "none of the selected workloads runs on {} by default; use --all to run them anyway",
                options.peers.join(", ")
            );
        }
        Ok(options)
    }
    /// Returns the selected workloads in execution order.
    pub fn workloads(&self) -> Vec<&'static Workload> {
        let meant = |r: &&Workload| {
            self.peers.is_empty() || r.others().next().is_none() || self.peers.iter().any(|p| self.is_applicable(p, r))
        };
        let chosen: Vec<_> = workloads::ALL.iter().filter(|r| self.common.is_selected(r.name)).filter(meant).collect();
        workloads::ALL.iter().filter(|r| chosen.iter().any(|c| c.name == r.name || c.is_compared_with(r))).collect()
    }
    /// Returns whether `system` is measured in this workload.
    pub fn is_measured(&self, system: &str, workload: &Workload) -> bool {
        system == PSTORAGE
            || (self.profile.is_none()
                && self.peers.iter().any(|p| p == system)
                && self.is_applicable(system, workload))
    }
    fn is_applicable(&self, system: &str, workload: &Workload) -> bool {
        workload.others().any(|other| other == system) || (self.all && systems::supports(system, workload))
    }
    /// Returns the number of rounds per workload.
    pub fn rounds(&self) -> u64 {
        self.rounds_or(ROUNDS)
    }
    /// Returns the number of rounds for a workload whose result is close to a target.
    pub fn rounds_when_close(&self) -> u64 {
        self.rounds_or(if self.quick { ROUNDS } else { ROUNDS_WHEN_CLOSE })
    }
    fn rounds_or(&self, usual: u64) -> u64 {
        if self.profile.is_some() { 1 } else { self.common.rounds.unwrap_or(usual) }
    }
    /// Returns the duration of a timed workload, in seconds.
    pub fn seconds(&self, workload: &Workload) -> u64 {
        let usual = match workload.load {
            Load::Pgbench => PGBENCH_SECONDS,
            _ if workload.targets.iter().any(|t| matches!(t, targets::Target::LongestWait(..))) => STEADY_SECONDS,
            _ => SECONDS,
        };
        self.common.seconds.unwrap_or(usual[usize::from(self.quick)])
    }
    /// Returns the number of files in the everyday workloads.
    pub fn files(&self) -> usize {
        self.files.map_or(FILES[usize::from(self.quick)], NonZeroUsize::get)
    }
    /// Returns the longest wait for an idle machine before and after a measurement. Even a quick run waits for the
    /// work that servers defer after block writes.
    pub fn settle_time(&self, workload: &Workload) -> Duration {
        let writes_blocks = matches!(&workload.load, Load::Blocks(b) if b.pattern.contains("write"));
        Duration::from_millis(if self.quick && !writes_blocks { 500 } else { 3000 })
    }
    /// Returns the size of the test file in MiB.
    pub fn mib(&self) -> u64 {
        self.common.size.unwrap_or(MIB)
    }
}

fn list(text: &str) -> Vec<String> {
    text.split(',').filter(|t| !t.is_empty()).map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn parse(args: &[&str]) -> Result<Options> {
        Options::new(CompareFlags::try_parse_from(["compare"].iter().chain(args))?)
    }

    #[test]
    fn groups_select_their_workloads() {
        let names = |args: &[&str]| parse(args).unwrap().workloads().iter().map(|r| r.name).collect::<Vec<_>>();
        assert_eq!(names(&["--quick"]), names(&["--only", "block,pgbench,everyday"]));
        assert_eq!(names(&["--quick"]).len(), 20);
        assert_eq!(names(&["--quick", "--only", "gateways"]), ["library-read-qd32", "nbd-qd32", "vhost-qd32"]);
        assert_eq!(names(&["--peers", "", "--only", "library"]).len(), 4);
        for name in workloads::expand(workloads::QUICK_GROUP) {
            assert!(workloads::ALL.iter().any(|w| w.name == name), "{name}");
        }
    }

    #[test]
    fn workloads_depend_on_peers_unless_all_is_given() {
        let names = |args: &[&str]| parse(args).unwrap().workloads().iter().map(|r| r.name).collect::<Vec<_>>();
        assert_eq!(names(&["--peers", "moosefs", "--only", "fsync-1,stat-1", "--seconds", "1"]), ["stat-1"]);
        assert_eq!(names(&["--peers", "moosefs", "--only", "fsync-1,stat-1", "--all"]), ["fsync-1", "stat-1"]);
        assert_eq!(names(&["--baseline", "old", "--only", "fsync-1,iscsi-qd32,stat-1"]), ["fsync-1", "stat-1"]);
        assert_eq!(names(&["--peers", "tgt", "--only", "nbd-qd32"]), ["library-read-qd32", "nbd-qd32"]);
        assert_eq!(names(&[]).len(), workloads::ALL.len());
        for (bad, why) in [
            (&["--peers", "nfs"][..], "--peers nfs"),
            (&["--only", "reed"], "--only reed"),
            (&["--peers", "gluster", "--only", "stat-1"], "--all"),
            (&["--out"], "a value is required for '--out"),
            (&["--al"], "--al"),
        ] {
            let e = format!("{:#}", parse(bad).err().unwrap());
            assert!(e.contains(why), "{e}");
        }
    }
}
