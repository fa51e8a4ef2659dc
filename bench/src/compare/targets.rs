//! Defines pstorage's performance targets and evaluates them. Each result is the median over the rounds.

use super::measurement::Measurement;
use super::systems::{PSTORAGE, WRITEBACK};
use super::workloads::{self, Load, Workload};
use testkit::figure;
use testkit::statistics::median;

/// More rounds are measured if a result is within this fraction of its target.
const CLOSE_MARGIN: f64 = 0.2;

/// A performance target for pstorage.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// At least the rate of the fastest competitor. Every workload has this target.
    Rate,
    /// At most a third of the CPU time of the most efficient competitor.
    Cpu,
    /// At most this fraction of the named system's CPU time per operation.
    CpuShare(f64, &'static str),
    /// At least this fraction of the lowest limit. Each limit is a system's rate divided by the given number.
    Limit(f64, &'static [(&'static str, f64)]),
    /// At least this fraction of pstorage's rate in the named workload.
    OwnRate(f64, &'static str),
    /// At least this many MB/s.
    Megabytes(f64),
    /// A maximum latency of at most this multiple of the named system's.
    LongestWait(f64, &'static str),
    /// With `metadata=writeback`, at least this multiple of the named system's rate.
    Writeback(f64, &'static str),
}

/// The evaluation of one target of one workload.
pub struct TargetResult {
    pub workload: &'static Workload,
    /// A description of the metric, for the report.
    pub metric: String,
    /// The measured value.
    pub measured: f64,
    /// The value that just meets the target.
    pub required: f64,
    /// Whether `required` is a maximum rather than a minimum.
    is_maximum: bool,
}

impl TargetResult {
    pub fn target(&self) -> figure::Target {
        if self.is_maximum { figure::Target::AtMost(self.required) } else { figure::Target::AtLeast(self.required) }
    }
    /// Returns whether the target is met.
    pub fn is_met(&self) -> bool {
        self.target().is_met_by(self.measured)
    }
    /// Returns the target for the report.
    pub fn bound(&self) -> String {
        format!("{} {}", if self.is_maximum { "≤" } else { "≥" }, self.required)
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
            let is_maximum = matches!(target, Target::LongestWait(..) | Target::CpuShare(..));
            (!rounds.is_empty()).then(|| TargetResult {
                workload,
                metric,
                measured: median(rounds),
                required,
                is_maximum,
            })
        })
        .collect()
}

/// Returns the workload and metric of each target that could not be evaluated because `skipped` was not measured.
pub fn unmeasured(measurements: &[Measurement], skipped: &str) -> Vec<(&'static Workload, String)> {
    let measured = workloads::ALL.iter().filter(|workload| measurements.iter().any(|c| c.workload == workload.name));
    let targets = measured.flat_map(|workload| workload.targets.iter().map(move |target| (workload, target)));
    targets.filter(|(_, target)| target.needs(skipped)).map(|(w, target)| (w, target.requirement(w).0)).collect()
}

/// Returns whether any target of the workload needs measurements of `system`.
pub fn needs_system(workload: &Workload, system: &str) -> bool {
    system == PSTORAGE || workload.competitors.contains(&system) || workload.targets.iter().any(|t| t.needs(system))
}

impl Target {
    /// Returns whether the target itself names `system`.
    fn needs(&self, system: &str) -> bool {
        match *self {
            Target::Limit(_, of) => of.iter().any(|(other, _)| *other == system),
            Target::LongestWait(_, other) | Target::CpuShare(_, other) => other == system,
            Target::Writeback(_, other) => [WRITEBACK, other].contains(&system),
            Target::Rate | Target::Cpu | Target::OwnRate(..) | Target::Megabytes(_) => false,
        }
    }
    fn requirement(&self, workload: &Workload) -> (String, f64) {
        let rivals = workload.competitors.join(" or ");
        match *self {
            Target::Rate => (format!("rate ÷ rate of {rivals}"), 1.0),
            Target::Cpu => (format!("CPU of {rivals} ÷ CPU of pstorage"), 3.0),
            Target::CpuShare(most, other) => (format!("CPU ÷ CPU of {other}"), most),
            Target::Limit(part, of) => {
                let each = of.iter().map(|(s, by)| if *by > 1.0 { format!("1/{by} of {s}") } else { (*s).into() });
                (format!("rate ÷ rate of {}", each.collect::<Vec<_>>().join(" or ")), part)
            }
            Target::OwnRate(part, other) => (format!("rate ÷ rate in {other}"), part),
            Target::Megabytes(least) => ("MB/s".into(), least),
            Target::LongestWait(most, other) => (format!("longest wait ÷ longest wait of {other}"), most),
            Target::Writeback(part, other) => (format!("rate of {WRITEBACK} ÷ rate of {other}"), part),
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
            (Target::CpuShare(_, other), _) => Some(own.cpu_us / of(other)?.cpu_us),
            (Target::Limit(_, all), _) => {
                Some(rate / lowest(all.iter().map(|(s, by)| Some(of(s)?.done.per_s / by)).collect())?)
            }
            (Target::OwnRate(_, other), _) => {
                let is_other = |c: &&Measurement| (c.workload, c.round, c.system) == (other, own.round, PSTORAGE);
                Some(rate / measurements.iter().find(is_other)?.done.per_s)
            }
            (Target::Megabytes(_), Load::Blocks(b)) => Some(rate * b.bytes as f64 / 1e6),
            (Target::Megabytes(_), _) => None,
            (Target::LongestWait(_, other), _) => Some(own.done.max_us / of(other)?.done.max_us),
            (Target::Writeback(_, other), _) => Some(of(WRITEBACK)?.done.per_s / of(other)?.done.per_s),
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
    fn the_longest_wait_is_a_maximum() {
        // In these measurements, the longest wait equals the rate.
        for (own, is_met) in [(150.0, true), (250.0, false)] {
            let measurements = [(PSTORAGE, own), (LOCAL, 100.0)]
                .map(|(system, wait)| Measurement { workload: "steady-write", ..measurement(system, 0, wait, 0.0) });
            let results: Vec<_> = evaluate(&measurements).iter().map(|v| (v.measured, v.is_met())).collect();
            assert_eq!(results, [(own / 100.0, is_met)]);
        }
    }

    #[test]
    fn writeback_targets_use_the_writeback_mount_or_are_unmeasured() {
        let measurements = [(PSTORAGE, 50.0), (MOOSEFS, 100.0), (LOCAL, 5000.0), (WRITEBACK, 400.0)]
            .map(|(system, rate)| Measurement { workload: "tar", ..measurement(system, 0, rate, 0.0) });
        let results: Vec<_> = evaluate(&measurements).iter().map(|v| (v.measured, v.is_met())).collect();
        assert_eq!(results, [(0.5, false), (4.0, true), (0.08, false)]);
        assert_eq!((evaluate(&measurements[..3]).len(), unmeasured(&measurements[..3], WRITEBACK).len()), (1, 2));
    }

    #[test]
    fn nbd_is_compared_with_the_library_in_the_same_round() {
        let rates = [
            ("library-read-qd32", 0, 10.0),
            ("library-read-qd32", 1, 100.0),
            ("nbd-qd32", 1, 70.0),
            ("nbd-qd32", 2, 9.0),
        ];
        let measurements =
            rates.map(|(workload, round, rate)| Measurement { workload, ..measurement(PSTORAGE, round, rate, 0.0) });
        let results: Vec<_> =
            evaluate(&measurements).iter().map(|v| (v.workload.name, v.measured, v.is_met())).collect();
        assert_eq!(results, [("nbd-qd32", 0.7, false)]);
    }
}
