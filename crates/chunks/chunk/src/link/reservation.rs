//! The space that the leader has this server reserve for metadata write-back, and the reports about it.

use crate::replicas::Context;
use types::{MdsId, NodeId};
use wire::directories::DirectoryMsg;

#[derive(Debug, Default)]
pub(crate) struct Reservation {
    /// Bytes that the leader has asked for.
    requested: u64,
    /// Whether the last report said that all of them are held. `None` if a report is due.
    reported_complete: Option<bool>,
}

impl Reservation {
    pub fn on_request(&mut self, cx: &mut Context, bytes: u64) {
        (self.requested, self.reported_complete) = (bytes, None);
        cx.storage.reserve_space(bytes);
    }
    pub fn report(&mut self, cx: &mut Context, to: MdsId) {
        let (incarnation, requested, held) = (cx.cfg.incarnation, self.requested, cx.store().reserved_bytes());
        self.reported_complete = Some(held >= requested);
        cx.send(NodeId::Mds(to), DirectoryMsg::Reserved { incarnation, requested, held }.into());
    }
    pub fn report_if_changed(&mut self, cx: &mut Context, leader: MdsId) {
        if self.reported_complete != Some(cx.store().reserved_bytes() >= self.requested) {
            self.report(cx, leader);
        }
    }
}
