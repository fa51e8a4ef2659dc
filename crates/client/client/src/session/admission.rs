//! Tells the leader which host the client runs on, and handles the refusal of a session when that host is fenced.

use host::node::Effects;
use types::NodeId;
use wire::coordination::{CoordinationMsg, Origin, SessionDenial};

/// The client's host, and whether it is fenced.
#[derive(Debug, Default)]
pub struct Admission {
    /// Without it, the leader takes the first word of [`crate::ClientConfig::about`] as the host name.
    pub origin: Option<Origin>,
    denial: Option<SessionDenial>,
    has_had_session: bool,
}

impl Admission {
    /// Why the leader has refused the client's first session. The client keeps trying.
    pub fn denial(&self) -> Option<&SessionDenial> {
        self.denial.as_ref()
    }

    pub(crate) fn before_attach(&self, leader: NodeId, fx: &mut Effects) {
        fx.send.extend(self.origin.clone().map(|origin| (leader, CoordinationMsg::Origin(origin).into())));
    }

    pub(crate) fn on_attached(&mut self) {
        (self.denial, self.has_had_session) = (None, true);
    }

    /// A client that has had a session may have queued writes, which must never be sent. It stops for good.
    pub(crate) fn on_denied(&mut self, denial: SessionDenial, fx: &mut Effects) {
        let (SessionDenial::Evicted(node) | SessionDenial::Fenced(node) | SessionDenial::Failed(node)) = &denial;
        if self.has_had_session || matches!(denial, SessionDenial::Evicted(_)) {
            fx.fatal = Some(SessionDenial::Evicted(node.clone()).to_string());
        }
        self.denial = Some(denial);
    }
}
