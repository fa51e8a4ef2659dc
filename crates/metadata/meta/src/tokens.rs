//! Creates, revokes and redeems join tokens, and keeps the list of keys. It has no state of its own, because the sender of a
//! request repeats it until the replicated state has the change.

use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use crate::members::Members;
use host::node::Effects;
use meta_state::{AccessChange, AccessProgress, AdminState, Command};
use trust::admission::client_id;
use trust::identity::is_valid_host_name;
use trust::{Identity, Role};
use types::{Incarnation, NodeId};
use wire::access::{ACCESS_LEVEL, AccessMsg, Redemption, Refusal, Reply, Request};

const KEYS_PER_PAGE: usize = 128;

pub(crate) struct Tokens<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub members: &'a Members,
}

impl Tokens<'_> {
    pub fn handle(&mut self, request: Request) -> Reply {
        let state = &self.cx.state;
        match request {
            _ if !self.cx.is_leader() => self.redirect(),
            _ if state.trust_version() == 0 => Reply::Refused(Refusal::NoPassword),
            _ if state.feature_level() < ACCESS_LEVEL => Reply::Refused(Refusal::LevelTooLow),
            Request::CreateToken(new) => self.change(AccessChange::CreateToken(new)),
            Request::RevokeToken(id) => self.change(AccessChange::RevokeToken(id)),
            Request::ListTokens => {
                Reply::Tokens(state.tokens().collect(), self.cx.wall_time().unsigned_abs() / 1_000_000_000)
            }
            Request::ListKeys { after } => {
                Reply::Keys(state.keys().skip_while(|key| key.name <= after).take(KEYS_PER_PAGE).collect())
            }
        }
    }

    /// Returns the role with which to certify the public key once the redemption is committed, and until then the reply.
    pub fn redeem(&mut self, redemption: &Redemption) -> Result<Role, Reply> {
        let (state, Redemption { token, name, public, .. }) = (&self.cx.state, redemption.clone());
        let record = state.token(token).filter(|record| trust::token::verify(&record.public, redemption));
        let record = record.ok_or(Reply::Refused(Refusal::Unknown))?;
        // Client ids are derived from the name, and one key must not be able to claim those of another.
        let tag = |name: &str| client_id(name, Incarnation(1));
        // The key of a host that has been down since the upgrade is not listed.
        let has_unlisted_key = || {
            state.servers().any(|(cs, server)| server.host == name && state.admin_state(cs) != AdminState::Dropped)
                && !state.revoked().any(|(host, _)| host == name)
        };
        let is_taken = || state.keys().any(|key| tag(&key.name) == tag(&name)) || has_unlisted_key();
        if !is_valid_host_name(&name) {
            return Err(Reply::Refused(Refusal::Invalid));
        } else if state.key(&name).is_none() && is_taken() {
            return Err(Reply::Refused(Refusal::NameInUse));
        }
        match self.change(AccessChange::Redeem { token, name, public }) {
            Reply::Done => Ok(Role::from(&record.kind)),
            other => Err(other),
        }
    }

    /// Lists a key with which a peer has connected.
    pub fn record_use(&mut self, key: &Identity, fx: &mut Effects) {
        let (name, is_server, number) = (key.host.clone(), key.role == Role::Server, key.number);
        if self.cx.state.feature_level() >= ACCESS_LEVEL
            && matches!(key.role, Role::Server | Role::Client)
            && let Reply::NotLeader(_) = self.change(AccessChange::RecordKey { name: name.clone(), is_server, number })
            && let Some(leader) = self.cx.other_leader()
        {
            fx.send.push((NodeId::Mds(leader), AccessMsg::Seen { name, is_server, number }.into()));
        }
    }

    pub fn change(&mut self, change: AccessChange) -> Reply {
        let time = self.cx.wall_time();
        match self.cx.state.check_access(&change, time) {
            Ok(AccessProgress::Applied) => Reply::Done,
            _ if !self.cx.is_leader() => self.redirect(),
            Ok(AccessProgress::Due) => {
                self.log.propose(self.cx, &Command::Access { change, time }, OnApply::Nothing);
                Reply::Pending
            }
            Err(refusal) => Reply::Refused(refusal),
        }
    }

    fn redirect(&self) -> Reply {
        let leader = self.members.addresses(self.cx).into_iter().find(|(id, _)| Some(*id) == self.cx.other_leader());
        Reply::NotLeader(leader.map(|(_, address)| address))
    }
}
