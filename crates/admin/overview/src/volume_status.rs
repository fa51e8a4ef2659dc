//! The health and the load of single volumes in `volume list`, `volume info`, `top` and the metrics.

use manage::volumes::{Health, ListedVolume, Load, Ranking, Status, Statuses, VolumeSummary};
use std::cmp::Reverse;
use terminal::prometheus::{Metrics, label};
use terminal::table::{Cell, Table};
use terminal::units;

/// The titles of [`cells`].
pub const COLUMNS: [&str; 6] = ["HEALTH", "IOPS", "THROUGHPUT", "LATENCY", "P99", "WAITS"];
/// The load comes first, because a narrow terminal cuts the rows off.
pub(crate) const TOP_COLUMNS: &[&str] = &[
    "VOLUME",
    "HEALTH",
    "IOPS",
    "THROUGHPUT",
    "LATENCY",
    "P99",
    "WAITS",
    "SIZE",
    "REPLICAS",
    "TIER",
    "OWNER",
    "OPEN BY",
];
/// The most volumes whose health, and the most whose load, get series of their own.
const NAMED_MAX: usize = 900;

fn duration(seconds: f64) -> String {
    match seconds {
        ..0.01 => format!("{:.2} ms", seconds * 1000.0),
        ..1.0 => format!("{:.0} ms", seconds * 1000.0),
        _ => format!("{seconds:.1} s"),
    }
}

fn bandwidth(bytes: f64) -> String {
    format!("{}/s", units::bytes(bytes as u64))
}

/// An unknown figure is `?`.
pub fn cells(Status { health, load, .. }: &Status) -> [Cell; 6] {
    let text = |show: fn(Load) -> Option<String>| load.map_or(Some("?".into()), show).unwrap_or("-".into());
    [
        Cell::text(health.name()),
        Cell::number(text(|load| Some(load.iops().ceil().to_string())), Ranking::Iops.of(*load)),
        Cell::number(text(|load| Some(bandwidth(load.throughput()))), Ranking::Throughput.of(*load)),
        Cell::number(text(|load| load.latency.map(duration)), Ranking::Latency.of(*load)),
        Cell::number(
            text(|load| load.p99_latency.map(duration)),
            load.and_then(|load| load.p99_latency).unwrap_or(0.0),
        ),
        Cell::text(text(|load| {
            load.is_limited.then_some("limit").or(load.stalled.map(|_| "stalled")).map(String::from)
        })),
    ]
}

pub(crate) fn top_table(volumes: &[VolumeSummary], statuses: &Statuses) -> Table {
    let mut table = Table { columns: TOP_COLUMNS, ..crate::volumes::table(volumes) };
    for (row, volume) in table.rows.iter_mut().zip(volumes) {
        row.splice(1..1, cells(&statuses.of(volume)));
    }
    table
}

/// Returns the labels and the values that `volume info` prints.
pub fn lines(Status { health, reason, load }: &Status) -> Vec<(&'static str, String)> {
    let mut lines = vec![("health", health.name().to_owned())];
    lines.extend(reason.as_ref().map(|reason| ("reason", terminal::escape::text(reason).into_owned())));
    match load.map(|load| (load, load.latency.zip(load.p99_latency))) {
        None => lines.push(("load", "unknown, because not all of its gateways have reported it".into())),
        Some((_, None)) => lines.push(("load", "idle".into())),
        Some((load, Some((mean, p99)))) => {
            let limited = if load.is_limited { "; requests wait for the volume's limits" } else { "" };
            lines.push(("reads", format!("{}/s, {}", load.reads.ceil(), bandwidth(load.read_bytes))));
            lines.push(("writes", format!("{}/s, {}", load.writes.ceil(), bandwidth(load.written_bytes))));
            lines.push(("latency", format!("mean {}, p99 {}{limited}", duration(mean), duration(p99))));
            lines.extend(
                load.stalled.map(|age| ("stalled", format!("a request has been waiting for {}", duration(age)))),
            );
        }
    }
    lines
}

