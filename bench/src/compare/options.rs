//! What the benchmark is told on the command line.

use super::systems::{self, BASELINE, OWN, PEERS};
use super::workloads::{self, Row};
use anyhow::{Context, Result, bail};
use std::path::PathBuf;
use testkit::arguments::{Arguments, Flags};

const ROUNDS: u64 = 3;
const ROUNDS_WHEN_CLOSE: u64 = 5;
const SECONDS: u64 = 3;
const MIB: u64 = 1024;
/// In the workspace.
const OUT: &str = "docs/performance";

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
    /// Directory for the results; docs/performance by default.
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

/// What to compare, how long, and where to write it.
pub struct Options {
    /// What it shares with stories.
    pub story: Arguments,
    /// Compared with these.
    pub peers: Vec<String>,
    /// The binary of the system [`BASELINE`].
    pub baseline: Option<PathBuf>,
    /// Where table, chart and figures go.
    pub out: PathBuf,
    /// Write them though others kept the machine busy.
    pub busy: bool,
    /// pstorage alone is measured, once, and a flame graph of each row is written under this name.
    pub profile: Option<String>,
    /// Every row against every peer.
    all: bool,
}

impl Options {
    /// Validates the command-line options and fills in the defaults.
    pub fn new(flags: CompareFlags) -> Result<Options> {
        let CompareFlags { peers, baseline, all, out, busy, profile, common } = flags;
        let peers = peers.map_or_else(|| PEERS.map(String::from).to_vec(), |names| list(&names));
        let default_out = if baseline.is_some() { "target/baseline" } else { OUT };
        let out = out.unwrap_or_else(|| testkit::tools::workspace().join(default_out));
        let story = Arguments::new("compare", common)?;
        story.parts(&workloads::ALL.iter().map(|r| r.name).collect::<Vec<_>>())?;
        if let Some(other) = peers.iter().find(|p| !PEERS.contains(&p.as_str())) {
            bail!("--peers {other}: there are {}", PEERS.join(", "));
        }
        let out = std::path::absolute(out).context("--out")?;
        let (peers, all) = if baseline.is_some() { (vec![BASELINE.into()], true) } else { (peers, all) };
        let options = Options { story, peers, baseline, out, busy, profile, all };
        if options.rows().is_empty() {
            bail!("no row that was asked for is meant for {}; --all compares them", options.peers.join(", "));
        }
        Ok(options)
    }
    /// What is measured, in order.
    pub fn rows(&self) -> Vec<&'static Row> {
        let meant = |r: &&Row| r.others().next().is_none() || self.peers.iter().any(|p| self.is_meant(p, r));
        workloads::ALL.iter().filter(|r| self.story.wants(r.name)).filter(meant).collect()
    }
    /// Is this system measured in that row?
    pub fn takes_part(&self, system: &str, row: &Row) -> bool {
        system == OWN
            || (self.profile.is_none() && self.peers.iter().any(|p| p == system) && self.is_meant(system, row))
    }
    fn is_meant(&self, system: &str, row: &Row) -> bool {
        row.others().any(|other| other == system) || (self.all && systems::can(system, row))
    }
    /// How often each row is measured.
    pub fn rounds(&self) -> u64 {
        self.rounds_or(ROUNDS)
    }
    /// How often a row is measured that comes out near a bar.
    pub fn rounds_when_close(&self) -> u64 {
        self.rounds_or(ROUNDS_WHEN_CLOSE)
    }
    fn rounds_or(&self, usual: u64) -> u64 {
        if self.profile.is_some() { 1 } else { self.story.rounds.unwrap_or(usual) }
    }
    /// How long a large file is read or written each time.
    pub fn seconds(&self) -> u64 {
        self.story.seconds.unwrap_or(SECONDS)
    }
    /// Its size.
    pub fn mib(&self) -> u64 {
        self.story.size.unwrap_or(MIB)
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
    fn rows_follow_from_peers_unless_all_are_wanted() {
        let names = |args: &[&str]| parse(args).unwrap().rows().iter().map(|r| r.name).collect::<Vec<_>>();
        assert_eq!(names(&["--peers", "moosefs", "--only", "fsync-1,stat-1", "--seconds", "1"]), ["stat-1"]);
        assert_eq!(names(&["--peers", "moosefs", "--only", "fsync-1,stat-1", "--all"]), ["fsync-1", "stat-1"]);
        assert_eq!(names(&["--baseline", "old", "--only", "fsync-1,sync-qd1,stat-1"]), ["fsync-1", "stat-1"]);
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
