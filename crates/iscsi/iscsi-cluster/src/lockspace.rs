//! Reads and describes the records in the lockspaces of LUNs. None of this needs an agent.

use anyhow::Result;
use csnap_engine::ENGINES;
use iscsi::config::{Lun, Target};
use multipath::{LOCKSPACE_PREFIX, RECORD_RESOURCE};
use scsi::{Nexus, Record, RecordError};
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use session::leader::{self, Leader};
use session::link::Link;
use session::observer::Observer;
use std::time::{Duration, Instant};
use terminal::escape;
use volume_admin::snapshots::devices;
use wire::coordination::query::{Answer, Query, ResourceInfo};

/// Gateways that have failed never leave.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns `None` if the LUN has neither an id of its own nor a volume.
pub fn t10_dev_id(link: &mut Link, lun: &Lun) -> Result<Option<String>> {
    let device = devices::find_device(ENGINES, link, &lun.volume)?.map(|(id, _)| id);
    Ok(t10_dev_id_on(device, lun))
}

/// Like [`t10_dev_id`], for a caller that has looked up the device.
pub fn t10_dev_id_on(device: Option<[u8; 16]>, lun: &Lun) -> Option<String> {
    device.map(|device| lun.t10_dev_id_for(device)).or(lun.t10_dev_id.clone())
}

/// Decodes a resource's value block if it is the record of a LUN.
pub fn decode(space: &str, resource: &ResourceInfo) -> Option<Result<Record, RecordError>> {
    let is_record = space.starts_with(LOCKSPACE_PREFIX) && resource.name == RECORD_RESOURCE;
    (is_record && resource.value.sequence > 0).then(|| Record::decode(&resource.value.bytes))
}

/// Returns `None` if the LUN has no record, which includes a cluster that has no lock manager.
pub fn read(leader: &mut Leader, t10_dev_id: &str) -> Result<Option<Result<Record, RecordError>>> {
    let space = format!("{LOCKSPACE_PREFIX}{t10_dev_id}");
    // The listing starts after this name.
    let query = Query::Resources { space: space.clone(), after: RECORD_RESOURCE[..RECORD_RESOURCE.len() - 1].into() };
    let ask = |c: &mut session::monitor::Connection| match c.serves_nodes() {
        true => c.query_nodes(query.clone()),
        false => Ok(Some(Answer::Done)),
    };
    let Answer::Resources(resources) = leader.call(|_| true, ask)? else { return Ok(None) };
    Ok(resources.iter().find_map(|resource| decode(&space, resource)))
}

/// Whether a LUN has registrations, or a record that may have some.
pub fn has_registrations(leader: &mut Leader, link: &mut Link, lun: &Lun) -> Result<bool> {
    let Some(id) = t10_dev_id(link, lun)? else { return Ok(false) };
    Ok(read(leader, &id)?.is_some_and(|record| !record.is_ok_and(|record| record.persistent.registrations.is_empty())))
}

