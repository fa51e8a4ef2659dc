//! The disks of the chunk servers, and their SMART health.

use crate::advice::Advice;
use crate::servers::{format_ids, has_disk_failed};
use crate::view::state_of;
use crate::{Verdict, Warning};
use manage::disks::{Device, Disk, Health, UnusedDevice};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::collections::BTreeMap;
use terminal::prometheus::{Metrics, label};
use terminal::table::{Cell, Table};
use terminal::units;
use warning_codes::WarningCode;
use wire::status::{CsReport, CsState};

const UNKNOWN: &str = "-";

pub fn of(snapshot: &Snapshot) -> Vec<Disk> {
    Disk::join(&snapshot.report.cs, &snapshot.disks)
}

fn state(server: &CsReport) -> &'static str {
    if has_disk_failed(server) && server.state != CsState::Releasing { "failed" } else { state_of(server) }
}

/// A server without free space stays `active` until it refuses a write.
fn state_text(server: &CsReport) -> &'static str {
    // A server that has not reported yet has no capacity.
    let is_full = server.alive && server.capacity > 0 && server.free == 0;
    if is_full && server.state == CsState::Active && !has_disk_failed(server) { "active (full)" } else { state(server) }
}

/// The mean in microseconds, if the server runs and has had requests.
fn latency(server: &CsReport) -> Option<u64> {
    let load = &server.load;
    (server.alive && load.reads + load.writes + load.flushes > 0).then(|| load.average())
}

/// The output of `disk list --json`.
pub fn to_json(disks: &[Disk]) -> Value {
    let one = |disk: &Disk| {
        let (server, (health, reason)) = (&disk.server, disk.health());
        let current = |value: u64| server.alive.then_some(value);
        json!({
            "id": server.id, "host": disk.host(), "state": state(server), "tier": server.site.tier,
            "repository": disk.record.as_ref().map(|record| &record.repository), "devices": disk.devices(),
            "used_bytes": current(server.allocated), "free_bytes": current(server.free), "replicas": server.copies,
            "latency_us": latency(server), "encrypted": disk.is_encrypted(), "health": health, "reason": reason,
            "checked_seconds_ago": disk.record.as_ref().map(|record| record.age().as_secs()),
        })
    };
    disks.iter().map(one).collect()
}

/// The output of `disk devices --json`.
pub fn devices_json(devices: &[UnusedDevice]) -> Value {
    let one = |device: &UnusedDevice| {
        let mut value = json!(device);
        value["usable"] = json!(device.reason.is_none());
        value
    };
    json!({ "devices": devices.iter().map(one).collect::<Value>() })
}

/// The output of `disk devices`.
pub fn devices_table(devices: &[UnusedDevice]) -> Table {
    let row = |device: &UnusedDevice| {
        vec![
            Cell::text(&device.path),
            Cell::number(units::bytes(device.size), device.size as f64),
            Cell::text(if device.rotational { "HDD" } else { "SSD" }),
            Cell::text(device.model.as_deref().unwrap_or(UNKNOWN)),
            Cell::text(device.serial.as_deref().unwrap_or(UNKNOWN)),
            Cell::text(device.reason.as_ref().map_or("yes".into(), |reason| format!("no: {reason}"))),
        ]
    };
    Table { columns: &["DEVICE", "SIZE", "TYPE", "MODEL", "SERIAL", "USABLE"], rows: devices.iter().map(row).collect() }
}