/// Keeps `count` of the items: in equal parts the slowest, those with the most requests, and those with the most bytes.
pub fn most_notable<T>(mut all: Vec<T>, count: usize, load: impl Fn(&T) -> Option<Load>) -> Vec<T> {
    if all.len() > count {
        for (part, ranking) in [Ranking::Latency, Ranking::Iops, Ranking::Throughput].into_iter().enumerate() {
            ranking.sort(&mut all[count * part / 3..], &load);
        }
        all.truncate(count);
    }
    all
}

/// Renders the metrics of single volumes. A healthy volume that is not open has no series, and neither has an invisible one.
pub fn metrics(cluster: &str, volumes: &[ListedVolume], is_visible: impl Fn(&str) -> bool) -> String {
    let mut m = Metrics::new(cluster, "");
    let count = |health| volumes.iter().filter(|volume| volume.status.health == health).count() as f64;
    m.gauge(
        "volumes_by_health",
        "Volumes with this health.",
        Health::ALL.map(|h| (label("health", h.name()), count(h))),
    );

    let visible = || volumes.iter().filter(|volume| is_visible(&volume.name));
    let mut unhealthy = Vec::from_iter(visible().filter(|volume| volume.status.health != Health::Healthy));
    unhealthy.sort_by_key(|volume| Reverse(volume.status.health));
    let series = |v: &&ListedVolume| (label("volume", &v.name) + &label("health", v.status.health.name()), 1.0);
    m.gauge("volume_unhealthy", "1 for each volume that is not healthy.", unhealthy.iter().take(NAMED_MAX).map(series));

    let open = visible().filter(|volume| !volume.summary.users.is_empty());
    let open = Vec::from_iter(open.filter_map(|volume| Some((label("volume", &volume.name), volume.status.load?))));
    let omitted = [("health", unhealthy.len()), ("load", open.len())]
        .map(|(kind, count)| (label("kind", kind), count.saturating_sub(NAMED_MAX) as f64));
    m.gauge("volumes_omitted", "Volumes that have no series of this kind, because there are too many.", omitted);
    let open = most_notable(open, NAMED_MAX, |(_, load)| Some(*load));
    let each = |more: &str, value: fn(&Load) -> Option<f64>| {
        Vec::from_iter(open.iter().filter_map(|(volume, load)| Some((format!("{volume}{more}"), value(load)?))))
    };
    let (read, write) = (label("op", "read"), label("op", "write"));
    let requests = [each(&read, |load| Some(load.reads)), each(&write, |load| Some(load.writes))];
    m.gauge("volume_requests_per_second", "Requests of the volume's guests.", requests.concat());
    let bytes = [each(&read, |load| Some(load.read_bytes)), each(&write, |load| Some(load.written_bytes))];
    m.gauge("volume_bytes_per_second", "Bytes that the volume's guests transfer.", bytes.concat());
    m.gauge("volume_latency_seconds", "Mean latency of the volume's requests.", each("", |load| load.latency));
    m.gauge(
        "volume_p99_latency_seconds",
        "99th percentile of the volume's latency.",
        each("", |load| load.p99_latency),
    );
    let help = "Age of the volume's oldest unanswered request, or 0 below one second.";
    m.gauge("volume_stalled_seconds", help, each("", |load| load.stalled.or(Some(0.0))));
    m.gauge(
        "volume_limited",
        "1 if requests wait for the volume's rate limits.",
        each("", |load| Some(load.is_limited.into())),
    );
    m.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_volume_is_kept_among_busier_ones() {
        let mut loads =
            Vec::from_iter((0..100).map(|n| Load { reads: n.into(), latency: Some(0.001), ..Load::default() }));
        (loads[3].stalled, loads[7].written_bytes) = (Some(9.0), 1e9);
        assert_eq!(most_notable(Vec::from_iter(0..100), 3, |n: &usize| Some(loads[*n])), [3, 99, 7]);
    }

    #[test]
    fn an_unknown_load_does_not_look_idle() {
        let shown = |load| cells(&Status { health: Health::Healthy, reason: None, load }).map(|cell| cell.shown);
        assert_eq!(shown(None), ["healthy", "?", "?", "?", "?", "?"]);
        assert_eq!(shown(Some(Load::default())), ["healthy", "0", "0 B/s", "-", "-", "-"]);
    }
}
