//! Defines pstorage's performance targets and evaluates them. Each result is the median over the rounds.

use super::measurement::Measurement;
use super::systems::PSTORAGE;
use super::table::median;
use super::workloads::{self, Load, Workload};

/// More rounds are measured if a result is within this fraction of its target.
const CLOSE_MARGIN: f64 = 0.2;

/// A performance target for pstorage.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// At least the rate of the fastest competitor. Every workload has this target.
    Rate,
    /// At most a third of the CPU time of the most efficient competitor.
    Cpu,
    /// At least this fraction of the lowest limit. Each limit is a system's rate divided by the given number.
    Limit(f64, &'static [(&'static str, f64)]),
    /// At least this fraction of pstorage's rate in the named workload.
    OwnRate(f64, &'static str),
    /// At least this many MB/s.
    Megabytes(f64),
}

/// The evaluation of one target of one workload.
pub struct TargetResult {
    pub workload: &'static Workload,
    /// A description of the metric, for the report.
    pub metric: String,
    /// The measured value.
    pub measured: f64,
    /// The minimum that meets the target.
    pub required: f64,
}

impl TargetResult {
    /// Returns whether the target is met.
    pub fn is_met(&self) -> bool {
        self.measured >= self.required
    }
    /// Returns whether more rounds could change the outcome.
    pub fn is_close(&self) -> bool {
        (self.measured / self.required - 1.0).abs() <= CLOSE_MARGIN
    }
}

/// Evaluates every target for which all required systems were measured.
pub fn evaluate(measurements: &[Measurement]) -> Vec<TargetResult> {
    let targets = workloads::ALL
        .iter()
        .flat_map(|workload| [&Target::Rate].into_iter().chain(workload.targets).map(move |target| (workload, target)));
    targets
        .filter_map(|(workload, target)| {
            let own = measurements.iter().filter(|c| c.workload == workload.name && c.system == PSTORAGE);
            let rounds: Vec<f64> = own.filter_map(|own| target.compute(workload, own, measurements)).collect();
            let (metric, required) = target.requirement(workload);
            (!rounds.is_empty()).then(|| TargetResult { workload, metric, measured: median(rounds), required })
        })
        .collect()
}

/// Returns whether any target of the workload needs measurements of `system`.
pub fn needs_system(workload: &Workload, system: &str) -> bool {
    let limit = |target: &Target| matches!(target, Target::Limit(_, of) if of.iter().any(|(s, _)| *s == system));
    system == PSTORAGE || workload.competitors.contains(&system) || workload.targets.iter().any(limit)
}

impl Target {
    fn requirement(&self, workload: &Workload) -> (String, f64) {
        let rivals = workload.competitors.join(" or ");
        match *self {
            Target::Rate => (format!("rate ÷ rate of {rivals}"), 1.0),
            Target::Cpu => (format!("CPU of {rivals} ÷ CPU of pstorage"), 3.0),
            Target::Limit(part, of) => {
                let each = of.iter().map(|(s, by)| if *by > 1.0 { format!("1/{by} of {s}") } else { (*s).into() });
                (format!("rate ÷ rate of {}", each.collect::<Vec<_>>().join(" or ")), part)
            }
            Target::OwnRate(part, other) => (format!("rate ÷ rate in {other}"), part),
            Target::Megabytes(least) => ("MB/s".into(), least),
        }
    }
    /// Computes the metric for the round of `own`, which is a measurement of pstorage.
    fn compute(&self, workload: &Workload, own: &Measurement, measurements: &[Measurement]) -> Option<f64> {
        let of = |system: &str| {
            measurements.iter().find(|c| c.workload == own.workload && c.round == own.round && c.system == system)
        };
        let lowest = |all: Option<Vec<f64>>| all?.into_iter().reduce(f64::min);
        let rate = own.done.per_s;
        match (*self, &workload.load) {
            (Target::Rate, _) => lowest(workload.competitors.iter().map(|s| Some(rate / of(s)?.done.per_s)).collect()),
            (Target::Cpu, _) => lowest(workload.competitors.iter().map(|s| Some(of(s)?.cpu_us / own.cpu_us)).collect()),
            (Target::Limit(_, all), _) => {
                Some(rate / lowest(all.iter().map(|(s, by)| Some(of(s)?.done.per_s / by)).collect())?)
            }
            (Target::OwnRate(_, other), _) => {
                let is_other = |c: &&Measurement| (c.workload, c.round, c.system) == (other, own.round, PSTORAGE);
                Some(rate / measurements.iter().find(is_other)?.done.per_s)
            }
            (Target::Megabytes(_), Load::Blocks(b)) => Some(rate * b.bytes as f64 / 1e6),
            (Target::Megabytes(_), Load::Metadata(_)) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::systems::{GLUSTER, LOCAL, MEMORY, MOOSEFS};
    use super::super::table::tests::measurement;
    use super::*;

    #[test]
    fn targets_use_the_best_competitor_and_lowest_limit_and_need_all_systems() {
        let rates = [(PSTORAGE, 90.0), (GLUSTER, 30.0), (LOCAL, 300.0), (MEMORY, 200.0), (MOOSEFS, 100.0)];
        let measurements =
            rates.map(|(system, rate)| Measurement { workload: "large-write", ..measurement(system, 0, rate, 0.0) });
        let results = |measurements| {
            evaluate(measurements).iter().map(|v| (v.measured, v.is_met(), v.is_close())).collect::<Vec<_>>()
        };
        assert_eq!(results(&measurements), [(0.9, false, true), (0.9, true, false)]);
        assert_eq!(results(&measurements[..4]), [(0.9, true, false)]);
    }

    #[test]
    fn nbd_is_compared_with_the_library_in_the_same_round() {
        let rates =
            [("library-qd32", 0, 10.0), ("library-qd32", 1, 100.0), ("nbd-qd32", 1, 70.0), ("nbd-qd32", 2, 9.0)];
        let measurements =
            rates.map(|(workload, round, rate)| Measurement { workload, ..measurement(PSTORAGE, round, rate, 0.0) });
        let results: Vec<_> =
            evaluate(&measurements).iter().map(|v| (v.workload.name, v.measured, v.is_met())).collect();
        assert_eq!(results, [("nbd-qd32", 0.7, false)]);
    }
}
