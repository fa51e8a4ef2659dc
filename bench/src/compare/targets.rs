//! Defines pstorage's performance targets and evaluates them. Each result is the median over the rounds.

use super::measurement::Cell;
use super::systems::OWN;
use super::table::median;
use super::workloads::{self, Load, Row};

/// More rounds are measured if a result is within this fraction of its target.
const CLOSE: f64 = 0.2;

/// A performance target for pstorage.
#[derive(Clone, Copy, Debug)]
pub enum Bar {
    /// At least the rate of the fastest competitor. Every workload has this target.
    Rate,
    /// At most a third of the CPU time of the most efficient competitor.
    Cpu,
    /// At least this fraction of the lowest limit. Each limit is a system's rate divided by the given number.
    Limit(f64, &'static [(&'static str, f64)]),
    /// At least this many MB/s.
    Megabytes(f64),
}

/// The evaluation of one target of one workload.
pub struct Verdict {
    pub row: &'static Row,
    /// A description of the metric, for the report.
    pub what: String,
    /// The measured value.
    pub reached: f64,
    /// The minimum that meets the target.
    pub needed: f64,
}

impl Verdict {
    /// Returns whether the target is met.
    pub fn holds(&self) -> bool {
        self.reached >= self.needed
    }
    /// Returns whether more rounds could change the outcome.
    pub fn is_close(&self) -> bool {
        (self.reached / self.needed - 1.0).abs() <= CLOSE
    }
}

/// Evaluates every target for which all required systems were measured.
pub fn judge(measurements: &[Cell]) -> Vec<Verdict> {
    let targets = workloads::ALL
        .iter()
        .flat_map(|workload| [&Bar::Rate].into_iter().chain(workload.bars).map(move |target| (workload, target)));
    targets
        .filter_map(|(workload, target)| {
            let own = measurements.iter().filter(|c| c.row == workload.name && c.system == OWN);
            let rounds: Vec<f64> = own.filter_map(|own| target.reached(workload, own, measurements)).collect();
            let (what, needed) = target.wants(workload);
            (!rounds.is_empty()).then(|| Verdict { row: workload, what, reached: median(rounds), needed })
        })
        .collect()
}

/// Returns whether any target of the workload needs measurements of `system`.
pub fn depend_on(workload: &Row, system: &str) -> bool {
    let limit = |target: &Bar| matches!(target, Bar::Limit(_, of) if of.iter().any(|(s, _)| *s == system));
    system == OWN || workload.rivals.contains(&system) || workload.bars.iter().any(limit)
}

impl Bar {
    fn wants(&self, workload: &Row) -> (String, f64) {
        let rivals = workload.rivals.join(" or ");
        match *self {
            Bar::Rate => (format!("rate ÷ rate of {rivals}"), 1.0),
            Bar::Cpu => (format!("CPU of {rivals} ÷ CPU of pstorage"), 3.0),
            Bar::Limit(part, of) => {
                let each = of.iter().map(|(s, by)| if *by > 1.0 { format!("1/{by} of {s}") } else { (*s).into() });
                (format!("rate ÷ rate of {}", each.collect::<Vec<_>>().join(" or ")), part)
            }
            Bar::Megabytes(least) => ("MB/s".into(), least),
        }
    }
    /// Computes the metric for the round of `own`, which is a measurement of pstorage.
    fn reached(&self, workload: &Row, own: &Cell, measurements: &[Cell]) -> Option<f64> {
        let of =
            |system: &str| measurements.iter().find(|c| c.row == own.row && c.round == own.round && c.system == system);
        let lowest = |all: Option<Vec<f64>>| all?.into_iter().reduce(f64::min);
        let rate = own.done.per_s;
        match (*self, &workload.load) {
            (Bar::Rate, _) => lowest(workload.rivals.iter().map(|s| Some(rate / of(s)?.done.per_s)).collect()),
            (Bar::Cpu, _) => lowest(workload.rivals.iter().map(|s| Some(of(s)?.cpu_us / own.cpu_us)).collect()),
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
    fn targets_use_the_best_competitor_and_lowest_limit_and_need_all_systems() {
        let rates = [(OWN, 90.0), (GLUSTER, 30.0), (LOCAL, 300.0), (MEMORY, 200.0), (MOOSEFS, 100.0)];
        let measurements = rates.map(|(system, rate)| Cell { row: "large-write", ..cell(system, 0, rate, 0.0) });
        let results =
            |measurements| judge(measurements).iter().map(|v| (v.reached, v.holds(), v.is_close())).collect::<Vec<_>>();
        assert_eq!(results(&measurements), [(0.9, false, true), (0.9, true, false)]);
        assert_eq!(results(&measurements[..4]), [(0.9, true, false)]);
    }
}
