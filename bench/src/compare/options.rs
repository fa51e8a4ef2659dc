//! The command-line options of `bench compare`.

use super::systems::{self, BASELINE, PEERS, PSTORAGE};
use super::workloads::{self, Workload};
use anyhow::{Context, Result, bail};
use std::path::PathBuf;
use testkit::arguments::{Arguments, Flags};

const ROUNDS: u64 = 3;
const ROUNDS_WHEN_CLOSE: u64 = 5;
const SECONDS: u64 = 3;
const MIB: u64 = 1024;
/// The default output directory, relative to the workspace.
const DEFAULT_OUT: &str = "target/bench";

/// The command-line options of `bench compare`.
#[derive(clap::Parser)]
#[command(about = None, long_about = None)]
pub struct CompareFlags {
    /// Systems to compare with (comma-separated); all by default.
    #[arg(long = "peers", value_name = "NAMES")]
    peers: Option<String>,
    /// Compare with another pstorage binary, such as the last release, instead of other systems. Results go to
    /// target/baseline by default.
    #[arg(long = "baseline", value_name = "FILE", conflicts_with_all = ["peers", "profile"])]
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
}

impl Options {
    /// Validates the command-line options and fills in the defaults.
    pub fn new(flags: CompareFlags) -> Result<Options> {
        let CompareFlags { peers, baseline, all, out, busy, profile, common } = flags;
        let peers = peers.map_or_else(|| PEERS.map(String::from).to_vec(), |names| list(&names));
        let default_out = if baseline.is_some() { "target/baseline" } else { DEFAULT_OUT };
        let out = out.unwrap_or_else(|| testkit::tools::workspace().join(default_out));
        let arguments = Arguments::new("compare", common)?;
        arguments.validate_parts(&workloads::ALL.iter().map(|r| r.name).collect::<Vec<_>>())?;
        if let Some(other) = peers.iter().find(|p| !PEERS.contains(&p.as_str())) {
            bail!("unknown system in --peers {other}; valid systems are {}", PEERS.join(", "));
        }
        let out = std::path::absolute(out).context("--out")?;
        let (peers, all) = if baseline.is_some() { (vec![BASELINE.into()], true) } else { (peers, all) };
        let options = Options { common: arguments, peers, baseline, out, busy, profile, all };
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
        let meant = |r: &&Workload| r.others().next().is_none() || self.peers.iter().any(|p| self.is_applicable(p, r));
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
        self.rounds_or(ROUNDS_WHEN_CLOSE)
    }
    fn rounds_or(&self, usual: u64) -> u64 {
        if self.profile.is_some() { 1 } else { self.common.rounds.unwrap_or(usual) }
    }
    /// Returns the duration of each block workload, in seconds.
    pub fn seconds(&self) -> u64 {
        self.common.seconds.unwrap_or(SECONDS)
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
    fn workloads_depend_on_peers_unless_all_is_given() {
        let names = |args: &[&str]| parse(args).unwrap().workloads().iter().map(|r| r.name).collect::<Vec<_>>();
        assert_eq!(names(&["--peers", "moosefs", "--only", "fsync-1,stat-1", "--seconds", "1"]), ["stat-1"]);
        assert_eq!(names(&["--peers", "moosefs", "--only", "fsync-1,stat-1", "--all"]), ["fsync-1", "stat-1"]);
        assert_eq!(names(&["--baseline", "old", "--only", "fsync-1,sync-qd1,stat-1"]), ["fsync-1", "stat-1"]);
        assert_eq!(names(&["--peers", "tgt", "--only", "nbd-qd32"]), ["library-qd32", "nbd-qd32"]);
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
