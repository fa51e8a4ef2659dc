//! Attributes storage sessions to their hosts, and refuses those of fenced nodes.

use crate::MetaServer;
use crate::propose::OnApply;
use host::node::Effects;
use meta_state::Command;
use std::collections::BTreeMap;
use types::{Incarnation, Nanos};
use wire::coordination::{COORDINATION_LEVEL, CoordinationMsg, NODE_NAME_MAX, Origin};
use wire::share::Sharing;

/// The interval between checks for sessions whose host is not recorded.
const CHECK_INTERVAL: Nanos = Nanos::from_secs(1);

/// What the connected clients have reported. Every server records it, because it may be the leader when the attach arrives.
#[derive(Debug, Default)]
pub(crate) struct Origins {
    reported: BTreeMap<Incarnation, Origin>,
    next_check: Nanos,
}

impl Origins {
    pub fn insert(&mut self, client: Incarnation, origin: Origin) {
        self.reported.extend((origin.name.len() <= NODE_NAME_MAX).then_some((client, origin)));
    }

    pub fn forget(&mut self, client: Incarnation) {
        self.reported.remove(&client);
    }

    /// The description of every release starts with the host name. A write proxy works for other hosts, and drops the
    /// operations of a session before that is blocked, so no fence includes it.
    fn of(&self, client: Incarnation, description: &str, sharing: Sharing) -> Origin {
        let host_name = description.split(' ').next().filter(|name| name.len() <= NODE_NAME_MAX).unwrap_or_default();
        match self.reported.get(&client) {
            _ if sharing == Sharing::WriteProxy => Origin::default(),
            Some(origin) => origin.clone(),
            None => Origin { name: host_name.into(), boot: None },
        }
    }
}

/// Returns the command that opens a session. If the client's node is fenced, tells the client instead.
pub(crate) fn open_command(
    m: &MetaServer,
    incarnation: Incarnation,
    (description, sharing): (&str, Sharing),
    may_cache: bool,
    fx: &mut Effects,
) -> Option<Command> {
    let time = m.wall_time();
    if m.state.feature_level() < COORDINATION_LEVEL {
        return Some(Command::OpenSession { incarnation, may_cache, time });
    }
    let origin = m.origins.of(incarnation, description, sharing);
    if let Some(denial) = m.state.coordination().denial(incarnation, &origin) {
        super::send(incarnation, CoordinationMsg::SessionDenied(denial), fx);
        return None;
    }
    Some(Command::OpenSessionFrom { incarnation, may_cache, origin, time })
}

/// Records the hosts of the sessions that were opened before the feature level was raised.
pub(super) fn record_missing_origins(m: &mut MetaServer) {
    let Some(l) = m.leader.as_ref().filter(|_| m.now >= m.origins.next_check) else { return };
    m.origins.next_check = m.now + CHECK_INTERVAL;
    let missing = l.attached.iter().filter(|(session, _)| m.state.coordination().origins.get(**session).is_none());
    let record = |(session, a): (_, &crate::leader::Attached)| Command::SetOrigin {
        session,
        origin: m.origins.of(a.incarnation, &a.description, a.sharing),
    };
    for command in missing.map(|(session, a)| record((*session, a))).collect::<Vec<_>>() {
        m.propose(&command, OnApply::Nothing);
    }
}
