//! The tables of `stat` and `top`, as text and as XML.

use crate::view::{self, LowSpaceThreshold};
use terminal::compat;
use terminal::escape::markup;
use terminal::table::{Order, Table, column_name};
use wire::status::ClusterReport;

/// Tables wider than this are printed with narrower column gaps.
const TERMINAL_WIDTH: usize = 80;

#[derive(Default)]
pub struct DisplayOptions {
    /// Show addresses instead of host names.
    pub numeric: bool,
    /// The sort order of each of the [tables](Self::tables).
    pub orders: [Order; 3],
    pub low_space: LowSpaceThreshold,
}

impl DisplayOptions {
    /// Returns the sorted tables of metadata servers, chunk servers and clients.
    pub fn tables(&self, r: &ClusterReport) -> [Table; 3] {
        let mut all = [view::mds(r, self.numeric), view::cs(r, self.numeric), view::clients(r)];
        all.iter_mut().zip(&self.orders).for_each(|(t, o)| t.sort(o));
        all
    }
}

/// Breaks a line of the summary between words, so that it fits a terminal. The further lines are indented.
pub fn wrap(line: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut current = String::new();
    for word in line.split_inclusive(' ') {
        let is_too_long = current.chars().count() + word.trim_end().chars().count() > TERMINAL_WIDTH;
        if is_too_long && !current.trim().is_empty() {
            lines.push(current.trim_end().to_owned());
            current = "  ".into();
        }
        current += word;
    }
    lines.push(current);
    lines
}

/// Returns an empty line and the lines of a table.
pub fn table_lines(table: &Table) -> Vec<String> {
    let wide = table.lines("  ");
    let lines = if wide.iter().all(|l| l.chars().count() <= TERMINAL_WIDTH) { wide } else { table.lines(" ") };
    [String::new()].into_iter().chain(lines).collect()
}

/// Renders each table row as an element whose attributes are the lowercase column titles.
pub fn xml(name: &str, head: &[String], tables: &[Table; 3]) -> String {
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
    fn only_long_lines_are_wrapped() {
        assert_eq!(wrap("CS nodes:  3 of 3"), ["CS nodes:  3 of 3"]);
        let word = "x".repeat(TERMINAL_WIDTH - 2);
        assert_eq!(wrap(&format!("a {word} b c")), [format!("a {word}"), "  b c".into()]);
    }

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
        let options = DisplayOptions { numeric: true, ..DisplayOptions::default() };
        let out = xml("a&b", &["x".into()], &options.tables(&r));
        assert!(out.contains("status=\"silent\""), "{out}");
        assert!(out.contains("<cluster name=\"a&amp;b\">") && out.contains("<line>x</line>"), "{out}");
        assert!(
            out.contains("<mds mdsid=\"M 2\" status=\"avail\" ctime=\"0%\"") && out.contains("host=\"h&lt;1&gt;\"/>")
        );
    }
}
