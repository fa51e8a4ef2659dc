//! Describes the space of each chunk server for the [`SpaceReport`].

use super::{ChunkServers, Server, guest_reserve, reserved_bytes};
use crate::context::Context;
use meta_state::{ROOT, StripeTotals};
use types::{BLOCK, CsId};
use wire::server::Site;
use wire::settings::{STRICT_DOMAINS, STRICT_TIER};
use wire::space::{ServerSpace, ServerState, SpaceReport};

impl ChunkServers {
    /// Returns the report, without the work that waits.
    pub fn space_report(&self, cx: &Context) -> SpaceReport {
        let StripeTotals { content_blocks, stored_blocks, .. } = cx.state.stripes().totals();
        SpaceReport {
            layout: cx.state.inode(ROOT).map(|root| root.layout).unwrap_or_default(),
            has_sites: cx.has_sites(),
            has_strict_tiers: cx.setting(&STRICT_TIER) == 1,
            has_strict_domains: cx.setting(&STRICT_DOMAINS) == 1,
            provisioned: cx.state.counts().bytes,
            encoded: content_blocks * u64::from(BLOCK),
            shards: stored_blocks * u64::from(BLOCK),
            servers: self.servers.iter().map(|(cs, server)| self.server_space(cx, *cs, server)).collect(),
            waiting: Vec::new(),
        }
    }

    fn server_space(&self, cx: &Context, cs: CsId, server: &Server) -> ServerSpace {
        let state = if !server.admin_state.is_in_service() || !self.sites().admits(cx, cs) {
            ServerState::Excluded
        } else if !server.is_running(cx.now) {
            ServerState::Unreachable
        } else if !server.last_error.is_empty() {
            ServerState::Failed
        } else {
            ServerState::Available
        };
        let has_reported = server.incarnation.is_some();
        let recorded_capacity = || cx.state.server(cs).map_or(0, |record| record.capacity);
        let capacity = if has_reported { server.space.capacity } else { recorded_capacity() };
        ServerSpace {
            cs,
            host: server.host.clone(),
            site: location(cx, cs, server),
            state,
            capacity,
            allocated: has_reported.then_some(server.space.allocated),
            margin: if has_reported { server.reserved } else { reserved_bytes(cx, capacity) },
            guest_reserve: guest_reserve(cx, capacity),
            replicas: cx.state.replicas_on(cs),
        }
    }
}

/// Returns the location that the server has reported to this leader or an earlier one. Its room is the site that placement uses.
fn location(cx: &Context, cs: CsId, server: &Server) -> Option<Site> {
    let mut site = server.site.clone().or_else(|| cx.state.server_location(cs));
    if let Some(room) = cx.state.sites().site_of(cs) {
        room.clone_into(&mut site.get_or_insert_default().location[0]);
    }
    site
}
