//! Builds the leader's [`SpaceReport`].

use super::Reporter;
use wire::space::SpaceReport;

impl Reporter<'_> {
    /// Returns `None` on a follower.
    pub fn space(&self) -> Option<SpaceReport> {
        self.cx.leadership?;
        Some(SpaceReport { waiting: self.recovery.jobs().waiting_for_space(), ..self.servers.space_report(self.cx) })
    }
}
