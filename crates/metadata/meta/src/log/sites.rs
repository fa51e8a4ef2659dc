//! Proposals about the locations of servers and the states of sites.

use super::{OnApply, RaftLog};
use crate::context::Context;
use meta_state::{Command, SiteChange};
use types::NodeId;
use wire::sites::{Location, SITES_LEVEL};

impl RaftLog {
    /// Does nothing below the feature level that has sites.
    pub fn propose_site_change(&mut self, cx: &Context, change: SiteChange) {
        if cx.state.feature_level() >= SITES_LEVEL {
            self.propose(cx, &Command::ChangeSite { change, time: cx.wall_time() }, OnApply::Nothing);
        }
    }

    /// Does nothing if the metadata has this location already.
    pub fn propose_location(&mut self, cx: &Context, server: NodeId, location: Option<Location>) {
        if cx.state.sites().location(server) != location.as_ref() {
            self.propose_site_change(cx, SiteChange::Locate { server, location });
        }
    }
}