/// The output of `disk list`: a table, and the reasons for each health other than `ok`.
pub fn lines(disks: &[Disk]) -> Vec<String> {
    let row = |disk: &Disk| {
        let server = &disk.server;
        let each = |field: fn(&Device) -> Option<&str>| match disk.devices() {
            [] => UNKNOWN.into(),
            devices => Vec::from_iter(devices.iter().map(|device| field(device).unwrap_or(UNKNOWN))).join(","),
        };
        let size = server.allocated + server.free;
        let used = format!("{} of {}", units::bytes(server.allocated), units::bytes(size));
        [
            server.id.to_string(),
            disk.host().into(),
            each(|device| Some(&device.path)),
            each(|device| device.model.as_deref()),
            each(|device| device.serial.as_deref()),
            state_text(server).into(),
            if server.alive { used } else { UNKNOWN.into() },
            latency(server).map_or(UNKNOWN.into(), |micros| format!("{:.1} ms", micros as f64 / 1e3)),
            disk.health().0.name().into(),
        ]
        .map(Cell::text)
        .into()
    };
    let columns = &["ID", "HOST", "DEVICE", "MODEL", "SERIAL", "STATE", "USED", "LATENCY", "SMART"];
    let mut table = Table { columns, rows: disks.iter().map(row).collect() };
    let encrypted = disks.iter().filter(|disk| disk.is_encrypted()).count();
    if encrypted > 0 {
        table.columns = &["ID", "HOST", "DEVICE", "MODEL", "SERIAL", "STATE", "USED", "LATENCY", "SMART", "ENCRYPTED"];
        for (row, disk) in table.rows.iter_mut().zip(disks) {
            row.push(Cell::text(if disk.is_encrypted() { "yes" } else { "no" }));
        }
    }
    let mut lines = table.lines("  ");
    if (1..disks.len()).contains(&encrypted) {
        lines.push("Warning: only some disks are encrypted, and the others can get replicas of any data.".into());
    }
    let down = Vec::from_iter(disks.iter().filter(|disk| !disk.server.alive).map(|disk| disk.server.id));
    if !down.is_empty() {
        lines.push(format!("Not responding: {}; see `pstorage status`.", format_ids(&down)));
    }
    let mut by_reason = BTreeMap::<_, Vec<String>>::new();
    for disk in disks {
        if let (health, Some(reason)) = disk.health() {
            by_reason.entry((health, reason)).or_default().push(disk.server.id.to_string());
        }
    }
    lines.extend((!by_reason.is_empty()).then(String::new));
    let explain = |((health, reason), ids): ((Health, &str), Vec<String>)| {
        format!("{}: {}: {reason}", ids.join(", "), health.name())
    };
    lines.extend(by_reason.into_iter().rev().map(explain));
    lines
}

/// Warns of failing disks. The cluster stays healthy, because their replicas are still intact.
pub(crate) fn evaluate(advice: Advice, disks: &[Disk], verdict: &mut Verdict) {
    for disk in disks.iter().filter(|disk| disk.server.state != CsState::Releasing) {
        for device in disk.devices().iter().filter(|device| device.health == Health::Failing) {
            let (id, host, reason) = (disk.server.id, disk.host(), device.reason.as_deref().unwrap_or_default());
            let finding = format!("{device} of chunk server {id} on {host} is failing: {reason}");
            let remedy = advice.replace_disk(&disk.server).after("Before it fails,");
            let failed = has_disk_failed(&disk.server).then_some(id);
            verdict.warn(
                Warning::new(WarningCode::DiskFailing, finding)
                    .with_subject(format!("{id} {}", device.path))
                    .with_remedy(remedy)
                    .about_servers(failed),
            );
        }
    }
}

pub(crate) fn add_metrics(m: &mut Metrics, disks: &[Disk]) {
    let server = |disk: &Disk| label("cs", &disk.server.id.to_string()) + &label("host", disk.host());
    let health = disks.iter().flat_map(|disk| {
        [Health::Ok, Health::Unknown, Health::Warning, Health::Failing]
            .map(|health| (server(disk) + &label("health", health.name()), f64::from(disk.health().0 == health)))
    });
    m.gauge("disk_health", "1 for the SMART health that the chunk server's disk has, and 0 for the others.", health);
    let describe = |disk: &Disk, device: &Device| {
        let [model, serial] = [&device.model, &device.serial].map(|text| text.as_deref().unwrap_or_default());
        (server(disk) + &label("device", &device.path) + &label("model", model) + &label("serial", serial), 1.0)
    };
    let devices = disks.iter().flat_map(|disk| disk.devices().iter().map(move |device| describe(disk, device)));
    m.gauge("disk_info", "Always 1. The labels describe a device that the chunk server uses.", devices);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_marked_only_in_the_text() {
        for (capacity, free, is_full) in [(100, 0, true), (100, 1, false), (0, 0, false)] {
            let server = CsReport { alive: true, state: CsState::Active, capacity, free, ..CsReport::default() };
            let disks = [Disk { server, record: None }];
            assert_eq!(lines(&disks)[1].contains("active (full)"), is_full, "{:?}", lines(&disks));
            assert_eq!(to_json(&disks)[0]["state"], "active");
        }
    }
}
