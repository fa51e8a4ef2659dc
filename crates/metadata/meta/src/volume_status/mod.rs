//! The health and the load of single volumes. See `docs/internals/decisions/0134-volume-health-and-load.md`.
//!
//! [`Loads`] keeps what the gateways report. [`Scanner`] finds the files with faulty chunks, and [`sources`] the files on which
//! a volume depends. Nothing here is replicated, and no work is done unless a message arrives.

mod events;
mod faults;
mod listing;
mod loads;
mod placement;
mod scan;
mod sources;

use crate::context::Context;
use crate::encoding::Encoding;
use crate::permissions::ScopedClient;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::volumes::is_gateway_of;
use loads::Loads;
use scan::Scanner;
use types::{Incarnation, InodeId};
use wire::access::Rights;
use wire::volume::VolumeMsg;
use wire::volume::status::{REPORTED_VOLUMES_MAX, StatusReply, StatusRequest};

#[derive(Default)]
pub(crate) struct VolumeStatuses {
    loads: Loads,
    scanner: Scanner,
}

/// What the answer to one client is derived from.
pub(crate) struct Facts<'a> {
    pub cx: &'a Context,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub encoding: &'a Encoding,
    /// Set if the client has a scoped key.
    pub scoped: Option<&'a ScopedClient<'a>>,
}

impl Facts<'_> {
    fn is_visible(&self, ino: InodeId) -> bool {
        self.scoped.is_none_or(|scoped| scoped.includes(ino))
    }
}

impl VolumeStatuses {
    /// Returns the reply, if the request has one.
    pub fn handle(&mut self, facts: &Facts, client: Incarnation, request: StatusRequest) -> Option<VolumeMsg> {
        let cx = facts.cx;
        let reply = match request {
            StatusRequest::ReportLoad(loads) => {
                let session = facts.sessions.session_of(client)?;
                for (ino, load) in loads.into_iter().take(REPORTED_VOLUMES_MAX) {
                    if is_gateway_of(&cx.state, ino, session) && facts.is_visible(ino) {
                        self.loads.record(cx.now, ino, session, load);
                    }
                }
                return None;
            }
            StatusRequest::Events { .. } | StatusRequest::Audit { .. }
                if facts.scoped.is_some_and(|scoped| !scoped.has(Rights::MONITOR)) =>
            {
                return None;
            }
            StatusRequest::Events { volume, after } => StatusReply::Events(events::list(&cx.state, &volume, after)),
            StatusRequest::Audit { volume, before } => events::audit_page(&cx.state, volume.as_deref(), before),
            _ if !cx.is_leader() => return Some(VolumeMsg::NotLeader),
            StatusRequest::List { after, last, may_repeat } => match self.scanner.advance(facts) {
                None if may_repeat => StatusReply::Pending,
                findings => listing::page(facts, findings, &self.loads, after, last),
            },
            StatusRequest::ListLoads { after } => self.loads.page(facts, after),
            StatusRequest::Placement { ino, from } if facts.is_visible(ino) => placement::page(&cx.state, ino, from),
            StatusRequest::Placement { .. } => StatusReply::Placement { chunks: 0, servers: Vec::new(), next: None },
        };
        Some(VolumeMsg::StatusReply(reply))
    }
}
