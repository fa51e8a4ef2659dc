//! Finds and examines the physical disks below this host's chunk servers.

use super::block_device::{BlockDevice, is_encrypted};
use super::mount_table::MountTable;
use super::smart;
use crate::service::{Fault, Server};
use anyhow::Result;
use daemon::registry::Entry;
use session::disks::{Device, Health, Record, unix_seconds};
use std::collections::BTreeMap;
use types::{CsId, MdsId};

/// Examines all disks at once, so that several that hang take no longer than one.
pub fn examine(servers: Vec<Entry>) -> Result<BTreeMap<CsId, Record>> {
    let mounts = MountTable::read()?;
    let disks_of = |server: &Server| -> BTreeMap<String, Device> {
        // A missing repository would appear to be on the disk of its mount point.
        let is_mounted = !matches!(server.fault, Some(Fault::Missing(_)));
        let directories = [&server.entry.repository].into_iter().chain(&server.entry.journals).filter(|_| is_mounted);
        let devices = directories.filter_map(|dir| BlockDevice::of_mount(mounts.holding(dir)?));
        devices.flat_map(|device| device.disks()).map(|disk| disk.identity()).map(|d| (d.path.clone(), d)).collect()
    };
    let servers = Vec::from_iter(Server::examine(servers).into_iter().map(|server| (disks_of(&server), server.entry)));
    let distinct = BTreeMap::from_iter(servers.iter().flat_map(|(disks, _)| disks));
    let examined: BTreeMap<&String, Device> = std::thread::scope(|scope| {
        let start = |(path, known): (_, &Device)| {
            let known = known.clone();
            (path, scope.spawn(|| smart::examine(known)))
        };
        let threads = Vec::from_iter(distinct.into_iter().map(start));
        threads.into_iter().filter_map(|(path, thread)| Some((path, thread.join().ok()?))).collect()
    });
    let record = |(disks, entry): &(BTreeMap<String, Device>, Entry)| {
        let devices = disks.keys().filter_map(|path| examined.get(path).cloned()).collect();
        let repository = entry.repository.display().to_string();
        let mut directories = [&entry.repository].into_iter().chain(&entry.journals);
        let encrypted = !disks.is_empty() && directories.all(|dir| is_encrypted(&mounts, dir));
        (CsId(entry.id), Record { host: session::host_name(), repository, devices, encrypted, checked: unix_seconds() })
    };
    Ok(servers.iter().map(record).collect())
}

/// Returns whether each of these metadata servers has an encrypted repository. One that is locked has.
pub fn examine_mds(servers: &[Entry]) -> Result<BTreeMap<MdsId, bool>> {
    let mounts = MountTable::read()?;
    let is_encrypted = |dir| super::unlock::is_locked(dir) || is_encrypted(&mounts, dir);
    Ok(servers.iter().map(|server| (MdsId(server.id), is_encrypted(&server.repository))).collect())
}

/// Keeps what a dead disk no longer reports: an operator needs its serial number to find it, and it has not stopped failing.
pub fn keep_history(record: &mut Record, previous: &Record) {
    if (&record.host, &record.repository) != (&previous.host, &previous.repository) {
        return;
    }
    if record.devices.is_empty() {
        let reason = Some("the disk is missing or not mounted".into());
        let missing = |old: &Device| Device { health: Health::Unknown, reason: reason.clone(), ..old.clone() };
        record.devices = previous.devices.iter().map(missing).collect();
        record.encrypted = previous.encrypted;
    }
    for device in record.devices.iter_mut().filter(|device| device.health == Health::Unknown) {
        let is_same =
            |old: &&Device| old.path == device.path && (device.serial.is_none() || device.serial == old.serial);
        match previous.devices.iter().find(is_same) {
            Some(old) if old.health == Health::Failing => *device = old.clone(),
            Some(old) => {
                (device.model, device.serial) = (old.model.clone().or(device.model.take()), old.serial.clone())
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_stops_responding_keeps_its_serial_number_and_its_failure() {
        let record = |disks: &[(Option<&str>, Health)]| {
            let device = |&(serial, health): &(Option<&str>, _)| Device {
                serial: serial.map(Into::into),
                health,
                ..Device::default()
            };
            Record { devices: disks.iter().map(device).collect(), ..Record::default() }
        };
        for (before, now, expected) in [
            (Health::Ok, &[][..], (Some("1"), Health::Unknown)),
            (Health::Failing, &[], (Some("1"), Health::Failing)),
            (Health::Failing, &[(None, Health::Unknown)], (Some("1"), Health::Failing)),
            (Health::Failing, &[(Some("2"), Health::Unknown)], (Some("2"), Health::Unknown)),
            (Health::Failing, &[(Some("1"), Health::Ok)], (Some("1"), Health::Ok)),
        ] {
            let mut now = record(now);
            keep_history(&mut now, &record(&[(Some("1"), before)]));
            assert_eq!((now.devices[0].serial.as_deref(), now.devices[0].health), expected);
        }
    }
}
