//! Formats the results as a Markdown report, with medians over the rounds and per-round ratios to pstorage.

use super::measurement::Measurement;
use super::systems::{BASELINE, PEERS, PSTORAGE};
use super::workloads::{self, Load, Workload};
use super::{Results, publish, targets};
use testkit::statistics::median;

/// The results of one workload on one system, aggregated over all rounds.
pub struct Summary<'a> {
    pub workload: &'static Workload,
    pub system: &'static str,
    /// How the system was configured.
    pub mode: &'a str,
    /// Operations per second.
    pub per_s: f64,
    /// Latencies in microseconds: the medians of p50 and p99, and the maximum over all rounds.
    pub latency_us: [f64; 3],
    /// For an everyday command, its seconds without and with a following syncfs.
    pub seconds: Option<[f64; 2]>,
    /// The CPU time per operation, in microseconds.
    pub cpu_us: f64,
    /// The number of CPUs used by unrelated processes.
    pub others: f64,
    /// The number of CPUs stolen by the hypervisor.
    pub stolen: f64,
    /// The number of CPUs used by the systems that were not being measured.
    pub idle_systems: f64,
    /// The median of pstorage's rate divided by this system's rate in the same round.
    pub ratio: Option<f64>,
}

/// Aggregates the measurements. The result is grouped by workload, with pstorage first in each group.
pub fn summarize(measurements: &[Measurement]) -> Vec<Summary<'_>> {
    let mut lines = Vec::new();
    for workload in workloads::ALL {
        let taken = |s: &&str| measurements.iter().any(|c| c.workload == workload.name && c.system == *s);
        for system in [PSTORAGE, BASELINE].into_iter().chain(PEERS).filter(taken) {
            let of = |system: &'static str| {
                measurements.iter().filter(move |c| c.workload == workload.name && c.system == system)
            };
            let middle = |what: fn(&Measurement) -> f64| median(of(system).map(what));
            let pairs = of(system).filter_map(|c| {
                let own = of(PSTORAGE).find(|o| o.round == c.round)?;
                Some(own.done.per_s / c.done.per_s)
            });
            lines.push(Summary {
                workload,
                system,
                mode: of(system).next().map_or("", |c| &c.mode),
                per_s: middle(|c| c.done.per_s),
                latency_us: [
                    middle(|c| c.done.p50_us),
                    middle(|c| c.done.p99_us),
                    of(system).map(|c| c.done.max_us).fold(f64::NAN, f64::max),
                ],
                seconds: matches!(workload.load, Load::Everyday(_))
                    .then(|| [middle(|c| c.done.seconds()), middle(|c| c.done.synced_s.unwrap_or(f64::NAN))]),
                cpu_us: middle(|c| c.cpu_us),
                others: middle(|c| c.others),
                stolen: middle(|c| c.stolen),
                idle_systems: middle(|c| c.idle_systems),
                ratio: (system != PSTORAGE).then(|| median(pairs)),
            });
        }
    }
    lines
}

