//! Command-line arguments shared by all end-to-end tests and benchmarks.

use anyhow::{Context, Result, bail};
use clap::{Parser, value_parser};
use std::ffi::OsString;
use std::path::PathBuf;

/// The settings of one test run. Each test has its own defaults for the number of rounds and the size.
#[derive(Clone, Debug)]
pub struct Arguments {
    /// The work directory, which the test creates and removes.
    pub dir: PathBuf,
    /// The number of rounds, for tests that repeat.
    pub rounds: Option<u64>,
    /// Size of the large file in MiB.
    pub size: Option<u64>,
    /// The duration of a timed load, in seconds.
    pub seconds: Option<u64>,
    /// The seed for all random choices.
    pub seed: u64,
    /// The parts to run. Empty selects all parts.
    pub only: Vec<String>,
    /// Mount options, for tests that mount the file system themselves.
    pub options: String,
    /// The binary to package, for `first-year`, or to compare with, for `volume-speed`.
    pub program: Option<PathBuf>,
    /// Whether to keep the work directory after success.
    pub keep: bool,
}

/// The command-line options of every test and benchmark, before [`Arguments::new`] fills in the work directory.
#[derive(Clone, Debug, Parser)]
#[command(about = None, long_about = None)]
pub struct Flags {
    /// Work directory, which must not exist yet; a new one in /var/tmp by default.
    #[arg(long = "dir", value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Number of rounds.
    #[arg(long = "rounds", value_name = "N", value_parser = value_parser!(u64).range(1..))]
    rounds: Option<u64>,
    /// Size of the large file.
    #[arg(long = "size", value_name = "MIB", value_parser = value_parser!(u64).range(1..))]
    size: Option<u64>,
    /// Duration of a timed load.
    #[arg(long = "seconds", value_name = "N", value_parser = value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Seed for all random choices.
    #[arg(long = "seed", value_name = "N", default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    seed: u64,
    /// Run only these parts (comma-separated or repeated).
    #[arg(long = "only", value_name = "PART", value_delimiter = ',')]
    only: Vec<String>,
    /// Mount options, for tests that mount the file system themselves.
    #[arg(long = "options", value_name = "MOUNT-OPTIONS")]
    options: Option<String>,
    /// Package this pstorage binary instead of building one, in `first-year`. `volume-speed` compares with it.
    #[arg(long = "program", value_name = "FILE")]
    program: Option<PathBuf>,
    /// Keep the work directory after success.
    #[arg(long = "keep")]
    keep: bool,
}

impl Arguments {
    /// Builds the arguments of the test `name`, which becomes part of the default work directory.
    pub fn new(name: &str, flags: Flags) -> Result<Arguments> {
        let Flags { dir, rounds, size, seconds, seed, only, options, program, keep } = flags;
        let dir = match dir {
            Some(dir) => std::path::absolute(dir).context("--dir")?,
            None => PathBuf::from(format!("/var/tmp/pstorage-e2e-{name}-{}", std::process::id())),
        };
        Ok(Arguments { dir, rounds, size, seconds, seed, only, options: options.unwrap_or_default(), program, keep })
    }
    /// Parses `args` as the options of the test `name`.
    pub fn parse(name: &str, args: &[OsString]) -> Result<Arguments> {
        Arguments::new(name, Flags::try_parse_from([&OsString::from(name)].into_iter().chain(args))?)
    }
    /// Fails if `--only` names a part that is not in `parts`.
    pub fn validate_parts(&self, parts: &[&str]) -> Result<()> {
        match self.only.iter().find(|o| !parts.contains(&o.as_str())) {
            Some(other) => bail!("unknown part in --only {other}; valid parts are {}", parts.join(", ")),
            None => Ok(()),
        }
    }
    /// Returns whether `part` should run.
    pub fn is_selected(&self, part: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|o| o == part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Arguments> {
        Arguments::parse("x", &args.iter().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn options_are_parsed_and_invalid_ones_are_reported() {
        let a = parse(&["--rounds", "3", "--keep", "--only", "sync", "--dir", "/a"]).unwrap();
        assert_eq!((a.rounds, a.keep, a.size), (Some(3), true, None));
        assert!(a.validate_parts(&["flush", "sync"]).is_ok() && parse(&[]).unwrap().validate_parts(&[]).is_ok());
        assert!(a.validate_parts(&["flush"]).unwrap_err().to_string().contains("--only sync"));
        assert!(a.is_selected("sync") && !a.is_selected("flush") && parse(&[]).unwrap().is_selected("flush"));
        for (bad, why) in [
            (&["--rounds"][..], "a value is required for '--rounds"),
            (&["--size", "x"], "invalid value 'x' for '--size"),
            (&["--seed", "0"], "invalid value '0' for '--seed"),
            (&["--round", "1"], "unexpected argument '--round'"),
        ] {
            let e = parse(bad).unwrap_err().to_string();
            assert!(e.contains(why), "{e}");
        }
    }
}
