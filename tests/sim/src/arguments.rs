//! The simulator's command line.

use clap::{Args, Parser, Subcommand};

/// The systems that this build can simulate. The first is the default.
const SYSTEMS: &[&str] = if cfg!(feature = "status") {
    &["cluster", "mixed", "writeback", "space", "progress", "status", "quorum"]
} else if cfg!(feature = "cluster") {
    &["cluster", "mixed", "writeback", "space", "progress", "quorum"]
} else {
    &["quorum"]
};

/// Deterministic simulator for pstorage.
#[derive(Parser, Debug)]
#[command(
    name = "sim",
    args_override_self = true,
    after_help = "Exits with 0 if nothing failed (for `mutants`: if every mutant was detected), with 1 on a failure, \
                  and with 2 on a usage error."
)]
pub struct Arguments {
    /// The system to simulate: files on the production cluster, a mix of all its features, its directory leases, its use of space and failure domains, its progress during lasting faults, what `status` says about it, or a quorum register that tests the simulator itself
    #[arg(long, global = true, default_value = SYSTEMS[0], value_parser = SYSTEMS.to_vec())]
    pub system: String,
    /// Continue after a violated invariant, to see what the checkers find; the run still fails
    #[arg(long, global = true)]
    pub keep_going: bool,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run a range of seeds with random workloads and faults
    Seeds(SeedsArgs),
    /// Run one seed
    Run {
        /// The seed to run
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Print every event
        #[arg(long)]
        trace: bool,
        /// Print only the events from this simulated time on
        #[arg(long, value_name = "SECONDS", default_value_t = 0, requires = "trace")]
        from: u64,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Run the scripted scenarios
    Scenarios {
        /// Disable this protocol rule
        #[arg(long, value_name = "NAME")]
        mutant: Option<String>,
        /// Run only this scenario
        #[arg(long, value_name = "NAME")]
        only: Option<String>,
        /// Print every event
        #[arg(long)]
        trace: bool,
    },
    /// Disable each rule in turn and check that a scenario, seed or crash image detects it
    Mutants {
        /// Maximum seeds to try for a protocol rule that no scenario detects
        #[arg(long, value_name = "SEEDS", default_value_t = 300)]
        limit: u64,
        /// Maximum crash images to try for a store's rule
        #[arg(long, default_value_t = 40_000)]
        images: u64,
        /// Number of mutants to test in parallel
        #[arg(long, default_value_t = 2)]
        jobs: u64,
        /// Test only these mutants
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        only: Vec<String>,
        /// Try no scenario, to see what the seeds detect by themselves
        #[arg(long)]
        seeds_only: bool,
    },
    /// Check that the chunk store and the metadata log recover from crash images
    #[cfg(feature = "images")]
    Images {
        /// Number of images per store
        #[arg(long, default_value_t = 5_000)]
        count: u64,
        /// The first seed
        #[arg(long, value_name = "SEED", default_value_t = 1)]
        first: u64,
        /// Disable this rule, named store.RULE or log.RULE, and stop at the first failure
        #[arg(long, value_name = "NAME")]
        mutant: Option<String>,
    },
}

#[derive(Args, Debug)]
pub struct SeedsArgs {
    /// Number of seeds to run
    #[arg(long, default_value_t = 100)]
    pub count: u64,
    /// The first seed
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    pub first: u64,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    pub jobs: u64,
    /// Stop at the first failure
    #[arg(long)]
    pub stop: bool,
    /// Print a table of the messages, refusals and branches that were covered
    #[arg(long)]
    pub coverage: bool,
    /// Print the coverage report as JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub options: RunOptions,
}

// The options that, together with the seed, determine a run.
#[derive(Args, Debug, Default)]
pub struct RunOptions {
    /// Disable this protocol rule
    #[arg(long, value_name = "NAME")]
    pub mutant: Option<String>,
    /// Let clocks drift by up to this much, which may make reads stale; 0 stays within the design's assumptions
    #[arg(long, value_name = "PERCENT", default_value_t = 0)]
    pub clocks: u64,
    /// Inject disk corruption, including lost and misdirected writes
    #[arg(long = "damage")]
    pub corruption: bool,
    /// Use production sizes and add bursts of multi-megabyte operations
    #[arg(long)]
    pub large: bool,
    /// Give every seed of the mixed system these features; a mutant adds its own
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "FEATURE", value_delimiter = ',')]
    pub with: Vec<sim::cluster::mixed::Feature>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse(line: &str) -> Result<Arguments, String> {
        Arguments::try_parse_from(line.split_whitespace()).map_err(|e| e.to_string())
    }

    #[test]
    fn the_definition_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn options_are_parsed_and_errors_name_the_argument() {
        let arguments = parse("sim run --seed 12 --trace --system quorum").unwrap();
        assert_eq!(arguments.system, "quorum");
        assert!(matches!(arguments.command, Command::Run { seed: 12, trace: true, .. }));
        assert!(parse("sim run --seed").unwrap_err().contains("--seed"));
        assert!(parse("sim run --sead 1").unwrap_err().contains("--sead"));
        assert!(parse("sim run --seed x").unwrap_err().contains("'x'"));
        assert!(parse("sim run --system other").unwrap_err().contains("'other'"));
    }
}