/// Returns the report. `chart` is the file name of the chart that it embeds.
pub(super) fn render(outcome: &Results, lines: &[Summary<'_>], chart: &str) -> String {
    let mut out = String::from("# pstorage compared with other systems\n\n");
    if let Some(why) = publish::interference(lines) {
        out += &format!("**Not for publication: {why}.**\n\n");
    }
    out += "| | |\n|---|---|\n";
    for (name, value) in &outcome.machine.0 {
        out += &format!("| {name} | {value} |\n");
    }
    out += "\n";
    for system in &outcome.systems {
        out += &format!("* {system}\n");
    }
    for (system, why) in &outcome.skipped {
        out += &format!("* {system}: skipped, because {why}\n");
    }
    out += &format!("\n![operations per second]({chart})\n\n");
    out += "## Targets\n\nA target uses the best competitor, or the lowest limit.\n\n";
    out += "| workload | metric | measured | target | |\n|---|---|---:|---:|---|\n";
    for v in targets::evaluate(&outcome.measurements) {
        let (word, measured) = (if v.is_met() { "reached" } else { "**missed**" }, format_number(v.measured));
        out += &format!("| {} | {} | {measured} | {} | {word} |\n", v.workload.title, v.metric, v.bound());
    }
    for (system, _) in &outcome.skipped {
        for (workload, metric) in targets::unmeasured(&outcome.measurements, system) {
            out += &format!("| {} | {metric} | | | not measured |\n", workload.title);
        }
    }
    out += &render_commands(lines);
    out += &render_threads(&outcome.measurements);
    out += "\n## All measurements\n\n";
    out += "Values are medians over the rounds, except for the maximum latency. The ratio compares rates within \
         the same round; above 1, pstorage is faster.\n\n";
    out += "| workload | system | mode | rate | p50 ms | p99 ms | max ms | CPU µs/op | CPUs: others | idle \
         systems | stolen | ratio |\n";
    out += "|---|---|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|\n";
    for l in lines {
        let title = if l.system == PSTORAGE { l.workload.title } else { "" };
        let [p50, p99, max] = l.latency_us.map(|us| format_number(us / 1000.0));
        out += &format!("| {title} | {} | {} | {} | {p50} | {p99} | {max} ", l.system, l.mode, rate(l));
        out += &format!(
            "| {:.0} | {:.2} | {:.2} | {:.2} | {} |\n",
            l.cpu_us,
            l.others,
            l.idle_systems,
            l.stolen,
            ratio(l)
        );
    }
    out
}

/// Returns the section with pstorage's CPU time by thread. It omits threads with less than 2% of the busiest one's.
fn render_threads(measurements: &[Measurement]) -> String {
    let row = |workload: &Workload| {
        let rounds = || measurements.iter().filter(|m| m.workload == workload.name && m.system == PSTORAGE);
        let time = |name| median(rounds().filter_map(|m| m.threads.get(name)).copied());
        let mut times: Vec<(&String, f64)> = rounds().next()?.threads.keys().map(|name| (name, time(name))).collect();
        times.sort_by(|a, b| b.1.total_cmp(&a.1));
        let busiest = times.first()?.1;
        let shown = times.iter().filter(|(_, us)| *us >= busiest / 50.0);
        let list: Vec<String> = shown.map(|(name, us)| format!("{name} {}", format_number(*us))).collect();
        let share = 100.0 * busiest / median(rounds().map(|m| m.cpu_us));
        Some(format!("| {} | {} | {share:.0}% |\n", workload.title, list.join(", ")))
    };
    let rows: String = workloads::ALL.iter().filter_map(row).collect();
    format!("\n## Threads\n\n| workload | CPU µs/op | share of the busiest |\n|---|---|---:|\n{rows}")
}

/// Returns the section with the times of the everyday commands, if any were measured.
fn render_commands(lines: &[Summary<'_>]) -> String {
    let row = |l: &Summary<'_>| {
        let title = if l.system == PSTORAGE { l.workload.title } else { "" };
        let [alone, synced] = l.seconds?.map(format_number);
        Some(format!("| {title} | {} | {alone} | {synced} |\n", l.system))
    };
    let rows: String = lines.iter().filter_map(row).collect();
    if rows.is_empty() {
        return rows;
    }
    format!("\n## Everyday commands\n\n| command | system | seconds | with syncfs |\n|---|---|---:|---:|\n{rows}")
}

/// Formats the rate in operations per second, or in MB/s for operations larger than 4 KiB.
pub fn rate(l: &Summary<'_>) -> String {
    match &l.workload.load {
        Load::Blocks(b) if b.bytes > 4096 => format!("{:.0} MB/s", l.per_s * b.bytes as f64 / 1e6),
        _ => format!("{:.0}/s", l.per_s),
    }
}

/// Formats the ratio, highlighting it if pstorage is slower than a competitor.
fn ratio(l: &Summary<'_>) -> String {
    match l.ratio {
        Some(r) if r < 1.0 && l.workload.competitors.contains(&l.system) => format!("**{r:.2}: slower**"),
        Some(r) => format!("{r:.2}"),
        None => String::new(),
    }
}

/// Formats a number with about three significant digits.
fn format_number(n: f64) -> String {
    match n {
        _ if n.is_nan() => "n/a".into(),
        _ if n < 1.0 => format!("{n:.3}"),
        _ if n < 10.0 => format!("{n:.2}"),
        _ if n < 100.0 => format!("{n:.1}"),
        _ => format!("{n:.0}"),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::compare::machine::Machine;
    use crate::compare::measurement::LoadResult;
    use crate::compare::systems::LOCAL;

    pub fn measurement(system: &'static str, round: u64, per_s: f64, others: f64) -> Measurement {
        let done = LoadResult { count: 10, per_s, p50_us: 50.0, p99_us: 2500.0, max_us: per_s, synced_s: None };
        Measurement {
            workload: "read-qd1",
            system,
            mode: "as is".into(),
            round,
            done,
            cpu_us: 7.0,
            threads: Default::default(),
            others,
            stolen: 0.0,
            idle_systems: 0.0,
        }
    }

    #[test]
    fn ratios_are_those_of_the_same_round() {
        let rounds = [(0, 100.0, 50.0), (1, 10.0, 20.0), (2, 60.0, 50.0)];
        let measurements: Vec<Measurement> = rounds
            .iter()
            .flat_map(|(r, own, other)| [measurement("gluster", *r, *other, 0.0), measurement(PSTORAGE, *r, *own, 0.0)])
            .collect();
        let lines = summarize(&measurements);
        let found: Vec<_> = lines.iter().map(|l| (l.system, l.per_s, l.ratio)).collect();
        assert_eq!(found, [(PSTORAGE, 60.0, None), ("gluster", 50.0, Some(1.2))]);
        assert_eq!(lines[0].latency_us[2], 100.0);
    }

    #[test]
    fn report_highlights_slower_results_and_interference() {
        let all = |others| {
            let measurements = [(PSTORAGE, 10.0), ("gluster", 20.0), (LOCAL, 90.0)]
                .map(|(s, n)| measurement(s, 0, n, others))
                .to_vec();
            let machine = Machine(vec![("kernel", "1.2".into())]);
            let outcome = Results { machine, systems: vec!["GlusterFS 10".into()], skipped: vec![], measurements };
            render(&outcome, &summarize(&outcome.measurements), "x.svg")
        };
        let quiet = all(0.1);
        assert!(
            quiet.contains(
                "| 4K random read, QD1 | pstorage | as is | 10/s | 0.050 | 2.50 | 0.010 | 7 | 0.10 | 0.00 | 0.00 |  |"
            ),
            "{quiet}"
        );
        assert!(quiet.contains("**0.50: slower**") && quiet.contains("| 0.11 |"), "{quiet}");
        assert!(!quiet.contains("Not for publication") && all(0.4).contains("Not for publication"));
    }
}
