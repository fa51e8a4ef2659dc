//! Routes the messages of hosts with a client-only key through [`Permissions`].

use super::MetaServer;
use crate::permissions::Permissions;
use crate::requests::{OpRequest, Restriction};
use host::node::Effects;
use types::NodeId;
use wire::coordination::CoordinationMsg;
use wire::coordination::query::{Answer, Query};
use wire::directories::DirectoryMsg;
use wire::{LeaseKind, Msg, ToMds};

impl MetaServer {
    pub(super) fn receive_from_client_only(&mut self, from: NodeId, mut message: Msg, fx: &mut Effects) {
        let NodeId::Client(client) = from else { return };
        if !self.is_leader() {
            return self.receive(from, message, fx);
        }
        let restriction = Restriction::Secrets;
        let (mut request, incarnation) = match message {
            Msg::ToMds(ToMds::Meta { session, incarnation, slot, seq, op, want }) => {
                (OpRequest { client, session, slot, seq, op, want, remover: None, restriction }, incarnation)
            }
            Msg::ToMds(ToMds::Remove { session, incarnation, slot, seq, op, remover }) => {
                let (want, remover) = (LeaseKind::None, Some(remover));
                (OpRequest { client, session, slot, seq, op, want, remover, restriction }, incarnation)
            }
            Msg::Directory(ref mut holder) => {
                if let DirectoryMsg::Batch { session, batch, .. } = &mut **holder {
                    self.permissions().restrict_batch(client, *session, batch, fx);
                }
                return self.receive(from, message, fx);
            }
            Msg::Coordination(ref query) => {
                if let CoordinationMsg::Query(
                    Query::FenceClient { client: victim } | Query::ReplaceClient { client: victim },
                ) = **query
                    && !self.permissions().may_fence(client, victim)
                {
                    let why = "this host has a client-only key, and cannot fence a client of another host".into();
                    return fx.send.push((from, CoordinationMsg::Answer(Answer::Refused(why)).into()));
                }
                return self.receive(from, message, fx);
            }
            _ => return self.receive(from, message, fx),
        };
        if self.admit(client, request.session, incarnation, fx) && self.permissions().admit(&mut request, fx) {
            self.route_op(request, fx);
        }
    }

    fn permissions(&mut self) -> Permissions<'_> {
        Permissions::new(&self.cx, &mut self.leader.reserved)
    }
}
