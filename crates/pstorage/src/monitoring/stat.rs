//! `stat` prints cluster statistics once, as tables, XML or JSON, and `top` shows them continuously.

use crate::defaults;
use anyhow::{Result, anyhow, bail};
use input::duration::{self, MILLISECOND};
use overview::pods::Platform;
use overview::stat::{DisplayOptions, table_lines, wrap, xml};
use overview::view::{self, CLIENTS, CS, LowSpaceThreshold, MDS};
use session::cluster::ClusterSpec;
use session::monitor::Monitor;
use session::quorum::NoQuorum;
use std::io::IsTerminal;
use std::ops::RangeInclusive;
use std::time::Duration;
use terminal::compat;
use terminal::table::parse_order;

/// Table display options.
#[derive(clap::Args, Clone)]
pub struct DisplayArgs {
    /// Show addresses instead of host names.
    #[arg(short = 'n', long)]
    numeric: bool,
    /// Sort metadata servers by `COLUMN[=inv],…`, where `inv` means descending.
    #[arg(short = 's', value_name = "COLUMNS")]
    sort_mds: Option<String>,
    /// Sort chunk servers by these columns.
    #[arg(short = 'S', value_name = "COLUMNS")]
    sort_cs: Option<String>,
    /// Sort clients by these columns.
    #[arg(short = 'O', value_name = "COLUMNS")]
    sort_clients: Option<String>,
}

/// Show statistics for servers and clients over the last 20 seconds.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl stat
  pstorage -c mycl stat -S iolat=inv,free     list the slowest chunk servers first
  pstorage -c mycl stat --json | jq .load

Rates and latencies cover the last 20 seconds. IOLAT is the average and maximum request latency in milliseconds: of the disk for
a chunk server, and as seen by applications for a client. %CTIME and IOWAIT are the share of time during which the disk was busy.

FLAGS: H failed disk or directory, h corrupt blocks awaiting repair, l unrecoverable blocks, u unclean replicas awaiting
verification.

Display defaults can be set in `pstorage.conf`; see pstorage-config-files(7).")]
pub struct Stat {
    #[command(flatten)]
    display: DisplayArgs,
    /// Also show chunk and file counts.
    #[arg(short = 'V', long)]
    verbose: bool,
    /// Print XML.
    #[arg(short = 'X', long, conflicts_with = "json")]
    xml: bool,
    /// Print the full, unsorted report as JSON.
    #[arg(long)]
    json: bool,
}

/// Show cluster statistics in a continuously updated display.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl top
  pstorage -c mycl top -T 5s -S iolat=inv   refresh every 5 seconds, slowest chunk servers first

Keys: a all tables, m metadata servers, c chunk servers, t clients and gateways, v volumes, e events, s sort by the next column,
r reverse the order, / filter rows, up and down scroll, V verbose summary, h help, q quit. The columns are described in
pstorage-stat(1).")]
pub struct Top {
    #[command(flatten)]
    display: DisplayArgs,
    /// Refresh interval, such as 5s, or a number of milliseconds.
    #[arg(short = 'T', long, value_name = "TIME", value_parser = |text: &str| duration::within(text, MILLISECOND, REFRESH_LIMITS))]
    refresh: Option<Duration>,
}

const REFRESH_LIMITS: RangeInclusive<Duration> = Duration::from_millis(200)..=Duration::from_secs(600);

impl DisplayArgs {
    /// Fills in the defaults from `pstorage.conf`.
    fn resolve(&self) -> Result<DisplayOptions> {
        let order = |given: &Option<String>, name: &str, columns: &[&str]| {
            let text = given.as_deref().or_else(|| defaults::display_option(name)).unwrap_or_default();
            parse_order(columns, text).map_err(|e| anyhow!("invalid sort order: {e}"))
        };
        let percent =
            |text: &str| text.trim_end_matches(['%', ' ']).parse().map_err(|_| "expected a percentage".into());
        let default = LowSpaceThreshold::default();
        Ok(DisplayOptions {
            numeric: self.numeric
                || defaults::display_option("numeric.addrs").and_then(input::config::boolean) == Some(true),
            orders: [
                order(&self.sort_mds, "mds.sort", MDS)?,
                order(&self.sort_cs, "cs.sort", CS)?,
                order(&self.sort_clients, "clnt.sort", CLIENTS)?,
            ],
            low_space: LowSpaceThreshold {
                bytes: defaults::display_value("freespace.threshold.mb", input::size::mebibytes)?
                    .map_or(default.bytes, |mib| mib << 20),
                percent: defaults::display_value("freespace.threshold.percent", percent)?.unwrap_or(default.percent),
            },
        })
    }
}

pub fn stat(at: &ClusterSpec, a: &Stat) -> Result<()> {
    let shape = a.display.resolve()?;
    let snapshot = Monitor::open(at, Duration::from_secs(5))?.poll_with_space()?;
    let r = &*snapshot.report;
    let name = at.name()?;
    if a.json {
        println!("{}", compat::json("report", r));
        return Ok(());
    }
    let tables = shape.tables(r);
    let mut lines = view::summary(name, &snapshot, shape.low_space, Platform::of_this_process());
    if a.verbose {
        lines.extend(view::verbose_summary(r));
    }
    if a.xml {
        xml(name, &lines, &tables).lines().for_each(|line| println!("{line}"));
        return Ok(());
    }
    // Without a quorum, the lines contain commands, which must stay whole.
    if r.current && std::io::stdout().is_terminal() {
        lines = lines.iter().flat_map(|line| wrap(line)).collect();
    }
    lines.extend(tables.iter().flat_map(table_lines));
    lines.iter().for_each(|line| println!("{line}"));
    if !r.current {
        return Err(NoQuorum::from_snapshot(name, &snapshot).into());
    }
    Ok(())
}

pub fn top(at: &ClusterSpec, a: &Top) -> Result<()> {
    if !std::io::stdout().is_terminal() {
        bail!("`top` needs a terminal; use `pstorage stat` to print the same data once");
    }
    let configured = || defaults::display_value("refresh.time", |text| duration::parse(text, MILLISECOND));
    let every = a.refresh.map_or_else(configured, |given| Ok(Some(given)))?;
    let every = every.unwrap_or(duration::SECOND).max(*REFRESH_LIMITS.start());
    let (name, options) = (at.name()?, a.display.resolve()?);
    overview::top::run(Monitor::open(at, Duration::from_secs(5))?, name, options, every)
}
