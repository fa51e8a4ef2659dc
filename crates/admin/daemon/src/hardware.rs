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
        for dir in ["sda/sda1/partition", "sdb", "dm-0/slaves", "md0/slaves"] {
            std::fs::create_dir_all(at(dir)).unwrap();
        }
        for (link, to) in [("dm-0/slaves/sda1", "sda/sda1"), ("md0/slaves/sda1", "sda/sda1"), ("md0/slaves/sdb", "sdb")]
        {
            symlink(at(to), at(link)).unwrap();
        }
        let disks = ["sda/sda1", "dm-0", "md0", "none"].map(|device| super::whole_disk(&at(device)));
        std::fs::remove_dir_all(&sys).unwrap();
        assert_eq!(disks.each_ref().map(Option::as_deref), [Some("sda"), Some("sda"), Some("md0"), None]);
    }
}
