//! Finds the disks that a server depends on, so that the leader can tell which servers would fail together.

use crate::disk_id;
use chunk::ChunkServer;
use host::node::Effects;
use net::Loop;
use std::path::{Path, PathBuf};
use types::{MdsId, Nanos, NodeId};
use wire::Msg;
use wire::health::HealthMsg;
use wire::risks::Hardware;

const REPORT_INTERVAL: Nanos = Nanos::from_secs(1);
/// That of a SATA disk, which has the shortest of the usual queues.
const DEFAULT_QUEUE_DEPTH: u32 = 64;

/// Returns the names of the disks that hold these directories.
pub fn disks(directories: impl IntoIterator<Item = PathBuf>) -> Vec<String> {
    let name = |device: String| whole_disk(&Path::new("/sys/dev/block").join(&device)).unwrap_or(device);
    let mut names: Vec<String> = directories.into_iter().filter_map(|dir| disk_id::device(&dir)).map(name).collect();
    names.sort();
    names.dedup();
    names
}

/// Follows partitions and mappings in sysfs down to a disk, or to a device that spans several and may be redundant.
fn whole_disk(device: &Path) -> Option<String> {
    let device = device.canonicalize().ok()?;
    if device.join("partition").exists() {
        return whole_disk(device.parent()?);
    }
    let parts: Vec<_> = std::fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    match &parts[..] {
        [only] => whole_disk(&only.path()),
        _ => Some(device.file_name()?.to_string_lossy().into_owned()),
    }
}

/// Returns how many requests the kernel queues for the disk that holds this directory.
pub fn queue_depth(directory: &Path) -> u32 {
    let device = disk_id::device(directory).map(|device| Path::new("/sys/dev/block").join(device));
    device.and_then(|device| shortest_queue(&device)).unwrap_or(DEFAULT_QUEUE_DEPTH)
}

/// Follows partitions and mappings in sysfs down to all their disks.
fn shortest_queue(device: &Path) -> Option<u32> {
    let device = device.canonicalize().ok()?;
    if device.join("partition").exists() {
        return shortest_queue(device.parent()?);
    }
    let parts = std::fs::read_dir(device.join("slaves")).into_iter().flatten().flatten();
    let own = || std::fs::read_to_string(device.join("queue/nr_requests")).ok()?.trim().parse().ok();
    parts.filter_map(|part| shortest_queue(&part.path())).min().or_else(own).filter(|depth| *depth > 0)
}

/// Sends a chunk server's hardware to a new leader at once, and repeats it in case the leader has restarted.
pub struct Reporter {
    hardware: Hardware,
    last: Option<(MdsId, Nanos)>,
}

impl Reporter {
    pub fn new(hardware: Hardware) -> Reporter {
        Reporter { hardware, last: None }
    }

    pub fn tick(&mut self, event_loop: &mut Loop<ChunkServer>) {
        let (Some(leader), now) = (event_loop.node().leader(), event_loop.now()) else { return };
        if self.last.is_none_or(|(told, at)| told != leader || now.since(at) >= REPORT_INTERVAL) {
            self.last = Some((leader, now));
            let message = Msg::Health(HealthMsg::Hardware(Box::new(self.hardware.clone())));
            event_loop.apply(Effects { send: vec![(NodeId::Mds(leader), message)], ..Effects::default() });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    #[test]
    fn partitions_and_logical_volumes_belong_to_their_disk() {
        let sys = std::env::temp_dir().join(format!("pstorage-sysfs-{}", std::process::id()));
        let at = |path: &str| sys.join(path);
        for dir in ["sda/sda1/partition", "sda/queue", "sdb/queue", "dm-0/slaves", "md0/slaves"] {
            std::fs::create_dir_all(at(dir)).unwrap();
        }
        for (link, to) in [("dm-0/slaves/sda1", "sda/sda1"), ("md0/slaves/sda1", "sda/sda1"), ("md0/slaves/sdb", "sdb")]
        {
            symlink(at(to), at(link)).unwrap();
        }
        let disks = ["sda/sda1", "dm-0", "md0", "none"].map(|device| super::whole_disk(&at(device)));
        for (disk, depth) in [("sda", "256\n"), ("sdb", "64\n")] {
            std::fs::write(at(disk).join("queue/nr_requests"), depth).unwrap();
        }
        let queues = ["sda/sda1", "dm-0", "md0", "none"].map(|device| super::shortest_queue(&at(device)));
        std::fs::remove_dir_all(&sys).unwrap();
        assert_eq!(disks.each_ref().map(Option::as_deref), [Some("sda"), Some("sda"), Some("md0"), None]);
        assert_eq!(queues, [Some(256), Some(256), Some(64), None]);
    }
}
