//! Serves the HA store: proposes its changes, and sends them to the managers. See `docs/internals/protocols/ha.md`.

use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use crate::members::Members;
use host::node::Effects;
use meta_state::coordination::{HaCommand, timing_bound};
use meta_state::{Command, State};
use std::collections::BTreeMap;
use types::{Incarnation, Nanos, NodeId};
use wire::coordination::HostId;
use wire::ha::{Change, DOCUMENT_MAX, EVENTS_MAX, Edit, HA_LEVEL, HaMsg, Revision};
use wire::hello::Features;

/// Updates follow a watch for this long.
const WATCH_TIME: Nanos = Nanos::from_secs(3);
/// A node gets no lease once its manager has been silent for this many failover budgets.
const SILENT_BUDGETS: u64 = 3;

/// The clients that watch the store, and the managers that once did.
#[derive(Debug, Default)]
pub(crate) struct Watchers(BTreeMap<Incarnation, Watcher>);

#[derive(Debug)]
struct Watcher {
    sent: Revision,
    heard: Nanos,
}

impl Watchers {
    /// Sends each watcher the changes that it lacks.
    pub fn push(&mut self, state: &State, now: Nanos, fx: &mut Effects) {
        let store = &state.coordination().ha;
        self.0.retain(|client, watcher| {
            let is_watching = now.since(watcher.heard) < WATCH_TIME;
            if is_watching && watcher.sent < store.revision() {
                let update = state.coordination().ha_update(std::mem::replace(&mut watcher.sent, store.revision()));
                fx.send.push((NodeId::Client(*client), HaMsg::Update(update).into()));
            }
            is_watching || store.is_manager(*client)
        });
    }

    /// Whether the node may be running resources that no manager looks after. Letting its lease expire gets it fenced.
    pub fn is_abandoned(&self, cx: &Context, host: HostId) -> bool {
        let Some(manager) = cx.state.coordination().ha.manager_of(host) else { return false };
        let heard = self.0.get(&manager).map_or(cx.leader_since(), |watcher| watcher.heard);
        cx.now.since(heard).as_millis() > SILENT_BUDGETS * u64::from(timing_bound(cx.state.kv()).0)
    }

    pub fn handle(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        members: &Members,
        from: NodeId,
        message: HaMsg,
        fx: &mut Effects,
    ) {
        let reply = match (from, message) {
            (NodeId::Mds(peer), HaMsg::Forward(edit)) if cx.state.member(peer).is_some() => {
                propose(cx, log, HaCommand::Edit(edit));
                return;
            }
            (NodeId::Client(_), HaMsg::Edit { token, edit }) => match cx.has_proved_access(token) {
                true => submit(cx, log, edit, fx),
                false => HaMsg::NeedsToken { directory: cx.options.directory.clone() },
            },
            (NodeId::Client(_), HaMsg::Read { .. } | HaMsg::Watch { .. }) if !cx.is_leader() => {
                HaMsg::NotLeader { mds: members.addresses(cx) }
            }
            (NodeId::Client(_), HaMsg::Read { after }) => HaMsg::Update(cx.state.coordination().ha_update(after)),
            (NodeId::Client(client), HaMsg::Watch { after }) => {
                let update = cx.state.coordination().ha_update(after);
                self.0.insert(client, Watcher { sent: update.revision, heard: cx.now });
                self.push(&cx.state, cx.now, fx);
                if cx.client_supports(client, Features::NODE_RECOVERY) {
                    fx.send.push((from, HaMsg::Level(cx.state.feature_level()).into()));
                }
                HaMsg::Update(update)
            }
            (NodeId::Client(manager), HaMsg::Change(change)) if cx.is_leader() && is_within_limits(&change) => {
                propose(cx, log, HaCommand::Change { manager, change });
                return;
            }
            _ => return,
        };
        fx.send.push((from, reply.into()));
    }
}

fn is_within_limits(change: &Change) -> bool {
    match change {
        Change::Enrol { .. } => true,
        Change::Report { data, events, .. } | Change::Idle { data, events, .. } => {
            data.len() <= DOCUMENT_MAX && events.len() <= EVENTS_MAX
        }
        Change::Plan { data, .. } => data.len() <= DOCUMENT_MAX,
    }
}

/// Takes an edit from a client that may make it.
fn submit(cx: &Context, log: &mut RaftLog, edit: Edit, fx: &mut Effects) -> HaMsg {
    if cx.state.feature_level() < HA_LEVEL {
        let remedy = "upgrade the servers and run `pstorage upgrade finalize`";
        return HaMsg::Refused(format!("the HA manager needs feature level {HA_LEVEL}; {remedy}"));
    } else if edit.xml.len() + edit.requests.len() > DOCUMENT_MAX {
        return HaMsg::Refused(format!("the configuration exceeds {} MiB; remove resources", DOCUMENT_MAX >> 20));
    }
    match cx.other_leader() {
        Some(leader) => fx.send.push((NodeId::Mds(leader), HaMsg::Forward(edit).into())),
        None => propose(cx, log, HaCommand::Edit(edit)),
    }
    HaMsg::Accepted
}

/// Senders repeat what does not take effect.
fn propose(cx: &Context, log: &mut RaftLog, command: HaCommand) {
    if cx.is_leader() {
        log.propose(cx, &Command::Ha { command, time: cx.wall_time() }, OnApply::Nothing);
    }
}