/// Whether a gateway of the target has to join lockspaces.
pub fn is_needed(at: &ClusterSpec, link: &mut Link, target: &Target) -> Result<bool> {
    let mut leader = Leader::open(at)?;
    for lun in target.luns() {
        if lun.cluster_mode || has_registrations(&mut leader, link, lun)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Waits for the gateways to leave the lockspace of a deleted LUN. They could otherwise miss that it was deleted and added again.
pub fn wait_until_left(at: &ClusterSpec, link: &mut Link, lun: &Lun) -> Result<()> {
    let (mut leader, Some(id), started) = (Leader::open(at)?, t10_dev_id(link, lun)?, Instant::now()) else {
        return Ok(());
    };
    let has_gateways = |record: Result<Record, _>| record.is_ok_and(|record| !record.gateways.is_empty());
    while read(&mut leader, &id)?.is_some_and(has_gateways) && started.elapsed() < LEAVE_TIMEOUT {
        link.sleep(POLL_INTERVAL)?;
    }
    Ok(())
}

/// Drops the record that stopped gateways have left of a deleted LUN. Running ones drop theirs.
pub fn purge(link: &mut Link, lun: &Lun, observer: &dyn Observer) -> Result<()> {
    let (mut leader, Some(id)) = (Leader::open(&link.at)?, t10_dev_id(link, lun)?) else { return Ok(()) };
    let space = format!("{LOCKSPACE_PREFIX}{id}");
    match (read(&mut leader, &id)?, leader::require_server_key(link.at.name()?)) {
        (None, _) => {}
        (Some(_), Ok(())) => {
            leader.complete(&Query::Purge { space, resources: vec![RECORD_RESOURCE.into()] }, None, observer)?
        }
        (Some(_), Err(_)) => {
            observer.note(&format!("to drop the LUN's reservations, run `pstorage lock purge {space}` on a server"))
        }
    }
    Ok(())
}

pub fn to_json(record: &Result<Record, RecordError>) -> Value {
    let record = match record {
        Ok(record) => record,
        Err(e) => return json!({ "error": e.to_string() }),
    };
    let state = &record.persistent;
    let registrations = state.registrations.iter().map(|registration| {
        let Nexus { initiator, port } = &registration.nexus;
        let key = format!("{:#x}", registration.key);
        json!({ "key": key, "initiator": initiator, "port": port, "holder": state.is_holder(registration) })
    });
    let gateways = record.gateways.iter().map(|gateway| json!({ "port": gateway.port, "node": gateway.node }));
    json!({
        "revision": record.revision, "gateways": gateways.collect::<Value>(), "optimized_port": record.optimized,
        "generation": state.generation, "aptpl": state.survives_power_loss,
        "reservation_type": state.reservation.as_ref().map(|held| held.kind as u8),
        "registrations": registrations.collect::<Value>(), "reserved_by": record.reserved_by,
    })
}

/// Returns one line for the paths, and one for each reservation and registration.
pub fn describe(record: &Result<Record, RecordError>) -> Vec<String> {
    let record = match record {
        Ok(record) => record,
        Err(e) => return vec![format!("the record cannot be read: {e}")],
    };
    let nexus = |nexus: &Nexus| format!("{} on port {}", escape::text(&nexus.initiator), nexus.port);
    let path = |gateway: &scsi::Gateway| {
        let role = if record.optimized == Some(gateway.port) { ", optimised" } else { "" };
        format!("port {} ({}{role})", gateway.port, escape::text(&gateway.node))
    };
    let (paths, state) = (record.gateways.iter().map(path).collect::<Vec<_>>().join(", "), &record.persistent);
    let mut lines = vec![format!("paths: {}", if paths.is_empty() { "none" } else { &paths })];
    lines.extend(record.reserved_by.iter().map(|holder| format!("reserved with RESERVE by {}", nexus(holder))));
    if !state.registrations.is_empty() {
        let kind = state.reservation.as_ref().map(|held| format!("type {} ({})", held.kind as u8, held.kind.name()));
        let (kind, aptpl) = (kind.unwrap_or("none".into()), if state.survives_power_loss { "on" } else { "off" });
        lines.push(format!("persistent reservation: {kind}, generation {}, APTPL {aptpl}", state.generation));
    }
    lines.extend(state.registrations.iter().map(|registration| {
        let role = if state.is_holder(registration) { ", holder" } else { "" };
        format!("key {:#x}: {}{role}", registration.key, nexus(&registration.nexus))
    }));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use scsi::{Registration, Reservation, ReservationType};

    /// The record of the interface has no initiator that reserves a LUN.
    #[test]
    fn reservations_have_the_released_keys() {
        let nexus = Nexus { initiator: "iqn.a".into(), port: 2 };
        let mut record = Record::new([0; 16]);
        record.persistent.registrations.push(Registration { nexus: nexus.clone(), key: 0xabc });
        record.persistent.reservation =
            Some(Reservation { kind: ReservationType::ExclusiveAccess, holder: Some(nexus.clone()) });
        record.reserved_by = Some(nexus);
        let printed = to_json(&Ok(record));
        let registration = json!({ "key": "0xabc", "initiator": "iqn.a", "port": 2, "holder": true });
        assert_eq!(printed["registrations"], json!([registration]));
        assert_eq!(printed["reservation_type"], 3);
        assert_eq!(printed["reserved_by"], json!({ "initiator": "iqn.a", "port": 2 }));
    }

    #[test]
    fn an_unreadable_record_has_the_released_key() {
        assert!(to_json(&Err(RecordError::Corrupt))["error"].is_string());
    }
}
