//! `stat`: what the cluster does, in tables; once, for people and for scripts. [`top`] shows the same all the time.

pub mod top;
pub mod view;

use crate::cluster::At;
use crate::defaults;
use crate::escape::markup;
use crate::monitor::Monitor;
use crate::status::NoQuorum;
use crate::table::{Order, Table, order, word};
use anyhow::{Context, Result, anyhow};
use std::time::Duration;
use view::{CLIENTS, CS, MDS, Scarce};
use wire::status::ClusterReport;

/// A table that is wider than the usual terminal moves its columns together.
const COLUMNS: usize = 80;

/// How tables are to look.
#[derive(clap::Args, Clone)]
pub struct Looks {
    /// Addresses instead of names of hosts.
    #[arg(short = 'n', long)]
    numeric: bool,
    /// Sort metadata servers by these columns: `COLUMN[=inv],…`, `inv` from the highest to the lowest.
    #[arg(short = 's', value_name = "COLUMNS")]
    sort_mds: Option<String>,
    /// Sort chunk servers.
    #[arg(short = 'S', value_name = "COLUMNS")]
    sort_cs: Option<String>,
    /// Sort clients.
    #[arg(short = 'O', value_name = "COLUMNS")]
    sort_clients: Option<String>,
}

/// The cluster in numbers: servers, clients, and what they did in the last 20 seconds.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl stat
  pstorage -c mycl stat -S iolat=inv,free     slowest chunk servers first
  pstorage -c mycl stat --json | jq .load

Rates and times are about the last 20 seconds. IOLAT: average and longest time of a request in milliseconds; for chunk servers on
their disks, for clients as their programs see it. %CTIME and IOWAIT: share of the time in which a request to the disk was under
way. FLAGS: H disk or folder broken, h damaged blocks wait to be mended, l blocks are lost, u copies have yet to be compared.
`pstorage.conf` may say how it looks by default: see pstorage-config-files(7).")]
pub struct Stat {
    #[command(flatten)]
    looks: Looks,
    /// More about chunks and files.
    #[arg(short = 'V', long)]
    verbose: bool,
    /// As XML.
    #[arg(short = 'X', long, conflicts_with = "json")]
    xml: bool,
    /// As JSON: the whole report, unsorted.
    #[arg(long)]
    json: bool,
}

/// The looks, with what the file says where the command line is silent.
struct Shape {
    numeric: bool,
    orders: [Order; 3],
    scarce: Scarce,
}
impl Looks {
    fn shape(&self) -> Result<Shape> {
        let order = |given: &Option<String>, name: &str, columns: &[&str]| {
            let text = given.as_deref().or_else(|| defaults::shown(name)).unwrap_or_default();
            order(columns, text).map_err(|e| anyhow!("sorting: {e}"))
        };
        let number = |name: &str, usual: u64| match defaults::shown(name) {
            Some(text) => text.parse().with_context(|| format!("`pstorage.conf`: {name} = {text} is no number")),
            None => Ok(usual),
        };
        let usual = Scarce::default();
        Ok(Shape {
            numeric: self.numeric || matches!(defaults::shown("numeric.addrs"), Some("1" | "yes" | "true")),
            orders: [
                order(&self.sort_mds, "mds.sort", MDS)?,
                order(&self.sort_cs, "cs.sort", CS)?,
                order(&self.sort_clients, "clnt.sort", CLIENTS)?,
            ],
            scarce: Scarce {
                bytes: number("freespace.threshold.mb", usual.bytes >> 20)? << 20,
                percent: number("freespace.threshold.percent", usual.percent)?,
            },
        })
    }
}
impl Shape {
    /// Metadata servers, chunk servers, clients.
    fn tables(&self, r: &ClusterReport) -> [Table; 3] {
        let mut all = [view::mds(r, self.numeric), view::cs(r, self.numeric), view::clients(r)];
        all.iter_mut().zip(&self.orders).for_each(|(t, o)| t.sort(o));
        all
    }
}

pub fn stat(at: &At, a: &Stat) -> Result<()> {
    let shape = a.looks.shape()?;
    let snapshot = Monitor::open(at, Duration::from_secs(5))?.poll_with_space()?;
    let r = &*snapshot.report;
    let name = at.name()?;
    if a.json {
        println!("{}", serde_json::to_string(r)?);
        return Ok(());
    }
    let tables = shape.tables(r);
    let mut lines = view::head(name, &snapshot, shape.scarce);
    if a.verbose {
        lines.extend(view::more(r));
    }
    if a.xml {
        xml(name, &lines, &tables).lines().for_each(|line| println!("{line}"));
        return Ok(());
    }
    for t in &tables {
        lines.push(String::new());
        let wide = t.lines("  ");
        lines.extend(if wide.iter().all(|l| l.chars().count() <= COLUMNS) { wide } else { t.lines(" ") });
    }
    lines.iter().for_each(|line| println!("{line}"));
    if !r.current {
        return Err(NoQuorum::from_report(name, r).into());
    }
    Ok(())
}

/// Elements with the titles of columns as attributes, in small letters.
fn xml(name: &str, head: &[String], tables: &[Table; 3]) -> String {
    let mut out = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<cluster name=\"{}\">\n", markup(name));
    for line in head {
        out.push_str(&format!("  <line>{}</line>\n", markup(line)));
    }
    for (element, t) in ["mds", "cs", "client"].into_iter().zip(tables) {
        for row in &t.rows {
            let cells = t.columns.iter().zip(row).map(|(c, cell)| {
                format!(" {}=\"{}\"", word(c), markup(&cell.shown.split_whitespace().collect::<Vec<_>>().join(" ")))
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
        let r = ClusterReport { mds: vec![m], ..ClusterReport::default() };
        let looks = Looks { numeric: true, sort_mds: None, sort_cs: None, sort_clients: None };
        let out = xml("a&b", &["x".into()], &looks.shape().unwrap().tables(&r));
        assert!(out.contains("<cluster name=\"a&amp;b\">") && out.contains("<line>x</line>"), "{out}");
        assert!(
            out.contains("<mds mdsid=\"M 2\" status=\"avail\" ctime=\"0%\"") && out.contains("host=\"h&lt;1&gt;\"/>")
        );
    }
}
