//! What pstorage has to reach, and whether it has. Each figure is the median of what the single rounds say.

use super::measurement::Cell;
use super::systems::OWN;
use super::table::median;
use super::workloads::{self, Load, Row};

/// Within so much of a bar, more rounds are measured.
const CLOSE: f64 = 0.2;

/// Something to be reached.
#[derive(Clone, Copy, Debug)]
pub enum Bar {
    /// As many operations as the best rival. Every row has this one.
    Rate,
    /// A third of the processor time of the most frugal rival.
    Cpu,
    /// This part of the lowest of these rates, each divided by its number.
    Limit(f64, &'static [(&'static str, f64)]),
    /// So many MB/s.
    Megabytes(f64),
}

/// One bar of one row.
pub struct Verdict {
    /// Where.
    pub row: &'static Row,
    /// What is compared, for people.
    pub what: String,
    /// What was measured.
    pub reached: f64,
    /// What it has to be at least.
    pub needed: f64,
}

impl Verdict {
    /// Is the bar reached?
    pub fn holds(&self) -> bool {
        self.reached >= self.needed
    }
    /// Could another round change that?
    pub fn is_close(&self) -> bool {
        (self.reached / self.needed - 1.0).abs() <= CLOSE
    }
}

/// Verdicts on all bars of which everybody was measured.
pub fn judge(cells: &[Cell]) -> Vec<Verdict> {
    let bars =
        workloads::ALL.iter().flat_map(|row| [&Bar::Rate].into_iter().chain(row.bars).map(move |bar| (row, bar)));
    bars.filter_map(|(row, bar)| {
        let own = cells.iter().filter(|c| c.row == row.name && c.system == OWN);
        let rounds: Vec<f64> = own.filter_map(|own| bar.reached(row, own, cells)).collect();
        let (what, needed) = bar.wants(row);
        (!rounds.is_empty()).then(|| Verdict { row, what, reached: median(rounds), needed })
    })
    .collect()
}

/// Does any bar of the row need figures of this system?
pub fn depend_on(row: &Row, system: &str) -> bool {
    let limit = |bar: &Bar| matches!(bar, Bar::Limit(_, of) if of.iter().any(|(s, _)| *s == system));
    system == OWN || row.rivals.contains(&system) || row.bars.iter().any(limit)
}

impl Bar {
    fn wants(&self, row: &Row) -> (String, f64) {
        let rivals = row.rivals.join(" or ");
        match *self {
            Bar::Rate => (format!("rate ÷ that of {rivals}"), 1.0),
            Bar::Cpu => (format!("CPU of {rivals} ÷ ours"), 3.0),
            Bar::Limit(part, of) => {
                let each = of.iter().map(|(s, by)| if *by > 1.0 { format!("1/{by} of {s}") } else { (*s).into() });
                (format!("rate ÷ that of {}", each.collect::<Vec<_>>().join(" or ")), part)
            }
            Bar::Megabytes(least) => ("MB/s".into(), least),
        }
    }
    /// In the round of `own`.
    fn reached(&self, row: &Row, own: &Cell, cells: &[Cell]) -> Option<f64> {
        let of = |system: &str| cells.iter().find(|c| c.row == own.row && c.round == own.round && c.system == system);
        let lowest = |all: Option<Vec<f64>>| all?.into_iter().reduce(f64::min);
        let rate = own.done.per_s;
        match (*self, &row.load) {
            (Bar::Rate, _) => lowest(row.rivals.iter().map(|s| Some(rate / of(s)?.done.per_s)).collect()),
            (Bar::Cpu, _) => lowest(row.rivals.iter().map(|s| Some(of(s)?.cpu_us / own.cpu_us)).collect()),
            (Bar::Limit(_, all), _) => {
                Some(rate / lowest(all.iter().map(|(s, by)| Some(of(s)?.done.per_s / by)).collect())?)
            }
            (Bar::Megabytes(_), Load::Blocks(b)) => Some(rate * b.bytes as f64 / 1e6),
            (Bar::Megabytes(_), Load::Names(_)) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::systems::{GLUSTER, LOCAL, MEMORY, MOOSEFS};
    use super::super::table::tests::cell;
    use super::*;

    #[test]
    fn the_best_rival_and_the_lowest_limit_count_and_nobody_may_be_missing() {
        let rates = [(OWN, 90.0), (GLUSTER, 30.0), (LOCAL, 300.0), (MEMORY, 200.0), (MOOSEFS, 100.0)];
        let cells = rates.map(|(system, rate)| Cell { row: "large-write", ..cell(system, 0, rate, 0.0) });
        let said = |cells| judge(cells).iter().map(|v| (v.reached, v.holds(), v.is_close())).collect::<Vec<_>>();
        assert_eq!(said(&cells), [(0.9, false, true), (0.9, true, false)]);
        assert_eq!(said(&cells[..4]), [(0.9, true, false)]);
    }
}
