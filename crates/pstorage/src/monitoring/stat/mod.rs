//! `stat`: prints cluster statistics once, as tables, XML or JSON. [`top`] shows the same data continuously.

pub mod top;

use crate::defaults;
use anyhow::{Result, anyhow};
use connect::cluster::ClusterSpec;
use connect::monitor::Monitor;
use connect::quorum::NoQuorum;
use overview::view::{self, CLIENTS, CS, LowSpaceThreshold, MDS};
use std::time::Duration;
use terminal::compat;
use terminal::escape::markup;
use terminal::table::{Order, Table, column_name, parse_order};
use wire::status::ClusterReport;

/// Tables wider than this are printed with narrower column gaps.
const TERMINAL_WIDTH: usize = 80;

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

/// The effective display options: the command line, with defaults from `pstorage.conf`.
struct DisplayOptions {
    numeric: bool,
    orders: [Order; 3],
    low_space: LowSpaceThreshold,
}
impl DisplayArgs {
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
impl DisplayOptions {
    /// Returns the sorted tables of metadata servers, chunk servers and clients.
    fn tables(&self, r: &ClusterReport) -> [Table; 3] {
        let mut all = [view::mds(r, self.numeric), view::cs(r, self.numeric), view::clients(r)];
        all.iter_mut().zip(&self.orders).for_each(|(t, o)| t.sort(o));
        all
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
    let mut lines = view::summary(name, &snapshot, shape.low_space);
    if a.verbose {
        lines.extend(view::verbose_summary(r));
    }
    if a.xml {
        xml(name, &lines, &tables).lines().for_each(|line| println!("{line}"));
        return Ok(());
    }
    for t in &tables {
        lines.push(String::new());
        let wide = t.lines("  ");
        lines.extend(if wide.iter().all(|l| l.chars().count() <= TERMINAL_WIDTH) { wide } else { t.lines(" ") });
    }
    lines.iter().for_each(|line| println!("{line}"));
    if !r.current {
        return Err(NoQuorum::from_report(name, r).into());
    }
    Ok(())
}

/// Renders each table row as an element whose attributes are the lowercase column titles.
fn xml(name: &str, head: &[String], tables: &[Table; 3]) -> String {
    let mut out = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<cluster name=\"{}\">\n", markup(name));
    for line in head {
        out.push_str(&format!("  <line>{}</line>\n", markup(line)));
    }
    for (element, t) in ["mds", "cs", "client"].into_iter().zip(tables) {
        for row in &t.rows {
            let cells = t.columns.iter().zip(row).map(|(c, cell)| {
                let text = cell.shown.split_whitespace().collect::<Vec<_>>().join(" ");
                let text = match (element, *c) {
                    ("mds", "STATUS") => compat::MDS_STATES.old(&text),
                    // As in the JSON report.
                    ("cs", "STATUS") if text == view::FULL => "failed",
                    _ => &text,
                };
                format!(" {}=\"{}\"", column_name(c), markup(text))
            });
            out.push_str(&format!("  <{element}{}/>\n", cells.collect::<String>()));
        }
    }
    out.push_str("</cluster>");
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::MdsId;
    use wire::status::MdsReport;

    #[test]
    fn xml_has_an_element_for_each_row() {
        let m = MdsReport {
            id: MdsId(2),
            addr: "h<1>".into(),
            leader: true,
            alive: true,
            voter: true,
            leaving: false,
            vitals: Default::default(),
        };
        let r = ClusterReport { mds: vec![MdsReport { alive: false, ..m.clone() }, m], ..ClusterReport::default() };
        let args = DisplayArgs { numeric: true, sort_mds: None, sort_cs: None, sort_clients: None };
        let out = xml("a&b", &["x".into()], &args.resolve().unwrap().tables(&r));
        assert!(out.contains("status=\"silent\""), "{out}");
        assert!(out.contains("<cluster name=\"a&amp;b\">") && out.contains("<line>x</line>"), "{out}");
        assert!(
            out.contains("<mds mdsid=\"M 2\" status=\"avail\" ctime=\"0%\"") && out.contains("host=\"h&lt;1&gt;\"/>")
        );
    }
}
