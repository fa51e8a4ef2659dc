//! Builds the leader's [`SpaceReport`].

use super::Reporter;
use wire::space::SpaceReport;

impl Reporter<'_> {
    /// Returns `None` on a follower.
    pub fn space(&self) -> Option<SpaceReport> {
        self.cx.is_leader().then(|| self.servers.space_report(self.cx))
    }
}
