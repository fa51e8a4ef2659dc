//! Notices when the replicas of volumes may have to follow their writers.

use crate::context::Context;
use std::collections::BTreeMap;
use types::{InodeId, Nanos};

const CHECK_INTERVAL: Nanos = Nanos::from_secs(5);
/// Volumes that have not moved are examined this often, because their host may have gained free space.
const RESCAN_INTERVAL: Nanos = Nanos::from_secs(600);

#[derive(Default)]
pub(super) struct Homes {
    hosts: BTreeMap<InodeId, String>,
    next_check: Nanos,
    next_rescan: Nanos,
}

impl Homes {
    /// Returns true if the caller must start a placement scan.
    pub fn need_scan(&mut self, cx: &Context) -> bool {
        if cx.now < self.next_check {
            return false;
        }
        self.next_check = cx.now + CHECK_INTERVAL;
        let volumes = cx.state.attachments().after(InodeId::NONE);
        let hosts = volumes.filter_map(|(ino, _)| Some((ino, cx.settled_home_of(ino)?.to_owned()))).collect();
        let before = std::mem::replace(&mut self.hosts, hosts);
        let is_due = self.hosts.iter().any(|(ino, host)| before.get(ino) != Some(host) || cx.now >= self.next_rescan);
        if is_due {
            self.next_rescan = cx.now + RESCAN_INTERVAL;
        }
        is_due
    }
}
